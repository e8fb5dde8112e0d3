//! Arguments of `ballast standby`.

use std::str::FromStr;

use ballast_api::VolumeId;
use ballast_local::names::VolumeName;
use clap::{Args, Subcommand};

use super::common::{DataDirArg, ReadArgs};
use super::repository::RepositoryArgs;
use super::revert::past;
use crate::output::Format;

#[derive(Debug, Subcommand)]
pub(crate) enum StandbyCommand {
    /// Create or continue a standby, and apply new backups to it until interrupted
    Follow(Box<FollowArgs>),
    /// Show the instant that each standby holds, and its lag
    #[command(visible_alias = "list")]
    Status(StatusArgs),
    /// Clone a standby's volumes for a test, while it goes on following
    Drill(DrillArgs),
    /// Stop following for good, and serve the volumes; this needs no repository
    Promote(PromoteArgs),
}

#[derive(Debug, Args)]
pub(crate) struct FollowArgs {
    /// Standby volume, and its name in the backups if that differs; several volumes are a group
    #[arg(required = true, value_name = "NAME[=SOURCE]")]
    pub(crate) volumes: Vec<MemberArg>,
    /// Number of replicas of new volumes [default: 3, or the number of pools if lower]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=5))]
    pub(crate) replicas: Option<u8>,
    /// Follow this volume, if several were backed up under one name; repeatable
    #[arg(long = "source-id", value_name = "UUID")]
    pub(crate) source_ids: Vec<VolumeId>,
    /// To fail back: the volume here from which the source was switched over, so that only the later changes are
    /// downloaded; once for each volume of the group, in their order
    #[arg(long = "seed", value_name = "VOLUME")]
    pub(crate) seeds: Vec<VolumeName>,
    /// Rewind to this time, such as '5 minutes ago' or 2026-03-01T14:05:09Z, and exit; the newest state is kept too
    #[arg(long, value_name = "TIME", value_parser = past)]
    pub(crate) to: Option<u64>,
    #[command(flatten)]
    pub(crate) repository: RepositoryArgs,
    #[command(flatten)]
    pub(crate) dir: DataDirArg,
}

/// `NAME[=SOURCE]`
#[derive(Clone, Debug)]
pub(crate) struct MemberArg {
    pub(crate) name: VolumeName,
    pub(crate) source: Option<String>,
}

impl FromStr for MemberArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, source) = match text.split_once('=') {
            Some((_, "")) => return Err(String::from("expected the source volume's name after '='")),
            Some((name, source)) => (name, Some(source.to_owned())),
            None => (text, None),
        };
        Ok(Self { name: name.parse::<VolumeName>().map_err(|error| error.to_string())?, source })
    }
}

#[derive(Debug, Args)]
pub(crate) struct ReportArgs {
    /// The same as --output json
    #[arg(long, conflicts_with = "output")]
    json: bool,
    #[command(flatten)]
    pub(crate) read: ReadArgs,
}

impl ReportArgs {
    pub(crate) fn format(&self) -> Format {
        if self.json { Format::Json } else { self.read.output }
    }
}

#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    /// Any volume of the standby [default: all standbys]
    pub(crate) name: Option<VolumeName>,
    #[command(flatten)]
    pub(crate) report: ReportArgs,
}

#[derive(Debug, Args)]
pub(crate) struct DrillArgs {
    /// Any volume of the standby
    pub(crate) name: VolumeName,
    /// Each clone is named VOLUME-SUFFIX
    #[arg(long, default_value = "drill")]
    pub(crate) suffix: String,
    #[command(flatten)]
    pub(crate) report: ReportArgs,
}

#[derive(Debug, Args)]
pub(crate) struct PromoteArgs {
    /// Any volume of the standby; its whole group is promoted
    pub(crate) name: VolumeName,
    /// Promote the state that `follow --to` has reached, and discard the newer one
    #[arg(long)]
    pub(crate) rewound: bool,
    /// Promote the newest state although the standby was rewound, and discard the rewound one
    #[arg(long, conflicts_with = "rewound")]
    pub(crate) newest: bool,
    /// Promote only with the source's last write: its `backup ship` was stopped while no host used the volumes
    #[arg(long, conflicts_with_all = ["rewound", "accept_loss"])]
    pub(crate) planned: bool,
    /// Promote even if the repository has newer data than the standby
    #[arg(long)]
    pub(crate) accept_loss: bool,
    #[command(flatten)]
    pub(crate) report: ReportArgs,
}
