//! Logging to standard error with `tracing`, filtered by `--log-level` or `RUST_LOG`.

use std::io::{IsTerminal as _, Write as _};

use clap::ValueEnum;
use tracing_subscriber::EnvFilter;

/// `--log-format`
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum LogFormat {
    /// Text lines with `key=value` fields
    Text,
    /// One JSON object per line
    Json,
}

#[derive(Debug, thiserror::Error)]
#[error("invalid log filter '{filter}' ({source}); use error, warn, info, or a filter such as 'warn,ballast=info'")]
pub(crate) struct LogError {
    filter: String,
    source: tracing_subscriber::filter::ParseError,
}

/// Initializes logging. The filter is `level`, or else `RUST_LOG`, or else `default`.
pub(crate) fn start(level: Option<&str>, format: LogFormat, default: &str) -> Result<(), LogError> {
    let from_env = std::env::var(EnvFilter::DEFAULT_ENV).ok().filter(|filter| !filter.trim().is_empty());
    let filter = level.map(str::to_owned).or(from_env).unwrap_or_else(|| default.to_owned());
    let (filter, suspects) = standard(&filter);
    let env_filter = EnvFilter::try_new(&filter).map_err(|source| LogError { filter, source })?;
    let builder = tracing_subscriber::fmt()
        .with_env_filter(env_filter)
        .with_writer(std::io::stderr)
        .with_ansi(std::io::stderr().is_terminal())
        // A failure to write the log, as on a full disk, must not be logged in turn.
        .log_internal_errors(false);
    match format {
        LogFormat::Text => builder.init(),
        LogFormat::Json => builder.json().init(),
    }
    for word in suspects {
        // The filter itself may hide a warning.
        _ = writeln!(
            std::io::stderr(),
            "ballast: log filter '{word}' is not a level, so it selects only a module of that name"
        );
    }
    Ok(())
}

/// Trims each directive, and corrects misspelt levels. A bare word that is no level names a module and hides all other
/// messages, so it is returned too, unless it is one of Ballast's modules.
fn standard(filter: &str) -> (String, Vec<String>) {
    const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];
    let mut suspects = Vec::new();
    let directive = |written| {
        let written = ballast_input::text::trim(written);
        let level = LEVELS.into_iter().find(|level| ballast_input::fold(written).starts_with(level));
        let is_word = !written.is_empty() && written.chars().all(|each| each.is_ascii_alphabetic());
        if is_word && level.is_none() && written != "ballast" {
            suspects.push(written.to_owned());
        }
        level.filter(|_| is_word).unwrap_or(written)
    };
    let filter = filter.split(',').map(directive).collect::<Vec<_>>().join(",");
    (filter, suspects)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelt_level_does_not_silence_the_log() {
        assert_eq!(standard(" Warning, ballast_pool=info"), (String::from("warn,ballast_pool=info"), Vec::new()));
        assert_eq!(standard("verbose,ballast").1, ["verbose"]);
    }
}
