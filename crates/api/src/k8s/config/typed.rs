//! Reads settings as users type them, and rewrites them in the standard spelling.
//!
//! This runs once, when a volume or pool is created. The result is stored on the object and from then
//! on read literally by [`Config::parse`], so an upgrade never changes an existing object's settings.

use std::collections::BTreeMap;

use ballast_input::{Keys, Warnings, fold, json, quoted, resembles, text};
use serde_json::Value;

use super::{
    Config, ConfigError, FAILURE_DOMAIN, FAILURE_DOMAIN_REQUIRED, MAX_IOPS, MAX_MIB_PER_SECOND, POD_FAILOVER,
    POD_FAILOVER_DELAY, POOL_SELECTOR, PoolSettings, SPREAD_CLONES, check, scalar,
};

/// Limits on one annotation. The size applies both before and after YAML aliases are expanded.
const MAX_BYTES: usize = 32 << 10;
const MAX_DEPTH: usize = 16;
const MAX_NODES: usize = 4096;
const MAX_ALIASES: usize = 32;
const MAX_QUOTED_CHARS: usize = 64;

/// The setting that limits the target resources which a PVC may request.
pub const MAX_TARGET_RESOURCES: &str = "MaxTargetResources";
/// The setting that lists the settings which a PVC may change.
pub const ALLOWED_CLAIM_SETTINGS: &str = "AllowedClaimSettings";

/// A setting or StorageClass parameter whose name resembles one of these must not be ignored.
pub const RESTRICTIONS: &[&str] = &[
    "ReadOnly",
    "Initiator",
    "Chap",
    "ChapSecret",
    "IOPS",
    MAX_IOPS,
    MAX_MIB_PER_SECOND,
    MAX_TARGET_RESOURCES,
    ALLOWED_CLAIM_SETTINGS,
];
/// Names that restrict when they are off.
pub const PERMISSIONS: &[&str] = &["Writable", "ReadWrite", "Failover", POD_FAILOVER];
/// Names that request encryption.
pub const ENCRYPTION: &[&str] = &["encrypt", "encrypted", "encryption", "luks"];

const FIELDS: Keys = Keys::new("field", &["name", "value", "data", "enabled"]);

#[derive(Clone, Copy)]
enum Kind {
    Text,
    /// A number, a boolean or another value whose letter case does not matter.
    Keyword,
    Resources,
    Tolerations,
    Labels,
}

const VOLUME: &[(&str, Kind)] = &[
    ("StoragePoolClaim", Kind::Text),
    ("ReplicaCount", Kind::Keyword),
    ("FSType", Kind::Keyword),
    ("Lun", Kind::Keyword),
    ("TargetResourceRequests", Kind::Resources),
    ("TargetResourceLimits", Kind::Resources),
    ("TargetTolerations", Kind::Tolerations),
    ("TargetNodeSelector", Kind::Labels),
    ("TargetReplicas", Kind::Keyword),
    ("ReadOnly", Kind::Keyword),
    ("IOWaitSeconds", Kind::Keyword),
    ("Initiators", Kind::Text),
    ("ChapSecret", Kind::Text),
    (MAX_IOPS, Kind::Keyword),
    (MAX_MIB_PER_SECOND, Kind::Keyword),
    (FAILURE_DOMAIN, Kind::Text),
    (FAILURE_DOMAIN_REQUIRED, Kind::Keyword),
    (POOL_SELECTOR, Kind::Text),
    (SPREAD_CLONES, Kind::Keyword),
    (POD_FAILOVER, Kind::Keyword),
    (POD_FAILOVER_DELAY, Kind::Text),
    (MAX_TARGET_RESOURCES, Kind::Resources),
    (ALLOWED_CLAIM_SETTINGS, Kind::Text),
];

