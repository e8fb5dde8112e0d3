//! `ballast completions`

use crate::cli::completions::CompletionsArgs;
use crate::cli::{Cli, command};
use crate::output::print;

pub(super) fn run(args: CompletionsArgs) -> anyhow::Result<()> {
    // The generator panics if it cannot write, as to a closed pipe.
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut command::<Cli>(), "ballast", &mut script);
    Ok(print(&String::from_utf8(script)?)?)
}
