//! Arguments of `ballast volume rewind` and `history`.

use ballast_local::names::VolumeName;
use clap::{ArgGroup, Args};

use super::common::ReadArgs;
use super::revert::{RevertedVolumeArgs, past};
use crate::output::Format;

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("action").required(true).args(["to", "open", "find", "freeze", "release"]))]
#[command(mut_arg("no_keep", |flag| flag.conflicts_with_all(["open", "find", "freeze", "release"])))]
pub(crate) struct VolumeRewindArgs {
    /// Return the volume to this second, such as '5 minutes ago' or 2026-03-01T14:05:09Z; all initiators
    /// must be logged out
    #[arg(long, value_name = "TIME", value_parser = past)]
    pub(crate) to: Option<u64>,
    /// Create a clone that shows this second; the volume is not changed
    #[arg(long, value_name = "TIME", value_parser = past)]
    pub(crate) open: Option<u64>,
    /// Freeze the history, and find the last second that passes this shell command; the volume is not changed.
    /// The command checks the clone at $BALLAST_REWIND_URL, and exits with 0 for good, 1 to 124 for bad, or
    /// 125 to skip it
    #[arg(long, value_name = "COMMAND")]
    pub(crate) find: Option<String>,
    /// Keep all history until it is released; do this first after an accident
    #[arg(long)]
    pub(crate) freeze: bool,
    /// Let frozen history expire again
    #[arg(long)]
    pub(crate) release: bool,
    /// Output format
    #[arg(long, short, value_enum, default_value = "table", conflicts_with_all = ["freeze", "release"])]
    pub(crate) output: Format,
    #[command(flatten)]
    pub(crate) volume: RevertedVolumeArgs,
    #[command(flatten, next_help_heading = "Options for --find")]
    pub(crate) search: SearchArgs,
}

#[derive(Debug, Args)]
#[group(multiple = true, conflicts_with_all = ["to", "open", "freeze", "release"])]
pub(crate) struct SearchArgs {
    /// The oldest second to check
    #[arg(long, value_name = "TIME", value_parser = past)]
    pub(crate) from: Option<u64>,
    /// The newest second to check
    #[arg(long, value_name = "TIME", value_parser = past)]
    pub(crate) until: Option<u64>,
    /// Stop a check after this time, and skip its second
    #[arg(long, value_name = "SECONDS", default_value_t = 600, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) check_timeout: u64,
}

#[derive(Debug, Args)]
pub(crate) struct HistoryArgs {
    /// Volume name
    pub(crate) name: VolumeName,
    /// The first second to show, such as '5 minutes ago' or 2026-03-01T14:05:09Z
    #[arg(long, value_name = "TIME", value_parser = past)]
    pub(crate) from: Option<u64>,
    /// The last second to show
    #[arg(long, alias = "until", value_name = "TIME", value_parser = past)]
    pub(crate) to: Option<u64>,
    #[command(flatten)]
    pub(crate) read: ReadArgs,
}
