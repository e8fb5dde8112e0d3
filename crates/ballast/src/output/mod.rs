//! Command output: human-readable tables, and JSON for scripts.

mod commands;
pub(crate) mod health;
mod hosts;
pub(crate) mod nvme;
pub(crate) mod rewind;
pub(crate) mod stats;
pub(crate) mod table;

use std::io::{self, Write as _};

use ballast_kubectl::text::escape;
use clap::ValueEnum;
use serde::Serialize;

pub(crate) use self::commands::{command, complete_error};

/// `--output`
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Human-readable tables
    Table,
    /// JSON with stable field names
    Json,
}

impl Format {
    /// Prints a message. With JSON it goes to standard error, so that standard output holds only the result.
    pub(crate) fn message(self, line: &str) {
        match self {
            Self::Table => progress(line),
            Self::Json => _ = writeln!(io::stderr(), "{}", escape_lines(line)),
        }
    }

    /// Prints the result if JSON was requested. Otherwise the messages have described it.
    pub(crate) fn result(self, value: &impl Serialize) -> anyhow::Result<()> {
        show(value, self, |_| String::new())
    }
}

/// Escapes all control characters except line breaks. Messages quote names that users chose.
pub(crate) fn escape_lines(text: &str) -> String {
    text.split('\n').map(escape).collect::<Vec<_>>().join("\n")
}

/// Prints text. Ignores a closed pipe (`| head`), on which `println!` would panic.
pub(crate) fn print(text: &str) -> io::Result<()> {
    match try_print(text) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        result => result,
    }
}

/// Prints text and fails on a closed pipe, so that a caller that prints in a loop can stop.
pub(crate) fn try_print(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes()).and_then(|()| out.flush())
}

/// Prints one line of progress. A write error does not fail the command.
pub(crate) fn progress(line: &str) {
    if let Err(error) = print(&format!("{}\n", escape_lines(line))) {
        tracing::debug!(%error, "cannot print progress");
    }
}

/// Prints `value` in the requested format.
pub(crate) fn show<T: Serialize>(value: &T, format: Format, table: impl FnOnce(&T) -> String) -> anyhow::Result<()> {
    let text = match format {
        Format::Json => ballast_kubectl::text::json(value)?,
        Format::Table => escape_lines(&table(value)),
    };
    Ok(print(&text)?)
}
