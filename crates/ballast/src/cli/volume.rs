//! Arguments of `ballast volume`.

use std::path::PathBuf;

use ballast_api::Frontend;
use ballast_local::names::{NameError, VolumeName};
use ballast_local::size::ByteSize;
use clap::{Args, Subcommand};

use super::common::{DataDirArg, ReadArgs};
use super::revert::{self, RevertArgs, VolumeSetArgs, WindowArgs};
use super::rewind::{HistoryArgs, VolumeRewindArgs};
use super::values;
use crate::output::Format;

#[derive(Debug, Subcommand)]
pub(crate) enum VolumeCommand {
    /// Create a volume
    Create(VolumeCreateArgs),
    /// Create a volume from a raw image or a block device, keeping holes
    Import(VolumeImportArgs),
    /// Write a consistent raw image of a volume to a new file, a device or a pipe; the volume stays in use
    Export(VolumeExportArgs),
    /// List volumes
    List(ReadArgs),
    /// Show the state, replicas and space of one volume
    #[command(visible_alias = "describe")]
    Show(VolumeReportArgs),
    /// Show the space used by each replica, its snapshots and its log
    Usage(ReadArgs),
    /// Expand a volume online
    Grow(VolumeGrowArgs),
    /// Change a volume's rewind window or protocol
    Set(VolumeSetArgs),
    /// Return a volume to a snapshot, a backup or a past second, keeping all snapshots; all initiators must be logged out
    Revert(Box<RevertArgs>),
    /// Return a volume to a second in its rewind window, find or open that second, or freeze the history
    Rewind(VolumeRewindArgs),
    /// Show the writes and trims of each second in a volume's rewind window
    History(HistoryArgs),
    /// Replace the replicas whose pools are lost or down
    Repair(VolumeRepairArgs),
    /// Compare the block maps of a volume's replicas, and rebuild one that differs
    Verify(VolumeReportArgs),
    /// Change a volume's replica count online
    Scale(VolumeScaleArgs),
    /// Restart a volume from one replica after it lost its quorum or forked (last resort; may lose writes)
    Salvage(VolumeSalvageArgs),
    /// Delete a replica that is kept because it may hold data that the others lack
    DiscardReplica(DiscardReplicaArgs),
    /// Let a refused host log in again, or forget an absent one, after its old mount is gone
    Readmit(VolumeReadmitArgs),
    /// Create, list, delete or roll back to snapshots
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Create a volume from a snapshot; unchanged blocks are shared
    Clone(VolumeCloneArgs),
    /// Show I/O latency by stage
    Stats(VolumeStatsArgs),
    /// Delete a volume and all its data
    Delete(VolumeDeleteArgs),
}

#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Create a snapshot; it is instant and uses space only for blocks overwritten later
    Create(SnapshotCreateArgs),
    /// Create snapshots of several volumes that all show the same instant
    Group(SnapshotGroupArgs),
    /// List the snapshots of a volume
    List(SnapshotListArgs),
    /// Delete a snapshot; the volume and its clones keep their data
    Delete(SnapshotArgs),
    /// Roll a volume back to a snapshot, discarding later writes; all initiators must be logged out
    Rollback(RollbackArgs),
}

#[derive(Debug, Args)]
#[command(mut_arg("rewind_budget", |budget| budget.requires("rewind_window")))]
pub(crate) struct VolumeCreateArgs {
    /// Volume name: 1 to 63 characters from a-z, 0-9 and '-'
    pub(crate) name: VolumeName,
    /// Volume size, for example 20Gi
    #[arg(value_parser = values::size)]
    pub(crate) size: ByteSize,
    /// Number of replicas, each in a different pool [default: 3, or the number of pools if lower]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=5))]
    pub(crate) replicas: Option<u32>,
    /// Protocol for hosts: iscsi, or nvme for NVMe/TCP [default: iscsi]
    #[arg(long)]
    pub(crate) protocol: Option<Frontend>,
    #[command(flatten)]
    pub(crate) window: WindowArgs,
    /// Use the standalone pools in this peer file instead of the local cluster
    #[arg(long, value_name = "FILE", requires = "volumes", conflicts_with_all = ["rewind_window", "rewind_budget"])]
    pub(crate) peers: Option<PathBuf>,
    /// With --peers: add the volume to this file for `target serve`; a missing file is created
    #[arg(long, value_name = "FILE", requires = "peers", conflicts_with_all = ["rewind_window", "rewind_budget"])]
    pub(crate) volumes: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) dir: DataDirArg,
    /// Output format
    #[arg(long, short, value_enum, default_value = "table")]
    pub(crate) output: Format,
}

