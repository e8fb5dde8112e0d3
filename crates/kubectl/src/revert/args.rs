//! The arguments of the commands that change a volume. Doc comments are the `--help` text.

use clap::{ArgGroup, Args, Subcommand};

use crate::history::{Explore, past};
use crate::values::{duration, object_name};

/// What to change.
#[derive(Clone, Debug, Subcommand)]
#[non_exhaustive]
pub enum Change {
    /// Return a PVC to a snapshot, a backup or a past second, in place
    #[command(group = ArgGroup::new("source").required(true))]
    #[non_exhaustive]
    Revert {
        /// A VolumeSnapshot of the PVC
        #[arg(long, group = "source", value_name = "NAME", value_parser = object_name)]
        snapshot: Option<String>,
        /// A completed VolumeBackup
        #[arg(long, group = "source", value_name = "NAME", value_parser = object_name)]
        backup: Option<String>,
        /// A second in the rewind window: '5 minutes ago', or 2026-03-01T14:05:09Z
        #[arg(long, group = "source", value_name = "TIME")]
        to: Option<String>,
        /// Stop the unfinished revert, and return the PVC to its state before it
        #[arg(long, group = "source", conflicts_with_all = ["no_keep", "snapshot_class"])]
        cancel: bool,
        /// The PVC, and how to revert it.
        #[command(flatten)]
        how: How,
    },
    /// Return a PVC to a second in its rewind window, or find that second
    #[command(group = ArgGroup::new("action").required(true))]
    #[non_exhaustive]
    Rewind {
        /// '5 minutes ago', or a time with its zone, such as 2026-03-01T14:05:09Z
        #[arg(long, group = "action", value_name = "TIME", default_value = "", hide_default_value = true)]
        to: String,
        /// What to do instead, if `to` is empty.
        #[command(flatten)]
        explore: Explore,
        /// The PVC, and how to revert it.
        #[command(flatten)]
        how: How,
    },
    /// Show the writes and trims in a PVC's rewind window, down to single seconds
    #[non_exhaustive]
    History {
        /// Name of the PVC
        #[arg(value_name = "PVC", value_parser = object_name)]
        claim: String,
        /// The first second to show: '5 minutes ago', or 2026-03-01T14:05:09Z
        #[arg(long, value_name = "TIME", value_parser = past)]
        from: Option<u64>,
        /// The last second to show
        #[arg(long, alias = "until", value_name = "TIME", value_parser = past)]
        to: Option<u64>,
    },
}

// A doc comment here would replace the commands' own in `--help`.
#[allow(missing_docs)]
#[derive(Clone, Debug, Args)]
pub struct How {
    /// Name of the PVC
    #[arg(value_name = "PVC", value_parser = object_name)]
    pub(super) claim: String,
    /// Scale the Deployments and StatefulSets that use the PVC to zero, and back afterwards
    #[arg(long)]
    pub(super) scale: bool,
    /// Do not keep the current state as a VolumeSnapshot
    #[arg(long)]
    pub(super) no_keep: bool,
    /// VolumeSnapshotClass of the snapshots that the revert takes [default: that of Ballast]
    #[arg(long, value_name = "NAME", value_parser = object_name)]
    pub(super) snapshot_class: Option<String>,
    /// Stop waiting after this long; the revert continues
    #[arg(long, default_value = "2h", value_name = "DURATION", value_parser = duration)]
    pub(super) timeout: u64,
}
