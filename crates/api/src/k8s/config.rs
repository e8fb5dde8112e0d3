//! The annotation `cas.openebs.io/config`. On a StoragePoolClaim it holds pool settings. On a
//! StorageClass or a PersistentVolumeClaim it holds volume settings, and the claim's take
//! precedence.
//!
//! ```yaml
//! - name: ReplicaCount
//!   value: "3"
//! - name: TargetResourceLimits
//!   value: |-
//!       memory: 1Gi
//! ```
//! [`Config::parse`] reads stored settings literally. User input goes through [`typed`] first.

pub mod bounds;
pub mod check;
mod locality;
mod names;
mod placement;
mod rewind;
pub mod typed;
mod undelete;

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{ResourceRequirements, Toleration};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::{Frontend, IoLimits, UnknownFrontend};

/// The setting that limits a volume's commands per second.
pub const MAX_IOPS: &str = "MaxIOPS";
/// The setting that limits a volume's bandwidth.
pub const MAX_MIB_PER_SECOND: &str = "MaxMiBPerSecond";
/// The setting that names the node label which defines failure domains.
pub const FAILURE_DOMAIN: &str = "FailureDomain";
/// The setting that demands a failure domain for each replica.
pub const FAILURE_DOMAIN_REQUIRED: &str = "FailureDomainRequired";
/// The setting that lists the labels which a volume's pools must have.
pub const POOL_SELECTOR: &str = "PoolSelector";
/// The setting that moves a clone away from the other clones of its origin.
pub const SPREAD_CLONES: &str = "SpreadClones";
/// The setting that makes a CSI volume's data follow its pod.
pub const DATA_LOCALITY: &str = "DataLocality";
/// How long an attachment must last before the data follows it.
pub const DATA_LOCALITY_DELAY: &str = "DataLocalityDelay";
/// The setting that, when false, exempts a volume's pods from failover.
pub const POD_FAILOVER: &str = "PodFailover";
/// How long a node must be silent before the volume's pods are failed over.
pub const POD_FAILOVER_DELAY: &str = "PodFailoverDelay";
/// The setting for the days between two trims of a CSI volume's file system.
pub const TRIM_INTERVAL_DAYS: &str = "TrimIntervalDays";
pub(crate) const MAX_TRIM_INTERVAL_DAYS: u32 = 365;
/// The setting for the length of a volume's rewind window.
pub const REWIND_WINDOW: &str = "RewindWindow";
/// The setting for the most space that a volume's history takes in each pool.
pub const REWIND_BUDGET: &str = "RewindBudget";
/// For how long a CSI volume outlives its PVC.
pub const KEEP_DELETED: &str = "KeepDeleted";
/// The setting for the protocol over which nodes attach a CSI volume.
pub const PROTOCOL: &str = "Protocol";

/// A setting that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// The annotation is not a YAML list of settings.
    #[error("the annotation cas.openebs.io/config is not a YAML list of names and values: {0}")]
    Form(String),
    /// A setting has an invalid value.
    #[error("the setting {name} in cas.openebs.io/config has the value '{value}': {problem}")]
    Value {
        /// The setting's name.
        name: String,
        /// The invalid value.
        value: String,
        /// How to correct the value.
        problem: String,
    },
    /// A required setting is missing.
    #[error("the setting {name} is missing in cas.openebs.io/config: {hint}")]
    Missing {
        /// The setting's name.
        name: &'static str,
        /// How to add the setting.
        hint: &'static str,
    },
}

#[derive(Deserialize)]
struct Entry {
    name: String,
    #[serde(default)]
    value: Option<Value>,
    #[serde(default)]
    enabled: Option<Value>,
    #[serde(default)]
    data: Option<Value>,
}

/// Settings by name.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Config {
    entries: BTreeMap<String, Value>,
}

