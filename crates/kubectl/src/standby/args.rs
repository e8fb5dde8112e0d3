//! The arguments of `standby`. Doc comments are the `--help` text.

use clap::{ArgGroup, Args, Subcommand};

use crate::history::past;
use crate::values::{duration, object_name, suffix};

// A doc comment here would replace the command's own in `--help`.
#[allow(missing_docs)]
#[derive(Clone, Debug, Args)]
pub struct Standby {
    #[command(subcommand)]
    pub(super) action: Action,
}

#[derive(Clone, Debug, Subcommand)]
pub(super) enum Action {
    /// List standbys with their instant and lag
    #[command(alias = "status")]
    List,
    /// Clone a standby's PVCs for a test, while it keeps following
    Drill {
        /// Name of the VolumeStandby
        #[arg(value_parser = object_name)]
        name: String,
        /// The clones are named PVC-SUFFIX [default: drill-DATE-TIME]
        #[arg(long, value_parser = suffix)]
        suffix: Option<String>,
        #[command(flatten)]
        wait: Wait,
    },
    /// Keep a standby at an earlier time, or let it follow again
    #[command(group = ArgGroup::new("goal").required(true))]
    Rewind {
        /// Name of the VolumeStandby
        #[arg(value_parser = object_name)]
        name: String,
        /// '5 minutes ago', or a time with its zone, such as 2026-03-01T14:05:09Z
        #[arg(long, group = "goal", value_name = "TIME", value_parser = past)]
        to: Option<u64>,
        /// Follow the newest backups again
        #[arg(long, group = "goal")]
        resume: bool,
        #[command(flatten)]
        wait: Wait,
    },
    /// At the source: wait until no pod uses a schedule's PVCs, and upload their final state
    Switchover {
        /// Name of the VolumeSchedule
        #[arg(value_parser = object_name)]
        schedule: String,
        #[command(flatten)]
        wait: Wait,
    },
    /// Stop following and make the PVCs usable; this cannot be undone
    Promote(Promote),
}

#[derive(Clone, Debug, Args)]
pub(super) struct Promote {
    /// Names of the VolumeStandbys
    #[arg(value_name = "NAME", required_unless_present = "all", value_parser = object_name)]
    pub(super) names: Vec<String>,
    /// Promote all standbys of the namespace, or with -A of the cluster
    #[arg(long, conflicts_with = "names")]
    pub(super) all: bool,
    /// Rewind first, and discard the later data: '5 minutes ago', or 2026-03-01T14:05:09Z
    #[arg(long, value_name = "TIME")]
    pub(super) to: Option<String>,
    /// Wait for the final state of `standby switchover`, so that no write is lost
    #[arg(long, conflicts_with = "to")]
    pub(super) planned: bool,
    /// Do not ask before promoting
    #[arg(long, short)]
    pub(super) yes: bool,
    #[command(flatten)]
    pub(super) wait: Wait,
}

#[derive(Clone, Copy, Debug, Args)]
pub(super) struct Wait {
    /// Stop waiting after this long; the request stays in effect
    #[arg(long, default_value = "30m", value_name = "DURATION", value_parser = duration)]
    pub(super) timeout: u64,
}
