//! `ballast mover`

use std::path::Path;

use ballast_mover::report::{Failure, Reporter, write_outcome};
use serde::Serialize;

use crate::cli::mover::{MoverArgs, MoverCommand};

pub(super) fn run(args: MoverArgs) -> anyhow::Result<()> {
    let reporter = Reporter::stdout();
    match args.command {
        MoverCommand::Copy { volumes, resume_at } => {
            finish(&args.outcome, ballast_mover::copy(&volumes.source, &volumes.destination, resume_at, &reporter))
        }
        MoverCommand::Export(task) => finish(&args.outcome, super::export_task::run(&task, &reporter)),
        MoverCommand::Verify(volumes) => {
            finish(&args.outcome, ballast_mover::verify(&volumes.source, &volumes.destination, &reporter))
        }
    }
}

fn finish<T: Serialize>(file: &Path, outcome: Result<T, Failure>) -> anyhow::Result<()> {
    let written = write_outcome(file, &outcome);
    outcome?;
    written.map_err(|error| anyhow::anyhow!("cannot write {}: {error}", file.display()))
}