/// The text of a scalar, whether or not it was quoted.
fn scalar(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.trim().to_owned()),
        Value::Number(number) => Some(number.to_string()),
        Value::Bool(flag) => Some(flag.to_string()),
        _ => None,
    }
}

impl Config {
    /// Parses the text of the annotation. An empty annotation has no settings.
    pub fn parse(text: &str) -> Result<Self, ConfigError> {
        if text.trim().is_empty() {
            return Ok(Self::default());
        }
        let form = |error: serde_saphyr::Error| ConfigError::Form(error.to_string());
        let list: Vec<Entry> = serde_saphyr::from_str(text).map_err(form)?;
        let entries = list.into_iter().filter_map(|entry| {
            let value = entry.value.or(entry.data).or(entry.enabled)?;
            Some((entry.name, value))
        });
        Ok(Self { entries: entries.collect() })
    }

    /// Merges two sets of settings. Those of `self` override those of `below`.
    #[must_use]
    pub fn over(mut self, below: Self) -> Self {
        for (name, value) in below.entries {
            self.entries.entry(name).or_insert(value);
        }
        self
    }

    /// The settings as an annotation.
    pub fn to_annotation(&self) -> String {
        let list: Vec<Value> =
            self.entries.iter().map(|(name, value)| serde_json::json!({ "name": name, "value": value })).collect();
        // JSON is YAML.
        Value::Array(list).to_string()
    }