#[derive(Debug, Args)]
pub(crate) struct VolumeReadmitArgs {
    /// Volume name
    pub(crate) name: VolumeName,
    /// The host's IQN or NQN, as `ballast volume show` lists it
    pub(crate) host: String,
    #[command(flatten)]
    pub(crate) dir: DataDirArg,
}

#[derive(Debug, Args)]
pub(crate) struct VolumeImportArgs {
    /// Name of the new volume: 1 to 63 characters from a-z, 0-9 and '-'
    pub(crate) name: VolumeName,
    /// Raw image, or a block device that is not in use; with --size, also a pipe, or - for standard input
    pub(crate) file: PathBuf,
    /// Read FILE as a stream of exactly this length
    #[arg(long, value_parser = values::size)]
    pub(crate) size: Option<ByteSize>,
    /// Number of replicas, each in a different pool [default: 3, or the number of pools if lower]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=5))]
    pub(crate) replicas: Option<u8>,
    /// Protocol for hosts: iscsi, or nvme for NVMe/TCP [default: iscsi]
    #[arg(long)]
    pub(crate) protocol: Option<Frontend>,
    /// Copy the bytes even if they look like qcow2, VMDK, VHD, VDI, an archive or compressed data
    #[arg(long)]
    pub(crate) raw: bool,
    #[command(flatten)]
    pub(crate) dir: DataDirArg,
    /// Output format
    #[arg(long, short, value_enum, default_value = "table")]
    pub(crate) output: Format,
}

#[derive(Debug, Args)]
pub(crate) struct VolumeExportArgs {
    /// Volume name
    pub(crate) name: VolumeName,
    /// A file that does not exist, a device, a named pipe, or - for standard output
    pub(crate) file: PathBuf,
    /// Export this existing snapshot instead of the present state
    #[arg(long, value_name = "NAME")]
    pub(crate) snapshot: Option<String>,
    /// Confirm that the device's contents may be destroyed; a file is never overwritten
    #[arg(long)]
    pub(crate) overwrite: bool,
    #[command(flatten)]
    pub(crate) dir: DataDirArg,
}

#[derive(Debug, Args)]
pub(crate) struct VolumeGrowArgs {
    /// Volume name
    pub(crate) name: VolumeName,
    /// New total size, for example 40Gi
    #[arg(value_parser = values::size)]
    pub(crate) size: ByteSize,
    #[command(flatten)]
    pub(crate) dir: DataDirArg,
}

#[derive(Debug, Args)]
pub(crate) struct VolumeReportArgs {
    /// Volume name
    pub(crate) name: VolumeName,
    #[command(flatten)]
    pub(crate) read: ReadArgs,
}

#[derive(Debug, Args)]
pub(crate) struct VolumeRepairArgs {
    /// Volume name
    pub(crate) name: VolumeName,
    #[command(flatten)]
    pub(crate) dir: DataDirArg,
}

#[derive(Debug, Args)]
pub(crate) struct VolumeScaleArgs {
    /// Volume name
    pub(crate) name: VolumeName,
    /// Number of replicas, 1 to 5
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=5))]
    pub(crate) replicas: u8,
    /// Do not ask before deleting replicas
    #[arg(long, short)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) dir: DataDirArg,
}

#[derive(Debug, Args)]
pub(crate) struct VolumeSalvageArgs {
    /// Volume name
    pub(crate) name: VolumeName,
    /// Pool whose replica is kept
    #[arg(long, value_name = "POOL")]
    pub(crate) from: String,
    /// Perform the salvage; without this flag, only show what may be lost
    #[arg(long, short)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) dir: DataDirArg,
    /// Output format
    #[arg(long, short, value_enum, default_value = "table")]
    pub(crate) output: Format,
}

