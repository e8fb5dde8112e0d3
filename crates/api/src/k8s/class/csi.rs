//! The parameters of a class with the provisioner `cstor.csi.openebs.io`. Names ignore letter case
//! and separators, and surrounding white space is dropped.

mod attributes;

use std::collections::{BTreeMap, HashMap};

use ballast_input::{Keys, Warnings, fold, text};

pub use self::attributes::Attributes;
use crate::k8s::config::typed::{ENCRYPTION, PERMISSIONS, RESTRICTIONS};
use crate::k8s::config::{
    Config, ConfigError, DATA_LOCALITY, DATA_LOCALITY_DELAY, FAILURE_DOMAIN, FAILURE_DOMAIN_REQUIRED, KEEP_DELETED,
    MAX_TRIM_INTERVAL_DAYS, POD_FAILOVER, POD_FAILOVER_DELAY, POOL_SELECTOR, PROTOCOL, REWIND_BUDGET, REWIND_WINDOW,
    SPREAD_CLONES, TRIM_INTERVAL_DAYS,
};
use crate::placement::DataLocality;
use crate::{Frontend, IoLimits};

/// The parameter that turns encryption on. It is also a key of the volume context.
pub const ENCRYPTED: &str = "encrypted";
/// The parameter that the external provisioner moves into the volume capability.
pub const CAPABILITY_FS_TYPE: &str = "csi.storage.k8s.io/fstype";
/// The CSI specification's limit for a map.
const MAX_BYTES: usize = 4096;
const MAX_REPLICAS: u32 = 5;
const TRIM_INTERVAL: &str = "trimIntervalDays";
/// Parameters that are stored as they were written and can change later, and their settings.
const MUTABLE: [(&str, &str); 5] = [
    ("rewindWindow", REWIND_WINDOW),
    ("rewindBudget", REWIND_BUDGET),
    ("dataLocality", DATA_LOCALITY),
    ("dataLocalityDelay", DATA_LOCALITY_DELAY),
    ("keepDeleted", KEEP_DELETED),
];
/// The prefix of the parameters that the sidecars add or consume.
pub const RESERVED: &str = "csi.storage.k8s.io/";
/// The names of all parameters, for suggestions.
pub const KNOWN: &[&str] = &[
    "cas-type",
    "cstorPoolCluster",
    "storagePoolClaim",
    "replicaCount",
    "cstorVolumePolicy",
    "fsType",
    "protocol",
    "targetReplicas",
    "ioWaitSeconds",
    IoLimits::IOPS_KEY,
    IoLimits::MIB_PER_SECOND_KEY,
    ENCRYPTED,
    "failureDomain",
    "failureDomainRequired",
    "poolSelector",
    "spreadClones",
    "podFailover",
    "podFailoverDelay",
    TRIM_INTERVAL,
    MUTABLE[0].0,
    MUTABLE[1].0,
    MUTABLE[2].0,
    MUTABLE[3].0,
    MUTABLE[4].0,
];

/// The parameters of a CreateVolume or GetCapacity request.
#[derive(Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Parameters {
    /// The parameter that named the pools: `cstorPoolCluster` or `storagePoolClaim`.
    pub pools_parameter: &'static str,
    /// Its value. A CStorPoolCluster is backed by a StoragePoolClaim of the same name.
    pub pool_claim: String,
    /// The replica count, 1 to 5.
    pub replicas: u32,
    /// The name of a CStorVolumePolicy.
    pub policy: Option<String>,
    /// See [`fs_type`].
    pub fs_type: Option<&'static str>,
    /// The number of target pods, 1 or 2.
    pub target_replicas: Option<u32>,
    /// `ioWaitSeconds`.
    pub io_wait: Option<u32>,
    /// Limits on the volume's I/O.
    pub limits: IoLimits,
    /// Whether the node encrypts the volume with LUKS.
    pub encrypted: bool,
    /// The parameters for placement, pod failover, trim and rewind, as valid settings: name and value.
    pub settings: Vec<(&'static str, String)>,
    /// The namespace and name of the claim.
    pub pvc: Option<(String, String)>,
    /// The names of the parameters that are ignored.
    pub unknown: Vec<String>,
}

/// A parameter that the driver refuses. It converts to the status INVALID_ARGUMENT.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ParameterError(String);

impl From<ParameterError> for tonic::Status {
    fn from(error: ParameterError) -> Self {
        Self::invalid_argument(error.0)
    }
}