    /// The names of the settings, sorted.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.entries.keys().map(String::as_str)
    }

    /// The value of a scalar setting. An empty value and "none" count as absent.
    pub fn text(&self, name: &str) -> Option<String> {
        self.entries.get(name).and_then(scalar).filter(|text| !text.is_empty() && text != "none")
    }

    fn flag(&self, name: &str) -> Result<bool, ConfigError> {
        match self.text(name).as_deref() {
            None | Some("false") => Ok(false),
            Some("true") => Ok(true),
            Some(_) => Err(self.invalid_value(name, "write true or false")),
        }
    }

    /// Splits a setting at commas, spaces and newlines.
    fn words(&self, name: &str) -> Vec<String> {
        let text = self.text(name).unwrap_or_default();
        text.split([',', ' ', '\n']).filter(|word| !word.is_empty()).map(str::to_owned).collect()
    }

    fn invalid_value(&self, name: &str, problem: &str) -> ConfigError {
        let value = self.entries.get(name).map(ToString::to_string).unwrap_or_default();
        ConfigError::Value { name: name.to_owned(), value, problem: problem.to_owned() }
    }

    /// The value of a numeric setting, which must be in `min..=max`.
    pub fn number(&self, name: &str, min: u32, max: u32) -> Result<Option<u32>, ConfigError> {
        let Some(text) = self.text(name) else { return Ok(None) };
        match text.parse::<u32>() {
            Ok(number) if (min..=max).contains(&number) => Ok(Some(number)),
            _ => Err(self.invalid_value(name, &format!("write a number from {min} to {max}"))),
        }
    }

    /// A volume's I/O limits.
    pub fn io_limits(&self) -> Result<IoLimits, ConfigError> {
        Ok(IoLimits::new(self.limit(MAX_IOPS)?, self.limit(MAX_MIB_PER_SECOND)?))
    }

    /// The days between scheduled trims, if the volume has a schedule.
    pub fn trim_interval_days(&self) -> Result<Option<u32>, ConfigError> {
        self.number(TRIM_INTERVAL_DAYS, 1, MAX_TRIM_INTERVAL_DAYS)
    }

    /// The protocol that the volume should have. It takes effect while the volume is detached.
    pub fn protocol(&self) -> Result<Frontend, ConfigError> {
        let Some(text) = self.single(PROTOCOL)? else { return Ok(Frontend::default()) };
        text.parse().map_err(|error: UnknownFrontend| self.invalid_value(PROTOCOL, &error.to_string()))
    }

    fn limit(&self, name: &str) -> Result<Option<u32>, ConfigError> {
        // `text` reads a list or a map as absent, which would lift the limit.
        if self.entries.get(name).is_some_and(|value| value.is_array() || value.is_object()) {
            return Err(self.invalid_value(name, "write a single number"));
        }
        self.number(name, 1, IoLimits::MAX)
    }

    /// Decodes a structured setting, given either as a string of YAML or as inline YAML.
    fn nested<T: DeserializeOwned>(&self, name: &str, expected: &str) -> Result<Option<T>, ConfigError> {
        let parsed = match self.entries.get(name) {
            None | Some(Value::Null) => return Ok(None),
            Some(Value::String(text)) if text.trim().is_empty() || text.trim() == "none" => return Ok(None),
            Some(Value::String(text)) => serde_saphyr::from_str(text).map_err(|error| error.to_string()),
            Some(other) => serde_json::from_value(other.clone()).map_err(|error| error.to_string()),
        };
        parsed.map(Some).map_err(|error| self.invalid_value(name, &format!("write {expected} ({error})")))
    }

    fn quantities(&self, name: &str) -> Result<Option<BTreeMap<String, Quantity>>, ConfigError> {
        let map: Option<BTreeMap<String, Value>> = self.nested(name, "resources, for example `memory: 1Gi`")?;
        let Some(map) = map else { return Ok(None) };
        let quantity = |(resource, value): (String, Value)| match scalar(&value) {
            Some(text) => Ok((resource, Quantity(text))),
            None => Err(self.invalid_value(name, "write one quantity for each resource")),
        };
        map.into_iter().map(quantity).collect::<Result<_, _>>().map(Some)
    }

    /// Combines the settings named `requests` and `limits`. `None` if neither is set.
    pub fn resources(&self, requests: &str, limits: &str) -> Result<Option<ResourceRequirements>, ConfigError> {
        let (requests, limits) = (self.quantities(requests)?, self.quantities(limits)?);
        let any = requests.is_some() || limits.is_some();
        Ok(any.then(|| ResourceRequirements { requests, limits, ..ResourceRequirements::default() }))
    }

    /// Reads tolerations from a list, or from a map whose keys are ignored.
    pub fn tolerations(&self, name: &str) -> Result<Vec<Toleration>, ConfigError> {
        #[derive(Deserialize)]
        #[serde(untagged)]
        enum Form {
            Map(BTreeMap<String, Toleration>),
            List(Vec<Toleration>),
        }
        let form: Option<Form> = self.nested(name, "tolerations, for example `t1: {key: a, operator: Exists}`")?;
        Ok(match form {
            None => Vec::new(),
            Some(Form::Map(map)) => map.into_values().collect(),
            Some(Form::List(list)) => list,
        })
    }

    /// Labels that a node must have.
    pub fn node_selector(&self, name: &str) -> Result<BTreeMap<String, String>, ConfigError> {
        let map: Option<BTreeMap<String, Value>> = self.nested(name, "labels, for example `disk: ssd`")?;
        let label = |(key, value): (String, Value)| match scalar(&value) {
            Some(text) => Ok((key, text)),
            None => Err(self.invalid_value(name, "write one value for each label")),
        };
        map.unwrap_or_default().into_iter().map(label).collect()
    }
}

impl FromIterator<(String, Value)> for Config {
    fn from_iter<I: IntoIterator<Item = (String, Value)>>(entries: I) -> Self {
        Self { entries: entries.into_iter().collect() }
    }
}

/// Settings of a pool.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PoolSettings {
    /// Requests and limits of the pool container.
    pub resources: Option<ResourceRequirements>,
    /// Tolerations of the pool pod.
    pub tolerations: Vec<Toleration>,
    /// The directory of sparse files. `None` uses the chart's setting.
    pub sparse_dir: Option<String>,
}