#[derive(Debug, Args)]
pub(crate) struct DiscardReplicaArgs {
    /// Volume name
    pub(crate) name: VolumeName,
    /// Pool whose replica is deleted
    #[arg(long, value_name = "POOL")]
    pub(crate) pool: String,
    /// Confirm that the data which only this replica holds may be lost
    #[arg(long, short)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) dir: DataDirArg,
}

#[derive(Debug, Args)]
pub(crate) struct SnapshotArgs {
    /// Volume name
    pub(crate) volume: VolumeName,
    /// Snapshot name
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) dir: DataDirArg,
}

#[derive(Debug, Args)]
pub(crate) struct SnapshotCreateArgs {
    /// Volume name; several names with commas between them are a group, and show one instant
    #[arg(value_name = "VOLUME")]
    pub(crate) volumes: VolumeList,
    /// Snapshot name
    pub(crate) name: String,
    /// Show this second of the rewind window instead of the present, such as '5 minutes ago'
    #[arg(long, value_name = "TIME", value_parser = revert::past)]
    pub(crate) at: Option<u64>,
    #[command(flatten)]
    pub(crate) dir: DataDirArg,
    /// Output format
    #[arg(long, short, value_enum, default_value = "table")]
    pub(crate) output: Format,
}

/// `VOLUME[,VOLUME...]`
#[derive(Clone, Debug)]
pub(crate) struct VolumeList(pub(crate) Vec<VolumeName>);

impl std::str::FromStr for VolumeList {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        text.split(',').map(str::parse).collect::<Result<Vec<VolumeName>, NameError>>().map(Self)
    }
}

#[derive(Debug, Args)]
pub(crate) struct SnapshotGroupArgs {
    /// Name of each volume's snapshot
    pub(crate) name: String,
    /// Volume names
    #[arg(value_name = "VOLUME", required = true)]
    pub(crate) volumes: Vec<VolumeName>,
    #[command(flatten)]
    pub(crate) dir: DataDirArg,
    /// Output format
    #[arg(long, short, value_enum, default_value = "table")]
    pub(crate) output: Format,
}

#[derive(Debug, Args)]
pub(crate) struct SnapshotListArgs {
    /// Volume name
    pub(crate) volume: VolumeName,
    #[command(flatten)]
    pub(crate) read: ReadArgs,
}

#[derive(Debug, Args)]
pub(crate) struct RollbackArgs {
    #[command(flatten)]
    pub(crate) snapshot: SnapshotArgs,
    /// Delete snapshots newer than this one
    #[arg(long)]
    pub(crate) delete_newer: bool,
}

#[derive(Debug, Args)]
pub(crate) struct VolumeCloneArgs {
    /// Source volume
    pub(crate) volume: VolumeName,
    /// Snapshot of the source volume
    pub(crate) snapshot: String,
    /// Name of the new volume: 1 to 63 characters from a-z, 0-9 and '-'
    pub(crate) name: VolumeName,
    /// Number of replicas; those beyond the source's are copied in the background [default: as the source]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=5))]
    pub(crate) replicas: Option<u8>,
    #[command(flatten)]
    pub(crate) dir: DataDirArg,
    /// Output format
    #[arg(long, short, value_enum, default_value = "table")]
    pub(crate) output: Format,
}

#[derive(Debug, Args)]
pub(crate) struct VolumeStatsArgs {
    /// Show only this volume
    pub(crate) name: Option<String>,
    /// Print the statistics of each interval of this length until interrupted
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub(crate) watch: Option<u64>,
    /// Query the target at this control endpoint (unix:PATH or ADDRESS:PORT) instead of the local cluster
    #[arg(long, visible_alias = "at", value_name = "ENDPOINT")]
    pub(crate) target: Option<String>,
    #[command(flatten)]
    pub(crate) read: ReadArgs,
}

#[derive(Debug, Args)]
pub(crate) struct VolumeDeleteArgs {
    /// Volume name
    pub(crate) name: VolumeName,
    /// Skip the confirmation prompt
    #[arg(long, short)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) dir: DataDirArg,
}