const POOL: &[(&str, Kind)] = &[
    ("PoolResourceRequests", Kind::Resources),
    ("PoolResourceLimits", Kind::Resources),
    ("Tolerations", Kind::Tolerations),
    ("SparseDir", Kind::Text),
    ("PoolPriorityClassName", Kind::Text),
    ("RebuildMiBPerSecond", Kind::Keyword),
    ("DefragMiBPerSecond", Kind::Keyword),
    ("ScrubMiBPerSecond", Kind::Keyword),
];

/// cStor's settings for parts that Ballast does not have.
const WITHOUT_EFFECT: &[&str] = &[
    "AuxResourceRequests",
    "AuxResourceLimits",
    "CstorPoolImage",
    "CstorPoolMgmtImage",
    "CstorPoolExporterImage",
    "HostPathType",
    "Luworkers",
    "PVCServiceAccountName",
    "QueueDepth",
    "ResyncInterval",
    "RunNamespace",
    "ServiceAccountName",
    "TargetDir",
    "VolumeControllerImage",
    "VolumeMonitor",
    "VolumeMonitorImage",
    "VolumeTargetImage",
    "ZvolWorkers",
];

/// Settings in the standard spelling.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Typed {
    /// The settings. Unknown ones are kept as they were written.
    pub config: Config,
    /// What has no effect, and why.
    pub warnings: Vec<String>,
}

/// Reads the annotation of a StorageClass or PersistentVolumeClaim.
pub fn read_volume(annotation: &str) -> Result<Typed, ConfigError> {
    read(annotation, VOLUME)
}

/// Reads and validates the annotation of a StoragePoolClaim.
pub fn read_pool(annotation: &str) -> Result<Typed, ConfigError> {
    let typed = read(annotation, POOL)?;
    PoolSettings::from_config(&typed.config)?;
    typed.config.number("RebuildMiBPerSecond", 1, 100_000)?;
    typed.config.number("DefragMiBPerSecond", 0, 100_000)?;
    typed.config.number("ScrubMiBPerSecond", 1, 100_000)?;
    check::resources(&typed.config, "PoolResourceRequests", "PoolResourceLimits")?;
    check::tolerations(&typed.config, "Tolerations")?;
    Ok(typed)
}

/// Reads a StorageClass's `parameters` as volume settings.
pub fn read_parameters(parameters: &BTreeMap<String, String>) -> Result<Typed, ConfigError> {
    check_size(parameters.iter().map(|(name, value)| name.len() + value.len()).sum())?;
    let mut reader = Reader::new(VOLUME);
    for (name, value) in parameters {
        let name = text::trim(name);
        let name = name.strip_prefix("openebs.io/").unwrap_or(name);
        if !name.eq_ignore_ascii_case("cas-type") {
            reader.add(name, value.as_str().into())?;
        }
    }
    Ok(reader.finish())
}

/// The name in `known` that is closest to `name`.
pub fn nearest<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    ballast_input::nearest(name, known)
}

fn check_size(bytes: usize) -> Result<(), ConfigError> {
    if bytes > MAX_BYTES {
        Err(ConfigError::Form(format!("it exceeds the limit of {MAX_BYTES} bytes")))
    } else {
        Ok(())
    }
}

fn yaml(text: &str) -> Result<Value, ConfigError> {
    check_size(text.len())?;
    let options = serde_saphyr::options! {
        with_snippet: false,
        // Otherwise a Secret named `no` would be a boolean.
        strict_booleans: true,
        budget: serde_saphyr::budget! { max_depth: MAX_DEPTH, max_nodes: MAX_NODES, max_aliases: MAX_ALIASES },
        alias_limits: serde_saphyr::alias_limits! { max_total_replayed_events: MAX_NODES },
    };
    let text = text::document(text);
    let value: Value =
        serde_saphyr::from_str_with_options(&text, options).map_err(|error| ConfigError::Form(error.to_string()))?;
    check_size(value.to_string().len()).map(|()| value)
}

