//! The settings file `node-disk-manager.config`, in cStor's form: probes and filters, each with a state.
//!
//! A filter that is not listed keeps its default. A file that may be meant to exclude a disk in a way that is not understood
//! is refused, so that no such disk is offered.

mod parse;

use std::path::{Path, PathBuf};

use ballast_input::{WarningLog, Warnings, text};

use self::parse::split as words;

const MAX_BYTES: usize = 1 << 20;
const OS_DISKS: &str = "/,/etc/hosts,/boot";
const VENDORS: &str = "CLOUDBYT,OpenEBS";
const PATHS: &str = "loop,/dev/fd0,/dev/sr0,/dev/ram,/dev/dm-,/dev/md,/dev/rbd,/dev/zd,/dev/nbd,/dev/drbd";

/// The settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Disks that hold these mount points are left out, with all that is on them.
    pub os_disks: Filter,
    /// By vendor, whole words, upper or lower case.
    pub vendors: Filter,
    /// By path, also parts of it, upper or lower case.
    pub paths: Filter,
    /// Whether SMART may be asked (when that is switched on at all).
    pub smart: bool,
}

/// One filter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Filter {
    /// Whether it does anything.
    pub enabled: bool,
    /// When not empty, only these pass.
    pub include: Vec<String>,
    /// These do not pass.
    pub exclude: Vec<String>,
}

impl Filter {
    fn excluding(list: &str) -> Self {
        Self { enabled: true, include: Vec::new(), exclude: words(list) }
    }

    /// Whether something passes, given how it is compared with an entry.
    pub fn passes(&self, matches: impl Fn(&str) -> bool) -> bool {
        let any = |list: &[String]| list.iter().any(|entry| matches(entry));
        !self.enabled || ((self.include.is_empty() || any(&self.include)) && !any(&self.exclude))
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            os_disks: Filter::excluding(OS_DISKS),
            vendors: Filter::excluding(VENDORS),
            paths: Filter::excluding(PATHS),
            smart: true,
        }
    }
}

/// A settings file that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// It cannot be read.
    #[error("{path}: {source}. Mount the ConfigMap with node-disk-manager.config there, or omit --config")]
    Read {
        /// The file.
        path: PathBuf,
        /// What the system said.
        source: std::io::Error,
    },
    /// It is not what it should be.
    #[error(
        "{path}: {why}. Expected the lists 'probeconfigs' and 'filterconfigs', with the fields key, state, include and exclude"
    )]
    Parse {
        /// The file.
        path: PathBuf,
        /// What is wrong, and where.
        why: String,
    },
}

impl Config {
    /// Reads a file, and logs what has no effect. Without a file, returns the defaults.
    pub fn load(path: Option<&Path>) -> Result<Self, ConfigError> {
        let Some(path) = path else { return Ok(Self::default()) };
        let text = text::read(path, MAX_BYTES).map_err(|source| ConfigError::Read { path: path.to_owned(), source })?;
        let mut warnings = Warnings::default();
        let parsed = parse::parse(&text, &mut warnings).and_then(|config| {
            // It may have been truncated, or be an empty key of the ConfigMap.
            config.ok_or_else(|| String::from("the file is empty; write `filterconfigs: []` for the default filters"))
        });
        let config = parsed.map_err(|why| ConfigError::Parse { path: path.to_owned(), why })?;
        WarningLog::new().report(path, warnings);
        Ok(config)
    }

