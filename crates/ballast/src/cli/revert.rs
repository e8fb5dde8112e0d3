//! Arguments of `ballast volume revert` and `set`.

use std::time::UNIX_EPOCH;

use ballast_api::Frontend;
use ballast_api::rewind::MAX_WINDOW_SECONDS;
use ballast_backup::BackupName;
use ballast_input::text::trim;
use ballast_input::time;
use ballast_local::names::VolumeName;
use clap::{ArgGroup, Args};

use super::common::DataDirArg;
use super::repository::RepositoryArgs;
use super::values;
use crate::output::Format;

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("source").required(true).args(["snapshot", "backup", "to", "cancel"]))]
#[command(mut_arg("repository", |repository| repository.required(false).default_value("").hide_default_value(true)))]
pub(crate) struct RevertArgs {
    #[command(flatten)]
    pub(crate) volume: RevertedVolumeArgs,
    /// Revert to this snapshot of the volume
    #[arg(long, value_name = "NAME")]
    pub(crate) snapshot: Option<String>,
    /// Revert to this backup, which may be of another volume that is no larger
    #[arg(long, value_name = "NAME")]
    pub(crate) backup: Option<BackupName>,
    /// Revert to this second of the rewind window, such as '5 minutes ago'; the same as `rewind --to`
    #[arg(long, value_name = "TIME", value_parser = past)]
    pub(crate) to: Option<u64>,
    /// Cancel an unfinished revert, and return to the state before it
    #[arg(long, conflicts_with_all = ["no_keep", "output"])]
    pub(crate) cancel: bool,
    /// Output format
    #[arg(long, short, value_enum, default_value = "table")]
    pub(crate) output: Format,
    #[command(flatten, next_help_heading = "Options for --backup")]
    pub(crate) repository: RepositoryArgs,
}

/// `ballast volume rewind --to`
#[derive(Debug)]
pub(crate) struct RewindArgs {
    pub(crate) volume: RevertedVolumeArgs,
    /// In seconds since 1970.
    pub(crate) to: u64,
    pub(crate) output: Format,
}

#[derive(Debug, Args)]
pub(crate) struct RevertedVolumeArgs {
    /// Volume name
    pub(crate) name: VolumeName,
    /// Do not keep the present state as a snapshot
    #[arg(long)]
    pub(crate) no_keep: bool,
    #[command(flatten)]
    pub(crate) dir: DataDirArg,
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("setting").required(true).multiple(true).args(["rewind_window", "rewind_budget", "protocol"]))]
pub(crate) struct VolumeSetArgs {
    /// Volume name
    pub(crate) name: VolumeName,
    /// Protocol for hosts: iscsi, or nvme for NVMe/TCP; the volume must have no sessions
    #[arg(long)]
    pub(crate) protocol: Option<Frontend>,
    #[command(flatten)]
    pub(crate) window: WindowArgs,
    /// Do not ask before discarding history
    #[arg(long, short)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) dir: DataDirArg,
}

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct WindowArgs {
    /// How far back the volume can be rewound, such as 15m or 1h; off discards the history
    #[arg(long, value_name = "DURATION", value_parser = window)]
    pub(crate) rewind_window: Option<u32>,
    /// Maximum space for history in each pool; 0, the initial value, means twice the volume's size
    #[arg(long, value_name = "SIZE", value_parser = values::size_or_zero)]
    pub(crate) rewind_budget: Option<u64>,
}

/// Seconds since 1970.
pub(crate) fn now() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_secs())
}

/// A past time, in seconds since 1970.
pub(super) fn past(text: &str) -> Result<u64, time::TimeError> {
    time::past(text, now())
}

fn window(text: &str) -> Result<u32, String> {
    // A StorageClass accepts this spelling too.
    if trim(text).eq_ignore_ascii_case("none") {
        return Ok(0);
    }
    let seconds = time::duration(text).map_err(|error| error.to_string())?;
    let seconds = u32::try_from(seconds).ok().filter(|seconds| *seconds <= MAX_WINDOW_SECONDS);
    seconds.ok_or_else(|| format!("the longest rewind window is {} minutes", MAX_WINDOW_SECONDS / 60))
}