/// The standard name of a supported file system. An empty name means no preference.
pub fn fs_type(name: &str) -> Result<Option<&'static str>, ParameterError> {
    match name.trim().to_ascii_lowercase().as_str() {
        "" => Ok(None),
        "ext4" => Ok(Some("ext4")),
        "xfs" => Ok(Some("xfs")),
        _ => Err(ParameterError(format!("fsType {name:?} is not supported; use ext4 or xfs"))),
    }
}

/// Checks a volume's settings, after those of its VolumeAttributesClass were applied, against its replica count.
pub fn check_locality(config: &Config, replicas: u32) -> Result<(), ParameterError> {
    if replicas > 1 && config.data_locality() == Ok(DataLocality::Strict) {
        return Err(ParameterError(format!(
            "dataLocality strict needs replicaCount 1; for {replicas} replicas, use dataLocality follow"
        )));
    }
    Ok(())
}

/// Whether the text can name a Kubernetes object. Anything else must stay out of request paths.
pub fn is_object_name(name: &str) -> bool {
    let alphanumeric = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    name.len() <= 253
        && name.starts_with(alphanumeric)
        && name.ends_with(alphanumeric)
        && name.chars().all(|c| alphanumeric(c) || c == '-' || c == '.')
}

/// Parameters that are not consumed yet: the name as written and the value, by folded name.
struct Unread<'a>(BTreeMap<String, (&'a str, &'a str)>);

fn invalid(name: &str, value: &str, expected: &str) -> ParameterError {
    ParameterError(format!("parameter {name} is {value:?}; expected {expected}"))
}

impl<'a> Unread<'a> {
    fn new(parameters: &'a HashMap<String, String>) -> Result<Self, ParameterError> {
        if parameters.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>() > MAX_BYTES {
            return Err(ParameterError(format!("parameters exceed {MAX_BYTES} bytes")));
        }
        let mut unread = BTreeMap::new();
        for (name, value) in parameters {
            if let Some((other, _)) = unread.insert(fold(name), (name.as_str(), text::trim(value))) {
                return Err(ParameterError(format!("parameters {name:?} and {other:?} are the same; remove one")));
            }
        }
        Ok(Self(unread))
    }

    fn text(&mut self, name: &str) -> Option<&'a str> {
        self.0.remove(&fold(name)).map(|(_, value)| value).filter(|value| !value.is_empty())
    }

    fn object(&mut self, name: &str) -> Result<Option<String>, ParameterError> {
        match self.text(name) {
            Some(value) if !is_object_name(value) => Err(invalid(name, value, "the name of a Kubernetes object")),
            value => Ok(value.map(str::to_owned)),
        }
    }

    fn flag(&mut self, name: &str) -> Result<Option<bool>, ParameterError> {
        self.text(name).map(|value| text::flag(value).ok_or_else(|| invalid(name, value, "true or false"))).transpose()
    }

    fn settings(&mut self) -> Result<Vec<(&'static str, String)>, ParameterError> {
        let mut settings = Vec::new();
        for (name, setting) in [
            ("failureDomainRequired", FAILURE_DOMAIN_REQUIRED),
            ("podFailover", POD_FAILOVER),
            ("spreadClones", SPREAD_CLONES),
        ] {
            settings.extend(self.flag(name)?.map(|flag| (setting, flag.to_string())));
        }
        for (name, setting) in [
            ("failureDomain", FAILURE_DOMAIN),
            ("poolSelector", POOL_SELECTOR),
            ("podFailoverDelay", POD_FAILOVER_DELAY),
        ] {
            let Some(value) = self.text(name) else { continue };
            let config = Config::from_iter([(setting.to_owned(), value.into())]);
            if let Err(ConfigError::Value { problem, .. }) = config.placement_rules().and(config.pod_failover_delay()) {
                return Err(ParameterError(format!("parameter {name} is {value:?}; {problem}")));
            }
            settings.push((setting, value.to_owned()));
        }
        settings
            .extend(self.number_or_none(TRIM_INTERVAL, MAX_TRIM_INTERVAL_DAYS)?.map(|days| (TRIM_INTERVAL_DAYS, days)));
        settings.extend(self.mutable_settings()?);
        settings.extend(self.protocol()?.map(|protocol| (PROTOCOL, protocol.to_string())));
        Ok(settings)
    }

    fn protocol(&mut self) -> Result<Option<Frontend>, ParameterError> {
        let parse = |value: &str| value.parse().map_err(|_| invalid("protocol", value, "iscsi or nvme"));
        self.text("protocol").map(parse).transpose()
    }

    fn mutable_settings(&mut self) -> Result<Vec<(&'static str, String)>, ParameterError> {
        let mut settings = Vec::new();
        for (name, setting) in MUTABLE {
            let Some(value) = self.text(name) else { continue };
            let config = Config::from_iter([(setting.to_owned(), value.into())]);
            let checked = config.rewind_window().and(config.rewind_budget()).and(config.data_locality_delay());
            if let Err(ConfigError::Value { problem, .. }) = checked.and(config.keep_deleted()) {
                return Err(ParameterError(format!("parameter {name} is {value:?}; {problem}")));
            }
            settings.push((setting, value.to_owned()));
        }
        Ok(settings)
    }

    /// The names of the remaining parameters. Fails if one looks like a safety setting.
    fn into_unknown(self) -> Result<Vec<String>, ParameterError> {
        let safety = [RESTRICTIONS, ENCRYPTION].concat();
        let keys = Keys::new("parameter", KNOWN).safety(&safety).permissions(PERMISSIONS);
        let check = |(name, value): (&str, &str)| match keys.resolve(name, &value.into(), &mut Warnings::default()) {
            Ok(_) => Ok(name.to_owned()),
            Err(error) => Err(ParameterError(error.to_string())),
        };
        self.0.into_values().filter(|(name, _)| !name.starts_with(RESERVED)).map(check).collect()
    }

    fn number(&mut self, name: &str, max: u32) -> Result<Option<u32>, ParameterError> {
        let Some(value) = self.text(name) else { return Ok(None) };
        let number = value.parse().ok().filter(|number| (1..=max).contains(number));
        number.map(Some).ok_or_else(|| invalid(name, value, &format!("a number from 1 to {max}")))
    }

    /// The value of a setting that `none` turns off.
    fn number_or_none(&mut self, name: &str, max: u32) -> Result<Option<String>, ParameterError> {
        let Some(value) = self.text(name) else { return Ok(None) };
        match value.parse::<u32>() {
            Ok(number) if (1..=max).contains(&number) => Ok(Some(number.to_string())),
            _ if value.eq_ignore_ascii_case("none") => Ok(Some("none".to_owned())),
            _ => Err(invalid(name, value, &format!("a number from 1 to {max}, or none"))),
        }
    }
}

