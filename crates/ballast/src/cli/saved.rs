//! The options of `ballast up` that later starts keep. They are stored as typed, in `settings.json`.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{anyhow, bail};
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, FromArgMatches as _};

use super::{Cli, Command, command};

/// The options that are saved. The others say what a start creates, or where the data is.
pub(super) const OPTIONS: [&str; 17] = [
    "busy-poll",
    "cache",
    "chap",
    "dashboard",
    "defrag-rate",
    "initiator",
    "io-wait",
    "metrics",
    "no-rebalance",
    "nvme-portal",
    "nvme-standby",
    "page-cache",
    "portal",
    "read-only",
    "read-only-percent",
    "rebuild-rate",
    "standby",
];
/// The value of `--reset` that stands for every option.
pub(super) const ALL: &str = "all";
/// This is saved even if it comes from the environment, which a later start may lack.
const CHAP: &str = "chap";
const MAX_BYTES: usize = 1 << 20;

/// The values of each option. A switch has none.
type Values = BTreeMap<String, Vec<String>>;

/// The saved options of one start.
#[derive(Debug, Default)]
pub(crate) struct Settings {
    file: PathBuf,
    /// `None` if the file is damaged, and is being reset.
    stored: Option<Values>,
    /// What later starts keep.
    next: Values,
    /// The stored options that this start uses.
    inherited: Values,
}

fn to_arguments(values: &Values) -> Vec<String> {
    let of_option = |(name, values): (&String, &Vec<String>)| match values.as_slice() {
        [] => vec![format!("--{name}")],
        values => values.iter().map(|value| format!("--{name}={value}")).collect(),
    };
    values.iter().flat_map(of_option).collect()
}

fn read(file: &Path) -> io::Result<Values> {
    match ballast_input::text::read(file, MAX_BYTES) {
        // The target of a link may be on a disk that is not mounted.
        Err(error)
            if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) && !file.is_symlink() =>
        {
            Ok(Values::new())
        }
        text => Ok(serde_json::from_str(&text?)?),
    }
}

/// The values of an option as they were typed.
fn typed(option: &Arg, matches: &ArgMatches) -> anyhow::Result<Vec<String>> {
    let raw = matches.get_raw(option.get_id().as_str()).filter(|_| option.get_action().takes_values());
    let text = |value: &std::ffi::OsStr| {
        // A later start may have another working directory.
        let value = if option.get_long() == Some(CHAP) { std::path::absolute(value)?.into() } else { value.to_owned() };
        value.into_string().map_err(|value| anyhow!("{} is not valid UTF-8, and so cannot be saved", value.display()))
    };
    raw.into_iter().flatten().map(text).collect()
}

/// Parses the command line of `ballast up` again, with the saved options that it neither gives nor resets.
pub(crate) fn restore(cli: Cli, mut line: Vec<OsString>) -> anyhow::Result<Cli> {
    let Command::Up(up) = &cli.command else { return Ok(cli) };
    let file = up.dir.data_dir.join("settings.json");
    let unusable = |error: &dyn std::fmt::Display| {
        anyhow!("the saved options in {} cannot be used: {error}\nto replace them, add --reset all", file.display())
    };
    let is_reset = |name: &str| up.reset.iter().any(|reset| reset == name || reset == ALL);
    let stored = match read(&file) {
        Ok(values) => Some(values),
        Err(_) if is_reset(ALL) => None,
        // Starting without them could turn CHAP off.
        Err(error) => return Err(unusable(&error)),
    };
    let mut inherited = stored.clone().unwrap_or_default();
    inherited.retain(|name, _| !is_reset(name));
    if let Some(unknown) = inherited.keys().find(|name| !OPTIONS.contains(&name.as_str())) {
        return Err(unusable(&format!("{} is not an option that is saved", ballast_input::quoted(unknown))));
    }
    let mut next = inherited.clone();
    let root = command::<Cli>();
    let matches = root.clone().try_get_matches_from(&line)?;
    let (Some(definition), Some(given)) = (root.find_subcommand("up"), matches.subcommand_matches("up")) else {
        bail!("the command line is not that of `ballast up`");
    };
    for option in definition.get_arguments() {
        let Some(name) = option.get_long().filter(|name| OPTIONS.contains(name)) else { continue };
        let source = given.value_source(option.get_id().as_str()).filter(|source| *source != ValueSource::DefaultValue);
        if let Some(source) = source {
            inherited.remove(name);
            if source == ValueSource::CommandLine || name == CHAP {
                next.insert(name.to_owned(), typed(option, given)?);
            }
        }
    }
    line.pop_if(|last| last == "--");
    line.extend(to_arguments(&inherited).into_iter().map(OsString::from));
    let matches = root.try_get_matches_from(line);
    let mut restored = matches.and_then(|matches| Cli::from_arg_matches(&matches)).map_err(|error| {
        unusable(&error.to_string().lines().next().unwrap_or_default().trim_start_matches("error: "))
    })?;
    if let Command::Up(up) = &mut restored.command {
        up.settings = Settings { file, stored, next, inherited };
    }
    Ok(restored)
}

