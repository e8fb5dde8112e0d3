//! Arguments of `ballast volume`.

use ballast_local::names::VolumeName;
use ballast_local::size::ByteSize;
use clap::{Args, Subcommand};

use super::common::{DataDirArg, ReadArgs};

#[derive(Debug, Subcommand)]
pub(crate) enum VolumeCommand {
    /// Make a volume
    Create(VolumeCreateArgs),
    /// List the volumes
    List(ReadArgs),
    /// Show what takes room in the pools: each replica with its snapshots and its log
    Usage(ReadArgs),
    /// Make a volume larger, while it is in use
    Grow(VolumeGrowArgs),
    /// Replace the replicas whose pools are lost or down
    Repair(VolumeRepairArgs),
    /// Change the number of replicas, while the volume is in use
    Scale(VolumeScaleArgs),
    /// Last resort: restart a volume from one replica after the majority is lost; may lose writes
    Salvage(VolumeSalvageArgs),
    /// Take, list, delete and go back to snapshots
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Make a new volume of a snapshot; both share what neither has changed
    Clone(VolumeCloneArgs),
    /// Show how long I/O takes, stage by stage
    Stats(VolumeStatsArgs),
    /// Delete a volume and all its data
    Delete(VolumeDeleteArgs),
}

#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Keep what a volume holds now; takes no time, and room only for what is overwritten later
    Create(SnapshotArgs),
    /// List the snapshots of a volume
    List(SnapshotListArgs),
    /// Delete a snapshot; the volume and clones keep their data
    Delete(SnapshotArgs),
    /// Make a volume what it was; everything written since is lost. No initiator may be connected
    Rollback(RollbackArgs),
}

#[derive(Debug, Args)]
pub(crate) struct VolumeCreateArgs {
    /// 1 to 63 of a-z, 0-9 and '-'
    pub(crate) name: VolumeName,
    /// For example 20Gi
    pub(crate) size: ByteSize,
    /// Copies, each in a pool of its own [default: 3, or as many as there are pools]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=5))]
    pub(crate) replicas: Option<u32>,
    #[command(flatten)]
    pub(crate) dir: DataDirArg,
}

#[derive(Debug, Args)]
pub(crate) struct VolumeGrowArgs {
    /// The volume
    pub(crate) name: VolumeName,
    /// Its new size, for example 40Gi
    pub(crate) size: ByteSize,
    #[command(flatten)]
    pub(crate) dir: DataDirArg,
}

#[derive(Debug, Args)]
pub(crate) struct VolumeRepairArgs {
    /// The volume
    pub(crate) name: VolumeName,
    #[command(flatten)]
    pub(crate) dir: DataDirArg,
}

#[derive(Debug, Args)]
pub(crate) struct VolumeScaleArgs {
    /// The volume
    pub(crate) name: VolumeName,
    /// Number of replicas, 1 to 5
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=5))]
    pub(crate) replicas: u8,
    #[command(flatten)]
    pub(crate) dir: DataDirArg,
}

#[derive(Debug, Args)]
pub(crate) struct VolumeSalvageArgs {
    /// The volume
    pub(crate) name: VolumeName,
    /// The pool whose replica is kept
    #[arg(long, value_name = "POOL")]
    pub(crate) from: String,
    /// Carry it out; without this, only show what may be lost
    #[arg(long, short)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) dir: DataDirArg,
}

#[derive(Debug, Args)]
pub(crate) struct SnapshotArgs {
    /// The volume
    pub(crate) volume: VolumeName,
    /// The snapshot's name
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) dir: DataDirArg,
}

#[derive(Debug, Args)]
pub(crate) struct SnapshotListArgs {
    /// The volume
    pub(crate) volume: VolumeName,
    #[command(flatten)]
    pub(crate) read: ReadArgs,
}

#[derive(Debug, Args)]
pub(crate) struct RollbackArgs {
    #[command(flatten)]
    pub(crate) snapshot: SnapshotArgs,
    /// Delete the snapshots that were taken after this one
    #[arg(long)]
    pub(crate) delete_newer: bool,
}

#[derive(Debug, Args)]
pub(crate) struct VolumeCloneArgs {
    /// The volume that has the snapshot
    pub(crate) volume: VolumeName,
    /// The snapshot's name
    pub(crate) snapshot: String,
    /// The new volume: 1 to 63 of a-z, 0-9 and '-'
    pub(crate) name: VolumeName,
    #[command(flatten)]
    pub(crate) dir: DataDirArg,
}

#[derive(Debug, Args)]
pub(crate) struct VolumeStatsArgs {
    /// Only this volume
    pub(crate) name: Option<String>,
    /// Print again and again what came since the last time, until Ctrl-C
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub(crate) watch: Option<u64>,
    /// Ask the target whose control service listens there (unix:PATH or ADDRESS:PORT) instead of that of the data directory
    #[arg(long, value_name = "ENDPOINT")]
    pub(crate) target: Option<String>,
    #[command(flatten)]
    pub(crate) read: ReadArgs,
}

#[derive(Debug, Args)]
pub(crate) struct VolumeDeleteArgs {
    /// The volume
    pub(crate) name: VolumeName,
    /// Do not ask
    #[arg(long, short)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) dir: DataDirArg,
}