fn read(annotation: &str, known: &'static [(&'static str, Kind)]) -> Result<Typed, ConfigError> {
    let form = |problem: &str| ConfigError::Form(problem.to_owned());
    let entries = match yaml(annotation)? {
        Value::Null => Vec::new(),
        Value::Array(entries) => entries,
        _ => return Err(form("each setting must start with `- name:`")),
    };
    let mut reader = Reader::new(known);
    for mut entry in entries {
        FIELDS.normalize(&mut entry, &mut reader.warnings).map_err(|error| form(&error.to_string()))?;
        let Value::Object(mut fields) = entry else { return Err(form("each setting needs `name:` and `value:`")) };
        let name = fields.remove("name").as_ref().and_then(scalar).ok_or_else(|| form("a setting has no `name:`"))?;
        let is_null = fields.get("value").is_some_and(Value::is_null);
        let [value, data, enabled] =
            ["value", "data", "enabled"].map(|key| fields.remove(key).filter(|value| !value.is_null()));
        if value.is_some() && data.is_some() {
            reader.warnings.push(format!("`data` of setting {} is ignored, because it has `value`", quoted(&name)));
        }
        match (value.or(data), enabled) {
            (Some(value), None) | (None, Some(value)) => reader.add(&name, value)?,
            (Some(value), Some(enabled)) => match json::flag(&enabled) {
                Some(true) => reader.add(&name, value)?,
                Some(false) => reader.skip(&name, "has `enabled: false`")?,
                None => return Err(form(&format!("`enabled` of setting {} must be true or false", quoted(&name)))),
            },
            (None, None) if is_null => {
                reader.warnings.push(format!("setting {} has no value and is ignored", quoted(&name)))
            }
            (None, None) => reader.skip(&name, "has no value")?,
        }
    }
    check_size(reader.config.to_annotation().len()).map(|()| reader.finish())
}

struct Reader {
    known: &'static [(&'static str, Kind)],
    config: Config,
    warnings: Warnings,
}

impl Reader {
    fn new(known: &'static [(&'static str, Kind)]) -> Self {
        Self { known, config: Config::default(), warnings: Warnings::default() }
    }

    fn finish(self) -> Typed {
        Typed { config: self.config, warnings: self.warnings.into_vec() }
    }

    /// A safety setting is never dropped, because its author may count on it.
    fn skip(&mut self, written: &str, reason: &str) -> Result<(), ConfigError> {
        if RESTRICTIONS.iter().any(|word| resembles(written, word)) {
            let problem = format!("setting {} {reason}; give it a value, or remove it", quoted(written));
            return Err(ConfigError::Form(problem));
        }
        self.warnings.push(format!("setting {} {reason} and is ignored", quoted(written)));
        Ok(())
    }

    fn add(&mut self, written: &str, value: Value) -> Result<(), ConfigError> {
        let names: Vec<&'static str> = self.known.iter().map(|(name, _)| *name).collect();
        let keys = Keys::new("setting", &names).safety(RESTRICTIONS).permissions(PERMISSIONS);
        let found = match Keys::new("setting", WITHOUT_EFFECT).find(written) {
            Some(name) => {
                self.warnings.push(format!("cStor's setting {name} has no effect in Ballast"));
                None
            }
            None => keys.resolve(written, &value, &mut self.warnings).map_err(|error| ConfigError::Value {
                name: quoted(written),
                value: value.to_string().chars().take(MAX_QUOTED_CHARS).collect(),
                problem: error.to_string(),
            })?,
        };
        let Some((name, kind)) = self.known.iter().find(|(name, _)| Some(*name) == found) else {
            self.config.entries.insert(written.to_owned(), value);
            return Ok(());
        };
        let standard = standard(*kind, &value).map_err(|problem| ConfigError::Value {
            name: (*name).to_owned(),
            value: value.to_string().chars().take(MAX_QUOTED_CHARS).collect(),
            problem,
        })?;
        if self.config.entries.insert((*name).to_owned(), standard.clone()).is_some_and(|old| old != standard) {
            self.warnings.push(format!("setting {name} is given more than once; the last value is used"));
        }
        Ok(())
    }
}

