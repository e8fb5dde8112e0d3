//! Arguments of `ballast backup`.

use std::path::PathBuf;

use ballast_api::Frontend;
use ballast_backup::BackupName;
use ballast_local::names::VolumeName;
use clap::{Args, Subcommand};

use super::common::{DataDirArg, ReadArgs};
use super::repository::{DeleteArgs, ListArgs, RepositoryArgs, VerifyArgs};
use super::values;
use crate::output::Format;

#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    #[command(subcommand)]
    pub(crate) command: Box<BackupCommand>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Back up a volume while it is in use, or resume its interrupted backup
    Create(CreateArgs),
    /// List the backups in a repository
    List(ListArgs),
    /// Download backups and check their checksums
    Verify(LocalVerifyArgs),
    /// Restore a backup to a new volume or a raw image
    Restore(RestoreArgs),
    /// Repair a volume's lost blocks from its backups, while it is in use
    Repair(RepairArgs),
    /// Delete backups; the others stay restorable
    Delete(LocalDeleteArgs),
    /// Upload changes every few seconds until interrupted, for a standby at another site
    Ship(ShipArgs),
    /// Show which volumes are shipped, and how old their newest uploads are
    Status(ReadArgs),
    /// Delete the hidden snapshots that shipping has left; the backups are kept
    Unship(UnshipArgs),
}

#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// Volume name
    pub(crate) volume: VolumeName,
    /// Backup name [default: the volume's name and the time in UTC]
    #[arg(long)]
    pub(crate) name: Option<BackupName>,
    /// Back up this existing snapshot instead of taking one
    #[arg(long, value_name = "NAME")]
    pub(crate) snapshot: Option<String>,
    /// Upload all data, not only the changes since the last backup
    #[arg(long)]
    pub(crate) full: bool,
    /// Create the repository if it is missing, even if earlier backups went to this address
    #[arg(long)]
    pub(crate) new_repository: bool,
    #[command(flatten)]
    pub(crate) repository: RepositoryArgs,
    #[command(flatten)]
    pub(crate) read: ReadArgs,
}

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// Backup name
    pub(crate) backup: BackupName,
    /// Name of the new volume; an incomplete restore of this name is resumed or replaced
    #[arg(required_unless_present = "to_file")]
    pub(crate) volume: Option<VolumeName>,
    /// Write a new sparse raw image instead of a volume; this needs no cluster
    #[arg(long, value_name = "FILE", value_parser = values::image_file(), conflicts_with_all = ["volume", "replicas", "protocol"])]
    pub(crate) to_file: Option<PathBuf>,
    /// Number of replicas [default: 3, or the number of pools if lower]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=5))]
    pub(crate) replicas: Option<u8>,
    /// Protocol for hosts: iscsi, or nvme for NVMe/TCP [default: iscsi]
    #[arg(long)]
    pub(crate) protocol: Option<Frontend>,
    /// Restore what is readable and list the damaged ranges, instead of failing
    #[arg(long)]
    pub(crate) skip_damaged: bool,
    #[command(flatten)]
    pub(crate) repository: RepositoryArgs,
    #[command(flatten)]
    pub(crate) dir: DataDirArg,
    /// Output format
    #[arg(long, short, value_enum, default_value = "table")]
    pub(crate) output: Format,
}

#[derive(Debug, Args)]
pub(crate) struct RepairArgs {
    /// Volume name
    pub(crate) volume: VolumeName,
    #[command(flatten)]
    pub(crate) repository: RepositoryArgs,
    #[command(flatten)]
    pub(crate) dir: DataDirArg,
}

#[derive(Debug, Args)]
pub(crate) struct LocalVerifyArgs {
    #[command(flatten)]
    pub(crate) verify: VerifyArgs,
    #[command(flatten)]
    pub(crate) dir: DataDirArg,
}

#[derive(Debug, Args)]
pub(crate) struct LocalDeleteArgs {
    #[command(flatten)]
    pub(crate) delete: DeleteArgs,
    #[command(flatten)]
    pub(crate) dir: DataDirArg,
}

#[derive(Debug, Args)]
pub(crate) struct ShipArgs {
    /// Volume name; several volumes are a group, and show one instant
    #[arg(required = true, value_name = "VOLUME")]
    pub(crate) volumes: Vec<VolumeName>,
    /// Time between uploads
    #[arg(long, value_name = "SECONDS", default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=3600))]
    pub(crate) interval: u64,
    /// How far back a standby can be rewound, such as 6h; at most 7d [default: the rewind window, or else 15m]
    #[arg(long, value_name = "DURATION", value_parser = history)]
    pub(crate) history: Option<u64>,
    /// Time between checkpoints
    #[arg(long, hide = true, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(2..))]
    pub(crate) checkpoint_interval: Option<u64>,
    /// Create the repository if it is missing, even if earlier backups went to this address
    #[arg(long)]
    pub(crate) new_repository: bool,
    #[command(flatten)]
    pub(crate) repository: RepositoryArgs,
    #[command(flatten)]
    pub(crate) dir: DataDirArg,
}

#[derive(Debug, Args)]
pub(crate) struct UnshipArgs {
    /// Volume name
    #[arg(required = true, value_name = "VOLUME")]
    pub(crate) volumes: Vec<VolumeName>,
    #[command(flatten)]
    pub(crate) dir: DataDirArg,
}

fn history(written: &str) -> Result<u64, String> {
    let seconds = values::seconds(written)?;
    if (60..=7 * 24 * 3600).contains(&seconds) { Ok(seconds) } else { Err(String::from("the limits are 1m and 7d")) }
}