impl PoolSettings {
    /// Reads the settings of a StoragePoolClaim's annotation.
    pub fn from_config(config: &Config) -> Result<Self, ConfigError> {
        Ok(Self {
            resources: config.resources("PoolResourceRequests", "PoolResourceLimits")?,
            tolerations: config.tolerations("Tolerations")?,
            sparse_dir: config.text("SparseDir"),
        })
    }
}

/// Settings of a volume.
#[derive(Clone, Debug, PartialEq)]
pub struct VolumeSettings {
    /// The claim whose pools hold the volume.
    pub storage_pool_claim: String,
    /// The number of replicas, 1 to 5.
    pub replica_count: u32,
    /// "ext4" or "xfs".
    pub fs_type: String,
    /// The logical unit number. Only 0 is served.
    pub lun: u32,
    /// Requests and limits of the target container.
    pub resources: Option<ResourceRequirements>,
    /// Tolerations of the target pod.
    pub tolerations: Vec<Toleration>,
    /// Labels that the target pod's node must have.
    pub node_selector: BTreeMap<String, String>,
    /// The number of target pods, 1 or 2. The second is a standby.
    pub target_replicas: u32,
    /// Initiators may not write.
    pub read_only: bool,
    /// Seconds that I/O waits for a majority of the replicas.
    pub io_wait: Option<u32>,
    /// The IQNs that may log in. Empty allows all.
    pub initiators: Vec<String>,
    /// The Secret (of type kubernetes.io/iscsi-chap, in the operator's namespace) with the CHAP accounts.
    pub chap_secret: Option<String>,
}

