//! `ballast completions`

use clap::CommandFactory as _;

use crate::cli::Cli;
use crate::cli::completions::CompletionsArgs;
use crate::output::print;

pub(super) fn run(args: CompletionsArgs) -> anyhow::Result<()> {
    // The generator panics if it cannot write, as to a closed pipe.
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut Cli::command(), "ballast", &mut script);
    Ok(print(&String::from_utf8(script)?)?)
}
