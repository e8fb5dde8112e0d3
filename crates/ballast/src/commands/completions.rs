//! `ballast completions` and `ballast man`

use crate::cli::completions::{CompletionsArgs, ManArgs};
use crate::cli::{Cli, command};
use crate::output::print;

pub(super) fn run(args: CompletionsArgs) -> anyhow::Result<()> {
    // The generator panics if it cannot write, as to a closed pipe.
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut command::<Cli>(), "ballast", &mut script);
    Ok(print(&String::from_utf8(script)?)?)
}

pub(super) fn write_man_pages(args: &ManArgs) -> anyhow::Result<()> {
    let directory = &args.directory;
    let written =
        std::fs::create_dir_all(directory).and_then(|()| clap_mangen::generate_to(command::<Cli>(), directory));
    written.map_err(|error| anyhow::anyhow!("cannot write the pages to {}: {error}", directory.display()))
}
