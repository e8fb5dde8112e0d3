//! `ballast standby`. These commands write the volumes, and `ballast up` keeps them from being served.

mod behind;
mod drill;
mod follow;
mod group;
mod promote;
mod sources;
mod status;

use super::backup::run_within;
use crate::cli::standby::StandbyCommand;

pub(super) fn run(command: StandbyCommand) -> anyhow::Result<()> {
    match command {
        StandbyCommand::Follow(args) => run_within(args.dir.clone(), follow::run(*args)),
        StandbyCommand::Status(args) => run_within(args.report.read.dir.clone(), status::run(args)),
        StandbyCommand::Drill(args) => run_within(args.report.read.dir.clone(), drill::run(args)),
        StandbyCommand::Promote(args) => run_within(args.report.read.dir.clone(), promote::run(args)),
    }
}