impl Parameters {
    /// Fails on an invalid value, and on an unknown name that looks like a safety setting.
    pub fn parse(parameters: &HashMap<String, String>) -> Result<Self, ParameterError> {
        let mut unread = Unread::new(parameters)?;
        if let Some(engine) = unread.text("cas-type").filter(|engine| !engine.eq_ignore_ascii_case("cstor")) {
            return Err(invalid("cas-type", engine, "cstor"));
        }
        let (pools_parameter, pool_claim) =
            match (unread.object("cstorPoolCluster")?, unread.object("storagePoolClaim")?) {
                (Some(name), None) => ("cstorPoolCluster", name),
                (None, Some(name)) => ("storagePoolClaim", name),
                _ => {
                    return Err(ParameterError(String::from(
                        "set exactly one of the parameters cstorPoolCluster and storagePoolClaim",
                    )));
                }
            };
        Ok(Self {
            pools_parameter,
            pool_claim,
            replicas: unread.number("replicaCount", MAX_REPLICAS)?.unwrap_or(3),
            policy: unread.object("cstorVolumePolicy")?,
            fs_type: fs_type(unread.text("fsType").unwrap_or_default())?,
            target_replicas: unread.number("targetReplicas", 2)?,
            io_wait: unread.number("ioWaitSeconds", 86_400)?,
            limits: IoLimits::new(
                unread.number(IoLimits::IOPS_KEY, IoLimits::MAX)?,
                unread.number(IoLimits::MIB_PER_SECOND_KEY, IoLimits::MAX)?,
            ),
            encrypted: unread.flag(ENCRYPTED)?.unwrap_or(false),
            settings: unread.settings()?,
            pvc: unread.object("csi.storage.k8s.io/pvc/namespace")?.zip(unread.object("csi.storage.k8s.io/pvc/name")?),
            unknown: unread.into_unknown()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelt_parameter_never_gives_an_unencrypted_volume() {
        let with = |name: &str, value: &str| {
            Parameters::parse(
                &[("storage_pool_claim", "p"), (name, value)].map(|(name, value)| (name.into(), value.into())).into(),
            )
        };
        assert!(with("Encrypted ", "Yes").unwrap().encrypted);
        assert!(with("failover", "false").is_err() && with("podFailovr", "off").is_err(), "nor an unwanted failover");
        assert_eq!(with("encryption", "false").unwrap().unknown, ["encryption"]);
        for name in ["encrypt", "encryption", "encypted"] {
            assert!(with(name, "true").unwrap_err().to_string().contains("nearest known name is encrypted"), "{name}");
        }
    }
}