    /// Reads the text of a file; the error says what is wrong with it.
    pub fn parse(text: &str) -> Result<Self, String> {
        parse::parse(text, &mut Warnings::default()).map(Option::unwrap_or_default)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CSTOR: &str = r#"
probeconfigs:
  - key: udev-probe
    name: udev probe
    state: true
  - key: seachest-probe
    name: seachest probe
    state: "false"
  - key: smart-probe
    name: smart probe
    state: "false"
filterconfigs:
  - key: os-disk-exclude-filter
    name: os disk exclude filter
    state: true
    exclude: "/,/etc/hosts,/boot"
  - key: vendor-filter
    name: vendor filter
    state: "true"
    include: ""
    exclude: "CLOUDBYT,OpenEBS"
  - key: path-filter
    name: path filter
    state: true
    include:
    exclude: loop, /dev/fd0,/dev/dm-
  - key: tomorrow-filter
    state: true
metaconfigs:
  - key: node-labels
    pattern: ""
"#;

    #[test]
    fn a_config_map_of_cstor() {
        let config = Config::parse(CSTOR).unwrap();
        assert_eq!(config.os_disks, Config::default().os_disks);
        assert_eq!(config.vendors, Config::default().vendors);
        assert_eq!(config.paths.exclude, ["loop", "/dev/fd0", "/dev/dm-"]);
        assert!(config.paths.include.is_empty() && !config.smart);
    }

    #[test]
    fn what_is_not_said_keeps_its_default() {
        for text in ["", "\n# nothing\n", "probeconfigs:\n", "filterconfigs: []\n"] {
            assert_eq!(Config::parse(text), Ok(Config::default()), "{text:?}");
        }
        let config = Config::parse("filterconfigs:\n- key: vendor-filter\n  state: false\n").unwrap();
        assert!(!config.vendors.enabled);
        assert_eq!(config.paths, Config::default().paths);
    }

    #[test]
    fn spelling_does_not_change_the_filters() {
        let clean = "filterconfigs:\n  - key: path-filter\n    state: true\n    exclude: \"loop,sdc\"\n";
        assert_eq!(Config::parse(clean).unwrap().paths.exclude, ["loop", "sdc"]);
        for (from, to) in [
            ("path-filter", "Path-Filter"),
            ("path-filter", "' path_filter'"),
            ("filterconfigs", "\u{feff}filterConfigs"),
            ("exclude", "EXCLUDE"),
            ("loop,sdc", "loop sdc"),
            ("loop,sdc", " loop ; sdc,"),
            ("true", "'Yes'"),
        ] {
            assert_eq!(Config::parse(&clean.replace(from, to)), Config::parse(clean), "{to}");
        }
    }

    #[test]
    fn an_exclusion_that_is_not_understood_is_refused() {
        for (text, part) in [
            ("filterconfigs: [{key: path-filter, excludes: sdc}]", "\"excludes\" looks like a safety setting"),
            ("filterconfigs: [{key: path-filter, exlcude: sdc}]", "nearest known name is exclude"),
            ("filterconfigs: [{key: paht-filter, exclude: sdc}]", "nearest known name is path-filter"),
            ("filterconfigs: [{key: path-filter, exclude: sdc}, {key: path-filter, exclude: sdd}]", "twice"),
            ("filterconfigs: [{key: path-filter, exclude: '/dev/sd*'}]", "not patterns"),
            ("filters: [{key: path-filter, exclude: sdc}]", "nearest known name is filterconfigs"),
            ("probeconfigs: [{key: path-filter, exclude: sdc}]", "path-filter"),
            ("{kind: ConfigMap, data: {}}", "whole ConfigMap"),
        ] {
            let error = Config::parse(text).unwrap_err();
            assert!(error.contains(part), "{text:?}: {error}");
        }
        let empty = tempfile::NamedTempFile::new().unwrap();
        assert!(Config::load(Some(empty.path())).unwrap_err().to_string().contains("empty"));
    }

    #[test]
    fn what_has_no_effect_gets_a_warning() {
        let mut warnings = Warnings::default();
        parse::parse(CSTOR, &mut warnings).unwrap();
        let [section, filter] = warnings.into_vec().try_into().unwrap();
        assert!(section.contains("metaconfigs") && filter.contains("tomorrow-filter"), "{section}; {filter}");
    }

    #[test]
    fn malformed() {
        for (text, part) in [
            ("filterconfigs: 3", "sequence"),
            ("filterconfigs:\n- state: true\n", "key"),
            ("filterconfigs:\n- key: path-filter\n  state: maybe\n", "maybe"),
            ("filterconfigs: [", ""),
            ("- a", ""),
        ] {
            let error = Config::parse(text).unwrap_err();
            assert!(error.contains(part), "{text:?}: {error}");
        }
        let error = Config::load(Some(Path::new("/nonexistent/config"))).unwrap_err();
        assert!(error.to_string().contains("ConfigMap"));
    }

    #[test]
    fn include_wins_then_exclude() {
        let filter =
            |include: &str, exclude: &str| Filter { enabled: true, include: words(include), exclude: words(exclude) };
        let contains = |text: &'static str| move |entry: &str| text.contains(entry);
        assert!(filter("", "").passes(contains("/dev/sda")));
        assert!(!filter("", "sda,sdb").passes(contains("/dev/sda")));
        assert!(filter("sd", "").passes(contains("/dev/sda")));
        assert!(!filter("nvme", "").passes(contains("/dev/sda")));
        assert!(!filter("sd", "sda").passes(contains("/dev/sda")));
        assert!(Filter { enabled: false, ..filter("nvme", "sda") }.passes(contains("/dev/sda")));
    }
}
