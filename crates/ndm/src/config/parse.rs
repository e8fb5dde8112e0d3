//! Parses the configuration file.

use std::collections::HashSet;

use ballast_input::{KeyError, Keys, Warnings, json, quoted, text};
use serde::Deserialize;
use serde_json::Value;

use super::{Config, Filter};

const OS_DISKS: &str = "os-disk-exclude-filter";
const VENDORS: &str = "vendor-filter";
const PATHS: &str = "path-filter";
const SMART: &str = "smart-probe";

/// An unknown key with one of these words may be meant to exclude a disk.
const EXCLUDING: &[&str] =
    &["filter", "filterconfigs", "exclude", "exclusion", "include", "ignore", "skip", "deny", "blacklist", "whitelist"];
const SECTIONS: Keys = Keys::new("section", &["probeconfigs", "filterconfigs", "metaconfigs"]).safety(EXCLUDING);
const FIELDS: Keys = Keys::new("field", &["key", "name", "state", "include", "exclude"]).safety(EXCLUDING);
const FILTERS: Keys = Keys::new("filter", &[OS_DISKS, VENDORS, PATHS]);
const PROBES: Keys = Keys::new("probe", &["udev-probe", "seachest-probe", SMART]).safety(&["filter"]);

#[derive(Deserialize)]
struct Sections {
    probeconfigs: Option<Vec<Entry>>,
    filterconfigs: Option<Vec<Entry>>,
}

#[derive(Deserialize)]
struct Entry {
    key: String,
    state: Option<Value>,
    include: Option<Words>,
    exclude: Option<Words>,
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "include and exclude must be text, or a list of text")]
enum Words {
    One(String),
    Many(Vec<String>),
}

impl Words {
    fn list(words: Option<Self>) -> Vec<String> {
        match words {
            None => Vec::new(),
            Some(Self::One(text)) => split(&text),
            Some(Self::Many(list)) => list.iter().flat_map(|text| split(text)).collect(),
        }
    }
}

pub(super) fn split(list: &str) -> Vec<String> {
    list.split([',', ';', '\n']).map(text::trim).filter(|word| !word.is_empty()).map(str::to_owned).collect()
}

fn split_on_whitespace(list: &[String]) -> impl Iterator<Item = String> {
    list.iter().flat_map(|entry| entry.split_whitespace()).map(str::to_owned)
}

/// `None` if the text has no settings at all.
pub(super) fn parse(text: &str, warnings: &mut Warnings) -> Result<Option<Config>, String> {
    let mut value: Value = serde_saphyr::from_str(&text::document(text)).map_err(|error| error.to_string())?;
    if value.is_null() || value.as_str() == Some("") {
        return Ok(None);
    }
    if value.get("kind").is_some() && value.get("data").is_some() {
        return Err(String::from("this is a whole ConfigMap, not its key node-disk-manager.config"));
    }
    if !value.is_object() {
        return Err(String::from("the file is not a map"));
    }
    normalize(&mut value, warnings).map_err(|error| error.to_string())?;
    if value.get("metaconfigs").is_some() {
        warnings.push(String::from("cStor's section metaconfigs has no effect in Ballast"));
    }
    let sections: Sections = json::typed(value).map_err(|error| error.to_string())?;
    let mut config = Config::default();
    for entry in sections.probeconfigs.into_iter().flatten() {
        let enabled = entry.is_enabled()?;
        if PROBES.resolve(&entry.key, &enabled.into(), warnings).map_err(|error| error.to_string())? == Some(SMART) {
            config.smart = enabled;
        }
    }
    let mut seen = HashSet::new();
    for entry in sections.filterconfigs.into_iter().flatten() {
        let Some((name, filter)) = entry.into_filter(warnings)? else { continue };
        if !seen.insert(name) {
            return Err(format!("{name} is listed twice; merge its entries"));
        }
        // As in cStor, a configured filter replaces its default lists.
        match name {
            OS_DISKS => config.os_disks = filter,
            VENDORS => config.vendors = filter,
            _ => config.paths = filter,
        }
    }
    Ok(Some(config))
}

fn normalize(file: &mut Value, warnings: &mut Warnings) -> Result<(), KeyError> {
    SECTIONS.normalize(file, warnings)?;
    for section in ["probeconfigs", "filterconfigs"] {
        json::items(file, section).try_for_each(|entry| FIELDS.normalize(entry, warnings))?;
    }
    Ok(())
}

impl Entry {
    fn is_enabled(&self) -> Result<bool, String> {
        let Some(state) = &self.state else { return Ok(true) };
        json::flag(state).ok_or_else(|| format!("state of '{}' is {state}; expected true or false", self.key))
    }

    /// `None` for an unknown filter that would exclude nothing.
    fn into_filter(self, warnings: &mut Warnings) -> Result<Option<(&'static str, Filter)>, String> {
        let enabled = self.is_enabled()?;
        let (mut include, mut exclude) = (Words::list(self.include), Words::list(self.exclude));
        let has_effect = enabled && !(include.is_empty() && exclude.is_empty());
        let Some(name) = FILTERS.find(&self.key) else {
            let nearest = FILTERS.nearest(&self.key);
            warnings.unknown("filter", &self.key, nearest);
            return if has_effect {
                Err(KeyError::unsafe_key("filter", &self.key, nearest).to_string())
            } else {
                Ok(None)
            };
        };
        if name == PATHS {
            (include, exclude) = (split_on_whitespace(&include).collect(), split_on_whitespace(&exclude).collect());
            if let Some(pattern) =
                include.iter().chain(&exclude).find(|entry| enabled && entry.contains(['*', '?', '[']))
            {
                return Err(format!("{PATHS} matches parts of paths, not patterns such as {}", quoted(pattern)));
            }
        }
        // A vendor or a mount point can contain a space, so both readings are excluded.
        let ambiguous: Vec<String> =
            exclude.iter().filter(|entry| entry.contains(char::is_whitespace)).cloned().collect();
        for entry in &ambiguous {
            warnings
                .push(format!("{name} excludes {} and each word in it; separate entries with commas", quoted(entry)));
        }
        exclude.extend(split_on_whitespace(&ambiguous));
        if name == OS_DISKS {
            if !include.is_empty() {
                warnings.push(format!("include has no effect on {OS_DISKS}"));
            }
            for point in exclude.iter_mut().filter(|point| point.len() > 1 && point.ends_with('/')) {
                point.pop();
            }
        }
        if enabled && !has_effect && name != VENDORS {
            warnings.push(format!("{name} has no entries, so its default exclusions do not apply"));
        }
        Ok(Some((name, Filter { enabled, include, exclude })))
    }
}
