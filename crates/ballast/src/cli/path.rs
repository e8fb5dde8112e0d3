//! A command's path is the words that start it, such as `ballast volume create` or `kubectl ballast status`.

use clap::{ArgMatches, Command};

/// Call this before parsing, which sets the binary's name to that of the executable.
pub(super) fn root(command: &Command) -> String {
    command.get_bin_name().unwrap_or(command.get_name()).to_owned()
}

/// The plugin's commands have the same path however they are started.
fn child(parent: &str, name: &str) -> String {
    if name == "kubectl" { String::from("kubectl ballast") } else { format!("{parent} {name}") }
}

/// Applies `change` to the command at `path` and to all commands below it.
pub(super) fn visit(command: Command, path: &str, change: fn(Command, &str) -> Command) -> Command {
    change(command, path).mut_subcommands(|subcommand| {
        let path = child(path, subcommand.get_name());
        visit(subcommand, &path, change)
    })
}

/// The path and the arguments of the command that was selected.
pub(super) fn selected(path: String, matches: &ArgMatches) -> (String, &ArgMatches) {
    match matches.subcommand() {
        Some((name, inner)) => selected(child(&path, name), inner),
        None => (path, matches),
    }
}
