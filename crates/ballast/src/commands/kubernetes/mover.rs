//! `ballast mover`

use std::io::Write as _;
use std::path::Path;

use ballast_mover::internal::{check_probe, write_probe};
use ballast_mover::report::{Failure, Reporter, write_outcome};
use ballast_mover::{Caveats, export};
use serde::{Deserialize as _, Serialize};

use crate::cli::mover::{MoverArgs, MoverCommand};

pub(super) fn run(args: MoverArgs) -> anyhow::Result<()> {
    let reporter = Reporter::stdout();
    match args.command {
        MoverCommand::Copy { volumes, resume_at } => {
            let outcome = ballast_mover::copy(&volumes.source, &volumes.destination, resume_at, &reporter);
            finish(&args.outcome, outcome.inspect(|summary| warn(&summary.caveats)))
        }
        MoverCommand::Export(task) => {
            let outcome = super::export_task::run(&task, &reporter);
            let summary = outcome.as_ref().ok().and_then(|result| export::Summary::deserialize(result).ok());
            if let Some(tree) = summary.and_then(|summary| summary.tree) {
                warn(&tree.caveats);
            }
            finish(&args.outcome, outcome)
        }
        MoverCommand::Probe { directory, check: None } => finish(&args.outcome, write_probe(&directory, &reporter)),
        MoverCommand::Probe { directory, check: Some(writes) } => {
            finish(&args.outcome, check_probe(&directory, writes))
        }
        MoverCommand::Verify(volumes) => {
            finish(&args.outcome, ballast_mover::verify(&volumes.source, &volumes.destination, &reporter))
        }
    }
}

/// Ignores write errors, so that the outcome is still reported.
fn warn(caveats: &Caveats) {
    for warning in caveats.warnings() {
        _ = writeln!(std::io::stderr(), "Warning: {warning}");
    }
}

fn finish<T: Serialize>(file: &Path, outcome: Result<T, Failure>) -> anyhow::Result<()> {
    let written = write_outcome(file, &outcome);
    outcome?;
    written.map_err(|error| anyhow::anyhow!("cannot write {}: {error}", file.display()))
}
