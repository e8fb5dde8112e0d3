//! Loads libraries of `tests/tools` into Ballast's processes.

use std::process::Command;

use anyhow::Result;
use ballast_tests::tools;

/// Keeps the libraries that the command already loads.
pub(crate) fn preload<'a>(command: &'a mut Command, library: &str) -> Result<&'a mut Command> {
    let mut libraries = tools::library_for_ballast(library)?.into_os_string();
    if let Some((_, Some(others))) = command.get_envs().find(|(name, _)| *name == "LD_PRELOAD") {
        libraries.push(":");
        libraries.push(others);
    }
    Ok(command.env("LD_PRELOAD", libraries))
}