fn standard(kind: Kind, value: &Value) -> Result<Value, String> {
    let text = scalar(value);
    if text.as_ref().is_some_and(|text| text.is_empty() || text.eq_ignore_ascii_case("none")) {
        return Ok("none".into());
    }
    let one = || String::from("write a single value");
    let nested = || match value {
        Value::String(text) => yaml(text).map_err(|error| match error {
            ConfigError::Form(problem) => problem,
            other => other.to_string(),
        }),
        other => Ok(other.clone()),
    };
    let (written, standard) = match (kind, value) {
        (Kind::Keyword, _) => {
            let word = text.ok_or_else(one)?;
            return Ok(text::flag(&word).map_or_else(|| word.to_lowercase(), |flag| flag.to_string()).into());
        }
        (Kind::Text, Value::Array(items)) => {
            return Ok(items.iter().map(scalar).collect::<Option<Vec<_>>>().ok_or_else(one)?.join(",").into());
        }
        (Kind::Text, _) => return Ok(text.ok_or_else(one)?.replace(['\r', '\t'], " ").into()),
        (Kind::Labels, _) => (nested()?, nested()?),
        (Kind::Resources, _) => (nested()?, resources(nested()?)),
        (Kind::Tolerations, _) => (nested()?, tolerations(nested()?)?),
    };
    Ok(if written == standard { value.clone() } else { standard })
}

fn resources(value: Value) -> Value {
    let Value::Object(map) = value else { return value };
    let name = |key: String| {
        let standard = ["cpu", "memory", "ephemeral-storage"].into_iter().find(|name| fold(name) == fold(&key));
        standard.map_or(key, str::to_owned)
    };
    let quantity = |value: Value| match &value {
        // `m` and `M` differ, but the binary suffixes are unambiguous in any case.
        Value::String(text) => {
            let text: String = text.split_whitespace().collect();
            let digits = text.trim_end_matches(char::is_alphabetic);
            let unit = &text[digits.len()..];
            let binary = ["Ki", "Mi", "Gi", "Ti"].into_iter().find(|known| known.eq_ignore_ascii_case(unit));
            format!("{digits}{}", binary.unwrap_or(unit)).into()
        }
        _ => value,
    };
    map.into_iter().map(|(key, value)| (name(key), quantity(value))).collect()
}

fn tolerations(mut value: Value) -> Result<Value, String> {
    let all: Vec<&mut Value> = match &mut value {
        Value::Object(map) => map.values_mut().collect(),
        Value::Array(list) => list.iter_mut().collect(),
        _ => Vec::new(),
    };
    for toleration in all.into_iter().filter_map(Value::as_object_mut) {
        *toleration = toleration.iter().map(|(key, value)| toleration_field(key, value)).collect::<Result<_, _>>()?;
    }
    Ok(value)
}

fn toleration_field(key: &str, value: &Value) -> Result<(String, Value), String> {
    const FIELDS: [&str; 5] = ["key", "operator", "value", "effect", "tolerationSeconds"];
    const WORDS: [&str; 5] = ["Equal", "Exists", "NoSchedule", "PreferNoSchedule", "NoExecute"];
    let Some(field) = FIELDS.into_iter().find(|field| fold(field) == fold(key)) else {
        let nearest = nearest(key, FIELDS).unwrap_or_default();
        return Err(format!("a toleration has no field {}; the nearest known name is {nearest}", quoted(key)));
    };
    let standard = scalar(value).map(|text| match field {
        "tolerationSeconds" => text.parse::<i64>().map_or_else(|_| value.clone(), Value::from),
        "operator" | "effect" => WORDS.into_iter().find(|word| fold(word) == fold(&text)).unwrap_or(&text).into(),
        _ => text.into(),
    });
    Ok((field.to_owned(), standard.unwrap_or_else(|| value.clone())))
}

#[cfg(test)]
mod tests;
