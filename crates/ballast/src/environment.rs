//! Finds misspelt `BALLAST_*` variables, which would otherwise be ignored.

use ballast_input::{KeyError, Warnings, nearest, similarity};
use clap::CommandFactory as _;

use crate::cli::Cli;
use crate::cli::repository::PASSPHRASE_VARIABLE;

const PREFIX: &str = "BALLAST_";
/// Without these, a process runs with no encryption or authentication.
const SAFETY: [&str; 4] =
    [PASSPHRASE_VARIABLE, "BALLAST_BACKUP_PASSPHRASE_FILE", "BALLAST_CHAP_DIR", "BALLAST_TLS_DIR"];
/// Other guesses at those names.
const GUESSES: [&str; 5] = [
    "BALLAST_PASSPHRASE",
    "BALLAST_BACKUP_PASSWORD",
    "BALLAST_BACKUP_PASSPHRASE_COMMAND",
    "BALLAST_CHAP",
    "BALLAST_TLS",
];
/// A variable with one of these endings is set aside on purpose.
const SPARES: [&str; 6] = ["_OLD", "_NEW", "_PREV", "_PREVIOUS", "_BAK", "_ORIG"];
/// Scripts and Kubernetes' service links use the prefix too, so only near misses count.
const MIN_SIMILARITY: f64 = 0.8;

/// Logs a warning for each near miss, and fails if one looks like a safety setting.
pub(crate) fn check() -> anyhow::Result<()> {
    let set = std::env::vars_os().filter(|(_, value)| !value.is_empty());
    let names: Vec<String> = set.filter_map(|(name, _)| name.into_string().ok()).collect();
    for warning in review(&names)? {
        tracing::warn!("{warning}");
    }
    Ok(())
}

fn review(names: &[String]) -> Result<Vec<String>, KeyError> {
    let mut known = vec![PASSPHRASE_VARIABLE.to_owned()];
    collect(&Cli::command(), &mut known);
    let mut warnings = Warnings::default();
    for name in names.iter().filter(|name| !known.contains(name)) {
        let Some(written) = suffix(name) else { continue };
        let is_near = |other: &str| suffix(other).is_some_and(|other| similarity(written, other) >= MIN_SIMILARITY);
        let Some(nearest) = nearest(name, known.iter().map(String::as_str)) else { continue };
        let is_guess = GUESSES.iter().any(|guess| is_near(guess));
        let is_spare = SPARES.iter().any(|end| name.to_ascii_uppercase().ends_with(end));
        if !is_spare && (is_guess || SAFETY.iter().any(|safety| is_near(safety))) {
            let meant = ballast_input::nearest(name, SAFETY).unwrap_or_default();
            let setting = |variable: &'static str| variable.trim_end_matches("_FILE");
            if !SAFETY.iter().any(|real| setting(real) == setting(meant) && names.iter().any(|set| set == real)) {
                return Err(KeyError::unsafe_key("variable", name, meant));
            }
        }
        if is_guess || is_near(nearest) {
            warnings.unknown("variable", name, nearest);
        }
    }
    Ok(warnings.into_vec())
}

fn suffix(name: &str) -> Option<&str> {
    name.split_at_checked(PREFIX.len()).filter(|(start, _)| start.eq_ignore_ascii_case(PREFIX)).map(|(_, rest)| rest)
}

fn collect(command: &clap::Command, known: &mut Vec<String>) {
    known.extend(command.get_arguments().filter_map(|argument| Some(argument.get_env()?.to_str()?.to_owned())));
    command.get_subcommands().for_each(|subcommand| collect(subcommand, known));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reviewed(names: &[&str]) -> Result<Vec<String>, KeyError> {
        review(&names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>())
    }

    #[test]
    fn a_misspelt_variable_is_named_and_a_misspelt_safety_variable_is_refused() {
        let harmless =
            ["PATH", "BALLAST_TLS_DIR", "BALLAST_BIN", "BALLAST_OPERATOR_SERVICE_HOST", "BALLAST_BACKUP_SEED"];
        assert_eq!(reviewed(&harmless), Ok(Vec::new()));
        assert!(reviewed(&["BALLAST_DATADIR"]).unwrap()[0].ends_with("nearest known name is BALLAST_DATA_DIR"));
        for name in ["BALLAST_BACKUP_PASSPHASE", "ballast_tls_dir", "BALLAST_CHAP", "BALLAST_BACKUP_PASSWORD"] {
            assert!(reviewed(&[name]).unwrap_err().to_string().contains(name));
        }
    }

    #[test]
    fn a_spare_variable_and_one_beside_the_real_setting_only_get_a_warning() {
        for names in [
            &["BALLAST_BACKUP_PASSPHRASE_OLD"][..],
            &["BALLAST_BACKUP_PASSWORD", "BALLAST_BACKUP_PASSPHRASE_FILE"],
            &["BALLAST_BACKUP_PASSPHRASE_PATH", "BALLAST_BACKUP_PASSPHRASE"],
        ] {
            assert_eq!(reviewed(names).unwrap().len(), 1, "{names:?}");
        }
        assert!(reviewed(&["BALLAST_BACKUP_PASSPHRASE_PATH", "BALLAST_TLS_DIR"]).is_err());
        assert!(reviewed(&["BALLAST_BACKUP_PASSPHRASE_COMMAND"]).is_err());
    }
}
