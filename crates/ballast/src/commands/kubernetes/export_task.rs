//! `ballast mover export`: one task of `kubectl ballast export` or `restore`, in its pod.

use ballast_mover::export::{self, access_variables};
use ballast_mover::report::{Cause, Failure, Reporter};

use crate::cli::export::ExportTaskArgs;

pub(super) fn run(args: &ExportTaskArgs, reporter: &Reporter) -> Result<serde_json::Value, Failure> {
    let invalid =
        |what: &str| Failure::new(Cause::Other, format!("invalid {what}; use the image of the plugin's version"));
    let task = serde_json::from_str(&args.task).map_err(|_| invalid("--task"))?;
    // The parser's message could quote a key.
    let access: String = access_variables().map_while(|name| std::env::var(name).ok()).collect();
    let access = serde_json::from_str(&access).map_err(|_| invalid("repository settings"))?;
    let runtime = crate::commands::backup::runtime().map_err(|error| Failure::new(Cause::Other, error))?;
    runtime.block_on(export::run(&task, &args.volume, &access, reporter))
}
