//! Asks on a terminal before a command discards data. Without a terminal, these commands run unasked.
//!
//! `volume delete`, `salvage` and `discard-replica` are stricter: they need `--yes` in scripts, and check it themselves.
//! `volume set` and `volume scale` ask by themselves, because their questions depend on the volume's present settings.

use std::io::{self, IsTerminal as _, Write as _};

use anyhow::ensure;
use ballast_kubectl::text::escape;
use clap::{Arg, ArgAction, ArgMatches, Command};

/// Returns the question, if these arguments discard data.
type Rule = fn(&ArgMatches) -> Option<String>;

fn rule(path: &str) -> Option<Rule> {
    let rule: Rule = match path {
        "ballast backup delete" => |args| Some(format!("Delete backup {}?", value(args, "names"))),
        "ballast pool remove" => |args| Some(format!("Drain {} and delete its files?", value(args, "pool"))),
        "ballast standby promote" => promote_local,
        "ballast volume readmit" => readmit,
        "ballast volume snapshot delete" => delete_snapshot,
        "ballast volume snapshot rollback" => rollback,
        "ballast volume revert" => |args| revert(args, "name"),
        "ballast volume rewind" => |args| rewind(args, "name"),
        "kubectl ballast revert" => |args| revert(args, "claim"),
        "kubectl ballast rewind" => |args| rewind(args, "claim"),
        "kubectl ballast import" => delete_old_volume,
        _ => return None,
    };
    Some(rule)
}

fn promote_local(args: &ArgMatches) -> Option<String> {
    let state =
        if args.get_flag("rewound") { "discard what is newer than its rewind" } else { "serve its newest state" };
    Some(format!("End the standby of {} for good, and {state}?", value(args, "name")))
}

fn readmit(args: &ArgMatches) -> Option<String> {
    let (volume, host) = (value(args, "name"), value(args, "host"));
    Some(format!("If {host} still has {volume} mounted, it will corrupt the volume. Readmit it?"))
}

fn delete_snapshot(args: &ArgMatches) -> Option<String> {
    Some(format!("Delete snapshot {} of {}?", value(args, "name"), value(args, "volume")))
}

fn rollback(args: &ArgMatches) -> Option<String> {
    let lost = if args.get_flag("delete_newer") { "writes and snapshots" } else { "writes" };
    Some(format!("Discard all {lost} of {} since snapshot {}?", value(args, "volume"), value(args, "name")))
}

fn revert(args: &ArgMatches, volume_id: &str) -> Option<String> {
    args.get_flag("no_keep").then(|| format!("Discard the present state of {}?", value(args, volume_id)))
}

fn rewind(args: &ArgMatches, volume_id: &str) -> Option<String> {
    if args.get_flag("release") {
        return Some(format!("Let the frozen history of {} expire?", value(args, volume_id)));
    }
    revert(args, volume_id)
}

fn delete_old_volume(args: &ArgMatches) -> Option<String> {
    args.get_flag("delete_old").then(|| format!("Delete the old PersistentVolume of {}?", value(args, "claim")))
}

fn value(args: &ArgMatches, id: &str) -> String {
    let values = args.get_raw(id).into_iter().flatten();
    values.map(|value| escape(&value.to_string_lossy())).collect::<Vec<_>>().join(", ")
}

/// Adds `--yes` to a command that may ask.
pub(super) fn install(command: Command, path: &str) -> Command {
    if rule(path).is_none() {
        return command;
    }
    let yes = Arg::new("yes").long("yes").short('y').action(ArgAction::SetTrue);
    command.arg(yes.help("Do not ask before discarding data").help_heading(None::<&'static str>))
}

fn question(path: &str, args: &ArgMatches) -> Option<String> {
    let rule = rule(path)?;
    if args.get_flag("yes") { None } else { rule(args) }
}

/// Fails if the user is asked and does not agree.
pub(super) fn ask(path: &str, args: &ArgMatches) -> anyhow::Result<()> {
    question(path, args).map_or(Ok(()), |question| require(&question))
}

/// Asks on a terminal, and fails if the user does not agree.
pub(crate) fn require(question: &str) -> anyhow::Result<()> {
    ensure!(agrees(question)?, "not confirmed; nothing was changed");
    Ok(())
}

pub(crate) fn is_interactive() -> bool {
    // A script that captures the output usually still inherits the terminal as its input.
    io::stdin().is_terminal() && io::stdout().is_terminal() && io::stderr().is_terminal()
}

/// Asks on a terminal. Without one, the result is true.
pub(crate) fn agrees(question: &str) -> io::Result<bool> {
    if !is_interactive() {
        return Ok(true);
    }
    write!(io::stderr(), "{question} [y/N] ")?;
    let mut response = String::new();
    io::stdin().read_line(&mut response)?;
    Ok(matches!(response.trim().to_lowercase().as_str(), "y" | "yes"))
}

#[cfg(all(test, feature = "kubernetes"))]
mod tests {
    use super::question;
    use crate::cli::{Cli, command, path};

    fn asked(line: &str) -> Option<String> {
        let matches = command::<Cli>().no_binary_name(true).try_get_matches_from(line.split(' ')).expect(line);
        let (path, args) = path::selected(String::from("ballast"), &matches);
        question(&path, args)
    }

    #[test]
    fn only_commands_that_discard_data_ask() {
        for line in [
            "backup delete other db -r backups",
            "pool remove db",
            "standby promote db --rewound",
            "volume readmit db iqn.host",
            "volume snapshot delete db monday",
            "volume snapshot rollback db monday",
            "volume revert db --snapshot monday --no-keep",
            "volume rewind db --to @1000 --no-keep",
            "volume rewind db --release",
            "kubectl revert db --snapshot monday --no-keep",
            "kubectl rewind db --release",
            "kubectl import db --delete-old",
        ] {
            assert!(asked(line).expect(line).contains(" db"), "{line}");
            assert_eq!(asked(&format!("{line} --yes")), None, "{line}");
        }
        for line in [
            "status",
            "volume revert db --snapshot monday",
            "kubectl rewind db --freeze",
            "kubectl import db --class fast",
        ] {
            assert_eq!(asked(line), None, "{line}");
        }
    }
}
