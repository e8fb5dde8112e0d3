//! Prints usage errors. clap quotes a refused value as it is, including any terminal escape sequences.

use std::io::{self, Write as _};

use clap::Command;
use clap::builder::Styles;
use clap::error::ContextValue;

use crate::output::escape_lines;

/// Exits with the error or help page that parsing the process's arguments with `command` gave.
pub(super) fn exit(error: &clap::Error, command: fn() -> Command) -> ! {
    let needs_escaping =
        |value: &ContextValue| matches!(value, ContextValue::String(text) if escape_lines(text) != *text);
    if !error.context().any(|(_, value)| needs_escaping(value)) {
        error.exit();
    }
    // Parse again without colours, so that every escape sequence in the message is the user's.
    let plain = command().styles(Styles::plain()).try_get_matches().err();
    let message = plain.as_ref().unwrap_or(error).render().ansi().to_string();
    _ = write!(io::stderr(), "{}", escape_lines(&message));
    std::process::exit(error.exit_code())
}