impl VolumeSettings {
    /// Reads the merged settings of a PVC and its StorageClass. Also validates
    /// [`Config::io_limits`].
    pub fn from_config(config: &Config) -> Result<Self, ConfigError> {
        let storage_pool_claim = config.text("StoragePoolClaim").ok_or(ConfigError::Missing {
            name: "StoragePoolClaim",
            hint: "name the StoragePoolClaim whose pools hold the volumes of this StorageClass",
        })?;
        let fs_type = config.text("FSType").unwrap_or_else(|| String::from("ext4"));
        if !["ext4", "xfs", "ext3", "ext2", "btrfs"].contains(&fs_type.as_str()) {
            return Err(config.invalid_value("FSType", "write ext4 or xfs"));
        }
        config.io_limits()?;
        Ok(Self {
            storage_pool_claim,
            replica_count: config.number("ReplicaCount", 1, 5)?.unwrap_or(3),
            fs_type,
            lun: config.number("Lun", 0, 0)?.unwrap_or(0),
            resources: config.resources("TargetResourceRequests", "TargetResourceLimits")?,
            tolerations: config.tolerations("TargetTolerations")?,
            node_selector: config.node_selector("TargetNodeSelector")?,
            target_replicas: config.number("TargetReplicas", 1, 2)?.unwrap_or(1),
            read_only: config.flag("ReadOnly")?,
            // The Linux initiator abandons a session after 120 s.
            io_wait: config.number("IOWaitSeconds", 1, 86_400)?,
            initiators: config.words("Initiators"),
            chap_secret: config.text("ChapSecret"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const POOL: &str = "- name: PoolResourceRequests\n  value: |-\n      memory: 512Mi\n- name: PoolResourceLimits\n  value: |-\n      memory: 1Gi\n      cpu: 500m\n- name: Tolerations\n  value: |-\n    t1:\n      key: storage\n      operator: Equal\n      value: \"true\"\n      effect: NoSchedule\n";

    #[test]
    fn pool_settings_of_the_walkthrough_are_parsed() {
        let settings = PoolSettings::from_config(&Config::parse(POOL).unwrap()).unwrap();
        let resources = settings.resources.unwrap();
        assert_eq!(resources.requests.unwrap()["memory"], Quantity("512Mi".to_owned()));
        assert_eq!(resources.limits.unwrap()["cpu"], Quantity("500m".to_owned()));
        assert_eq!(settings.tolerations[0].key.as_deref(), Some("storage"));
        assert_eq!(PoolSettings::from_config(&Config::parse("").unwrap()).unwrap(), PoolSettings::default());
    }

    #[test]
    fn pvc_settings_override_those_of_the_class() {
        let class =
            Config::parse("- name: StoragePoolClaim\n  value: \"cstor-pool\"\n- name: ReplicaCount\n  value: \"2\"\n");
        let pvc =
            Config::parse("- {name: ReplicaCount, value: 1}\n- {name: FSType, value: xfs}\n- {name: Later, value: x}");
        let merged = pvc.unwrap().over(class.unwrap());
        let settings = VolumeSettings::from_config(&merged).unwrap();
        assert_eq!((settings.storage_pool_claim.as_str(), settings.replica_count), ("cstor-pool", 1));
        assert_eq!((settings.fs_type.as_str(), settings.lun), ("xfs", 0));
        assert_eq!((settings.target_replicas, settings.initiators.len()), (1, 0));
        assert_eq!(Config::parse(&merged.to_annotation()).unwrap(), merged);
    }

    #[test]
    fn access_and_standby_settings_are_parsed() {
        let text = "- {name: StoragePoolClaim, value: p}\n- {name: TargetReplicas, value: \"2\"}\n- name: Initiators\n  value: \"iqn.a, iqn.b\"\n- {name: ChapSecret, value: accounts}\n- {name: IOWaitSeconds, value: 30}";
        let settings = VolumeSettings::from_config(&Config::parse(text).unwrap()).unwrap();
        assert_eq!((settings.target_replicas, settings.io_wait), (2, Some(30)));
        assert_eq!(settings.initiators, ["iqn.a", "iqn.b"]);
        assert_eq!(settings.chap_secret.as_deref(), Some("accounts"));
    }

    #[test]
    fn io_limits_are_optional_positive_numbers() {
        let config =
            |entries: &str| Config::parse(&format!("[{{name: StoragePoolClaim, value: p}}, {entries}]")).unwrap();
        let both = config("{name: MaxIOPS, value: '500'}, {name: MaxMiBPerSecond, value: 20}");
        assert_eq!(both.io_limits(), Ok(IoLimits::new(Some(500), Some(20))));
        assert_eq!(config("{name: MaxIOPS, value: none}").io_limits(), Ok(IoLimits::default()));
        for name in [MAX_IOPS, MAX_MIB_PER_SECOND] {
            for value in ["0", "-1", "1.5", "100Mi", "10000001", "[1]"] {
                let error = VolumeSettings::from_config(&config(&format!("{{name: {name}, value: {value}}}")));
                assert!(error.unwrap_err().to_string().contains(name), "{name}: {value}");
            }
        }
    }

    #[test]
    fn invalid_settings_are_rejected_with_the_matching_error() {
        let volume = |text: &str| VolumeSettings::from_config(&Config::parse(text)?);
        assert!(volume("").unwrap_err().to_string().contains("StoragePoolClaim"));
        for text in ["a: b", "- 1", "- value: x", "- name: [", "x"] {
            assert!(matches!(Config::parse(text), Err(ConfigError::Form(_))), "{text}");
        }
        let with = |entry: &str| volume(&format!("- {{name: StoragePoolClaim, value: p}}\n- {entry}"));
        assert!(with("{name: ReplicaCount, value: \"\"}").is_ok());
        for entry in [
            "{name: ReplicaCount, value: \"0\"}",
            "{name: ReplicaCount, value: \"six\"}",
            "{name: FSType, value: ntfs}",
            "{name: Lun, value: 3}",
            "{name: TargetReplicas, value: 3}",
            "{name: ReadOnly, value: perhaps}",
            "{name: TargetResourceLimits, value: \"memory\"}",
            "{name: TargetTolerations, value: \"[1]\"}",
        ] {
            assert!(matches!(with(entry), Err(ConfigError::Value { .. })), "{entry}");
        }
    }
}
