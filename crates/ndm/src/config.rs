//! The configuration file `node-disk-manager.config`, in cStor's format: probes and filters, each enabled or disabled.
//!
//! An unlisted filter keeps its default. A file with an unrecognised setting that might exclude a disk is rejected, so
//! that the disk is not offered by mistake.

mod parse;

use std::path::{Path, PathBuf};

use ballast_input::{WarningLog, Warnings, text};

use self::parse::split as words;

const MAX_BYTES: usize = 1 << 20;
const OS_DISKS: &str = "/,/etc/hosts,/boot";
const VENDORS: &str = "CLOUDBYT,OpenEBS";
const PATHS: &str = "loop,/dev/fd0,/dev/sr0,/dev/ram,/dev/dm-,/dev/md,/dev/rbd,/dev/zd,/dev/nbd,/dev/drbd";

/// The device filters and probe settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Excludes the disks behind these mount points, with their partitions and stacked devices.
    pub os_disks: Filter,
    /// Matches the whole vendor name, ignoring case.
    pub vendors: Filter,
    /// Matches a substring of the device path, ignoring case.
    pub paths: Filter,
    /// Whether the SMART probe is allowed. It also needs `--smart`.
    pub smart: bool,
}

/// A device filter with include and exclude lists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Filter {
    /// A disabled filter passes every device.
    pub enabled: bool,
    /// If not empty, only matching devices pass.
    pub include: Vec<String>,
    /// Matching devices do not pass, even if they are included.
    pub exclude: Vec<String>,
}

impl Filter {
    fn excluding(list: &str) -> Self {
        Self { enabled: true, include: Vec::new(), exclude: words(list) }
    }

    /// Whether a device passes. `matches` compares the device with one list entry.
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

/// An error loading the configuration file.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("{path}: {source}. Mount the ConfigMap with node-disk-manager.config there, or omit --config")]
    Read {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
    /// The file is invalid.
    #[error(
        "{path}: {why}. Expected the lists 'probeconfigs' and 'filterconfigs', with the fields key, state, include and exclude"
    )]
    Parse {
        /// The file.
        path: PathBuf,
        /// The problem and its location.
        why: String,
    },
}

impl Config {
    /// Reads a file and warns about ignored settings. Without a file, returns the defaults.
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

    /// Parses the contents of a configuration file.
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
    fn cstor_config_is_parsed() {
        let config = Config::parse(CSTOR).unwrap();
        assert_eq!(config.os_disks, Config::default().os_disks);
        assert_eq!(config.vendors, Config::default().vendors);
        assert_eq!(config.paths.exclude, ["loop", "/dev/fd0", "/dev/dm-"]);
        assert!(config.paths.include.is_empty() && !config.smart);
    }

    #[test]
    fn omitted_settings_keep_their_defaults() {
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
    fn ignored_settings_produce_warnings() {
        let mut warnings = Warnings::default();
        parse::parse(CSTOR, &mut warnings).unwrap();
        let [section, filter] = warnings.into_vec().try_into().unwrap();
        assert!(section.contains("metaconfigs") && filter.contains("tomorrow-filter"), "{section}; {filter}");
    }

    #[test]
    fn malformed_config_is_rejected() {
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
    fn filter_passes_included_devices_unless_excluded() {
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
