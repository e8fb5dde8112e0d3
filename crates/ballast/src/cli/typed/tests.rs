//! Tries the same spellings on every argument of every command. clap gives a variable its argument's parser.

use std::net::SocketAddr;

use ballast_local::size::ByteSize;
use clap::{ArgMatches, CommandFactory as _};

use super::*;
use crate::cli::Cli;

/// The selected arguments with their commands. There must be at least one.
fn arguments(select: impl Fn(&Arg) -> bool) -> Vec<(String, Arg)> {
    let mut found = Vec::new();
    let mut commands = vec![(String::from("ballast"), install(Cli::command()))];
    while let Some((path, command)) = commands.pop() {
        let selected = command.get_arguments().filter(|argument| select(argument));
        found.extend(selected.map(|argument| (format!("{path} {}", argument.get_id()), argument.clone())));
        commands.extend(command.get_subcommands().map(|sub| (format!("{path} {}", sub.get_name()), sub.clone())));
    }
    assert!(!found.is_empty());
    found
}

fn parse(argument: &Arg, text: &str) -> Option<ArgMatches> {
    let alone = Arg::new("value").value_parser(argument.get_value_parser().clone());
    let alone = alone.ignore_case(argument.is_ignore_case_set());
    Command::new("test").arg(alone).try_get_matches_from(["test", "--", text]).ok()
}

fn value<T: Clone + Send + Sync + 'static>(argument: &Arg, text: &str) -> Option<T> {
    parse(argument, text)?.try_remove_one("value").ok()?
}

fn number(argument: &Arg, text: &str) -> Option<u64> {
    value::<u64>(argument, text)
        .or_else(|| value::<u32>(argument, text).map(u64::from))
        .or_else(|| value::<u16>(argument, text).map(u64::from))
        .or_else(|| value::<u8>(argument, text).map(u64::from))
        .or_else(|| value::<usize>(argument, text).map(|number| number as u64))
        .or_else(|| value::<Option<u32>>(argument, text)?.map(u64::from))
        .or_else(|| value::<ByteSize>(argument, text).map(|size| size.0))
}

fn check(select: impl Fn(&Arg) -> bool, read: &[(&str, u64)], refused: &[&str]) {
    for (path, argument) in arguments(select) {
        for (text, expected) in read {
            assert_eq!(number(&argument, text), Some(*expected), "{path} {text:?}");
        }
        for text in refused {
            assert!(parse(&argument, text).is_none(), "{path} accepts {text:?}");
        }
    }
}

#[test]
fn every_size_is_read_alike() {
    check(
        |argument| ["SIZE", "BYTES"].contains(&value_name(argument)) || number(argument, "1Gi").is_some(),
        &[("1.5Gi", 3 << 29), (" 2 gib\r\n", 2 << 30), ("500m", 500_000_000), ("1e9", 1_000_000_000), ("4096", 4096)],
        &["1,000Mi", "1.000Mi", "4096,000", "1 000Mi", "1'000Mi", "1.000.000", "-1Gi", "1.5", "9000Pi", ""],
    );
    for (path, argument) in arguments(|argument| value_name(argument).contains("=SIZE")) {
        let start = if value_name(&argument).starts_with("PATH") { "a,size" } else { "a" };
        assert!(parse(&argument, &format!("{start}=1000Mi")).is_some(), "{path}");
        for size in ["1,000Mi", "1.000Mi", "1,5Gi", "10"] {
            assert!(parse(&argument, &format!("{start}={size}")).is_none(), "{path} accepts {size}");
        }
    }
}

#[test]
fn every_duration_is_read_alike() {
    check(
        |argument| ["SECONDS", "DURATION"].contains(&value_name(argument)) || number(argument, "90s").is_some(),
        &[("90s", 90), ("\u{feff}2 Minutes\r\n", 120), ("1m30s", 90), ("1,5m", 90), ("1h", 3600)],
        &["1,000s", "1.000s", "100,000s", "1.500m", "1 000s", "PT1,000S", "1,000", "1:30", "-90s", "1500ms"],
    );
    check(|argument| value_name(argument) == "SECONDS", &[(" 90 ", 90)], &["off"]);
    check(|argument| argument.get_id().as_str().ends_with("timeout"), &[("90", 90), ("90s", 90)], &[]);
}

#[test]
fn every_past_time_is_read_alike() {
    check(
        |argument| number(argument, "1 minute ago").is_some(),
        &[("@1000", 1000), ("1970-01-01 01:16:40,000 +01:00", 1000)],
        &["1,000 seconds ago", "1.000s ago", "off ago", "@1,000", "1970-01-01 00:16:40", "1000"],
    );
}

#[test]
fn every_count_and_percentage_is_read_alike() {
    // Selected by behaviour, so that a number of a type which has no reader fails here.
    let is_count = |argument: &Arg| parse(argument, "2").is_some() && parse(argument, "two").is_none();
    check(is_count, &[(" 2\r\n", 2), ("02", 2)], &["2,000", "2.000", "2 000", "2.5", "-2", "0x2"]);
    check(|argument| value_name(argument) == "PERCENT", &[("85%", 85), ("85 %", 85)], &["0.85", "85%%"]);
}

#[test]
fn the_declared_range_still_applies() {
    check(|argument| argument.get_id() == "replicas", &[("5", 5)], &["0", "6", "257"]);
    check(|argument| argument.get_id() == "rewind_window", &[("Off", 0), ("None", 0), ("2h", 7200)], &["60", "121m"]);
}

#[test]
fn every_keyword_reaches_its_command_in_the_declared_spelling() {
    for (path, argument) in arguments(|argument| argument.get_action().takes_values()) {
        for keyword in argument.get_value_parser().possible_values().into_iter().flatten() {
            let typed = keyword.get_name().to_uppercase();
            assert!(parse(&argument, &typed).is_some() && parse(&argument, "").is_none(), "{path} {typed}");
            assert!(value::<String>(&argument, &typed).is_none_or(|read| read == keyword.get_name()), "{path} {typed}");
        }
    }
}

#[test]
fn every_switch_with_a_variable_is_read_alike() {
    for (path, argument) in arguments(|argument| holds::<bool>(argument) && argument.get_env().is_some()) {
        let read = ["1", "TRUE", "yes\r", "0", "Off", "", "flase"].map(|text| value::<bool>(&argument, text));
        assert_eq!(read, [Some(true), Some(true), Some(true), Some(false), Some(false), Some(false), None], "{path}");
    }
}

#[test]
fn no_address_is_read_as_octal_or_completed() {
    let is_address = |it: &Arg| holds::<SocketAddr>(it) || holds::<Endpoint>(it) || value_name(it) == "ENDPOINT";
    check(is_address, &[], &["127.0.0.010:80", "127.0.1:80", "0x7f.0.0.1:80", "127:80"]);
    for (path, argument) in arguments(is_address) {
        assert!(parse(&argument, "127.0.0.10:80").is_some() && parse(&argument, "[::1]:80").is_some(), "{path}");
    }
}
