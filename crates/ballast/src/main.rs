//! The `ballast` executable. `cli` defines the arguments and `commands` runs them.
//!
//! `ballast up` supervises processes of this same program: `ballast pool serve` for each pool and
//! `ballast target serve`. The other commands talk to the running `ballast up` through a socket in its data directory.

mod cli;
mod commands;
mod hints;
mod logging;
mod memory;
mod output;
mod stats;

use std::io::Write as _;
use std::process::ExitCode;

use clap::Parser as _;

/// Buffers are allocated on one thread and freed on another, which the system allocator does slowly.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let run = || -> anyhow::Result<()> {
        // Before anything that takes time: a supervisor that dies meanwhile would not be noticed.
        ballast_local::parent::die_with_supervisor()?;
        commands::run(cli::Cli::parse())
    };
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // Each error carries its cause in its own text. A closed standard error leaves only the exit code.
            let _ = writeln!(std::io::stderr(), "ballast: {error}");
            ExitCode::FAILURE
        }
    }
}