impl Settings {
    /// Tells the user which saved options apply, and which no longer do.
    pub(crate) fn notes(&self) -> Vec<String> {
        let mut dropped = self.stored.clone().unwrap_or_default();
        dropped.retain(|name, values| self.next.get(name) != Some(values));
        let lines = [
            (&self.inherited, "saved options, which --reset OPTION turns off"),
            (&dropped, "saved options that are replaced or turned off"),
        ];
        let listed = lines.into_iter().filter(|(values, _)| !values.is_empty());
        listed.map(|(values, heading)| format!("{heading}: {}", to_arguments(values).join(" "))).collect()
    }

    /// Stores the options durably, if they have changed. The caller holds the lock of the data directory.
    pub(crate) fn save(&self) -> io::Result<()> {
        if self.stored.as_ref() == Some(&self.next) {
            return Ok(());
        }
        let new = self.file.with_extension("json.new");
        let mut file = File::create(&new)?;
        file.write_all(&serde_json::to_vec_pretty(&self.next)?)?;
        file.sync_all()?;
        fs::rename(new, &self.file)?;
        self.file.parent().map_or(Ok(()), |directory| File::open(directory)?.sync_all())
    }
}

#[cfg(test)]
mod tests {
    use super::super::UpArgs;
    use super::*;

    fn start(dir: &Path, options: &str) -> anyhow::Result<UpArgs> {
        let words = ["ballast", "up"].into_iter().chain(options.split_whitespace()).chain(["--data-dir"]);
        let line: Vec<OsString> = words.map(OsString::from).chain([dir.into()]).collect();
        let cli = Cli::from_arg_matches(&command::<Cli>().try_get_matches_from(&line)?)?;
        let Command::Up(up) = restore(cli, line)?.command else { panic!() };
        up.settings.save()?;
        Ok(*up)
    }

    #[test]
    fn options_last_until_they_are_replaced_or_reset() {
        let dir = tempfile::tempdir().unwrap();
        let options = "--chap accounts --read-only a --read-only b --no-rebalance --metrics --io-wait 2m --pools 5";
        assert!(start(dir.path(), options).unwrap().settings.notes().is_empty());
        let up = start(dir.path(), "").unwrap();
        assert_eq!(up.chap, Some(std::path::absolute("accounts").unwrap()));
        assert!(up.no_rebalance && up.metrics.is_some() && up.pools.is_none());
        assert_eq!((up.read_only.len(), up.rules.io_wait), (2, 120));
        let up = start(dir.path(), "--read-only c --reset chap,no-rebalance").unwrap();
        assert!(up.settings.notes()[1].ends_with("--no-rebalance --read-only=a --read-only=b"));
        let up = start(dir.path(), "").unwrap();
        assert_eq!((up.chap, up.no_rebalance, up.read_only.len(), up.rules.io_wait), (None, false, 1, 120));
        start(dir.path(), "--reset all").unwrap();
        assert!(start(dir.path(), "").unwrap().settings.notes().is_empty());
    }

    #[test]
    fn a_link_to_a_missing_file_is_not_taken_for_no_options() {
        let dir = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink("unmounted/settings.json", dir.path().join("settings.json")).unwrap();
        assert!(start(dir.path(), "").unwrap_err().to_string().contains("--reset all"));
    }

    #[test]
    fn a_damaged_file_is_refused_until_it_is_reset() {
        let dir = tempfile::tempdir().unwrap();
        for text in
            ["", "{\"chap\": [\"/etc/ch", r#"{"chapp": ["/etc"]}"#, r#"{"portal": ["nowhere"]}"#, r#"{"chap": []}"#]
        {
            fs::write(dir.path().join("settings.json"), text).unwrap();
            assert!(start(dir.path(), "").unwrap_err().to_string().contains("--reset all"), "{text}");
            start(dir.path(), "--reset all").unwrap();
            start(dir.path(), "").unwrap();
        }
    }

    #[test]
    fn every_option_is_saved_or_known_to_apply_once() {
        let once = [
            "data-dir",
            "disk",
            "pool-size",
            "pools",
            "protocol",
            "replicas",
            "require-initialized",
            "reset",
            "volume",
        ];
        let root = command::<Cli>();
        let mut all: Vec<_> = root.find_subcommand("up").unwrap().get_arguments().filter_map(Arg::get_long).collect();
        all.retain(|name| !once.contains(name));
        all.sort_unstable();
        assert_eq!(all, OPTIONS);
    }
}
