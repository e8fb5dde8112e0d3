//! Gives every argument in the command tree, and its variable, the one reader of its type.
//!
//! The type follows from the argument's value name and Rust type, so this also covers the arguments that other
//! crates declare. A reader passes the standard spelling on to the declared parser, which checks the range.

use std::any::TypeId;
use std::error::Error as _;
use std::ffi::OsStr;
use std::marker::PhantomData;

use ballast_input::text::trim;
use ballast_rpc::Endpoint;
use clap::builder::{PossibleValue, TypedValueParser, ValueParser};
use clap::{Arg, ArgAction, Command};

use super::values;

/// Help wraps at the terminal's width, or at this one.
const HELP_COLUMNS: usize = 100;

/// Installs the readers in a command and its subcommands, and wraps their help.
pub(super) fn install(command: Command) -> Command {
    command.max_term_width(HELP_COLUMNS).mut_subcommands(install).mut_args(|argument| match argument.get_action() {
        ArgAction::SetTrue => argument.value_parser(values::switch),
        action if action.takes_values() => with_reader(argument.ignore_case(true)),
        _ => argument,
    })
}

fn value_name(argument: &Arg) -> &str {
    argument.get_value_names().and_then(<[_]>::first).map_or("", |name| name.as_str())
}

fn holds<T: 'static>(argument: &Arg) -> bool {
    argument.get_value_parser().type_id() == TypeId::of::<T>()
}

fn with_reader(argument: Arg) -> Arg {
    let parser = match value_name(&argument) {
        "SIZE" if holds::<u64>(&argument) => Some(values::size_or_zero.into()),
        "BYTES" if holds::<u64>(&argument) => Some(values::bytes.into()),
        "SECONDS" => Kind::Seconds.integer(&argument),
        "PERCENT" => Kind::Percent.integer(&argument),
        // Their declared parsers all use `ballast_input::time`.
        "TIME" | "DURATION" => None,
        _ if holds::<Endpoint>(&argument) => Kind::Endpoint.parser::<Endpoint>(&argument),
        "ENDPOINT" => Kind::Endpoint.parser::<String>(&argument),
        _ if argument.get_value_parser().possible_values().is_some() => Kind::Keyword.parser::<String>(&argument),
        _ => Kind::Count.integer(&argument),
    };
    match parser {
        Some(parser) => argument.value_parser(parser),
        None => argument,
    }
}

#[derive(Clone, Copy)]
enum Kind {
    Count,
    Percent,
    Seconds,
    Endpoint,
    Keyword,
}

impl Kind {
    /// `None` unless the argument's value is a `T`.
    fn parser<T: Clone + Send + Sync + 'static>(self, argument: &Arg) -> Option<ValueParser> {
        let declared = argument.get_value_parser().clone();
        holds::<T>(argument).then(|| Reader::<T> { kind: self, declared, value: PhantomData }.into())
    }

    fn integer(self, argument: &Arg) -> Option<ValueParser> {
        self.parser::<u8>(argument)
            .or_else(|| self.parser::<u16>(argument))
            .or_else(|| self.parser::<u32>(argument))
            .or_else(|| self.parser::<u64>(argument))
            .or_else(|| self.parser::<usize>(argument))
    }
}

#[derive(Clone)]
struct Reader<T> {
    kind: Kind,
    declared: ValueParser,
    value: PhantomData<T>,
}

impl<T: Clone + Send + Sync + 'static> Reader<T> {
    fn standard_spelling(&self, text: &str) -> Result<String, String> {
        Ok(match self.kind {
            Kind::Count => values::count(text)?.to_string(),
            Kind::Percent => values::count(trim(text).strip_suffix('%').unwrap_or(text))?.to_string(),
            Kind::Seconds => values::seconds(text)?.to_string(),
            Kind::Endpoint => values::check_host(text).map(|()| text.to_owned())?,
            Kind::Keyword => {
                let known = self.declared.possible_values().into_iter().flatten();
                values::keyword(text, &known.map(|value| value.get_name().to_owned()).collect::<Vec<_>>())?
            }
        })
    }

    fn read(&self, text: &str) -> Result<T, String> {
        let standard = self.standard_spelling(text)?;
        // clap runs a `ValueParser` only as part of a command.
        let command = Command::new("reader").arg(Arg::new("value").value_parser(self.declared.clone()));
        match command.try_get_matches_from(["reader", "--", &standard]) {
            Ok(mut matches) => matches.remove_one("value").ok_or_else(|| String::from("a value is required")),
            Err(error) => Err(error.source().map_or_else(|| error.kind().to_string(), ToString::to_string)),
        }
    }
}

impl<T: Clone + Send + Sync + 'static> TypedValueParser for Reader<T> {
    type Value = T;

    fn parse_ref(&self, command: &Command, argument: Option<&Arg>, value: &OsStr) -> Result<T, clap::Error> {
        let reader = self.clone();
        (move |text: &str| reader.read(text)).parse_ref(command, argument, value)
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        self.declared.possible_values()
    }
}

#[cfg(test)]
mod tests;
