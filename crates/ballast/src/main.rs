//! The `ballast` executable. `cli` defines the arguments and `commands` runs them.
//!
//! `ballast up` supervises processes of this same program: `ballast pool serve` for each pool and
//! `ballast target serve`. The other commands talk to the running `ballast up` through a socket in its data directory.
//! Under the name `kubectl-ballast` it is the kubectl plugin, and under `kubectl_complete-ballast` its completion.

mod cli;
mod commands;
mod environment;
mod hints;
mod logging;
mod memory;
mod output;
mod stats;
mod version;

use std::io::Write as _;
use std::process::ExitCode;

/// Buffers are allocated on one thread and freed on another, which the system allocator does slowly.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let run = || -> anyhow::Result<()> {
        // This comes first, because the supervisor's death goes unnoticed until then.
        ballast_local::parent::die_with_supervisor()?;
        version::BUILD.register();
        #[cfg(feature = "kubernetes")]
        if let Some(result) = run_as_plugin() {
            return result;
        }
        commands::run(cli::saved::restore(cli::parse_and_confirm()?, std::env::args_os().collect())?)
    };
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // Each error carries its cause in its own text. A closed standard error leaves only the exit code.
            let _ = writeln!(std::io::stderr(), "ballast: {}", output::escape_lines(&error.to_string()));
            ExitCode::FAILURE
        }
    }
}

/// Runs the kubectl plugin or its completion, if the program was started under one of their names.
#[cfg(feature = "kubernetes")]
fn run_as_plugin() -> Option<anyhow::Result<()>> {
    use crate::cli::kubectl::Plugin;

    let mut words = std::env::args_os();
    match std::path::PathBuf::from(words.next()?).file_name()?.to_str()? {
        "kubectl-ballast" => Some(cli::parse_and_confirm::<Plugin>().map(cli::Cli::from).and_then(commands::run)),
        "kubectl_complete-ballast" => {
            let words: Vec<String> = words.map(|word| word.to_string_lossy().into_owned()).collect();
            Some(output::print(&ballast_kubectl::complete::reply(cli::command::<Plugin>(), &words)).map_err(Into::into))
        }
        _ => None,
    }
}
