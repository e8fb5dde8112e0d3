//! The parameters of a VolumeAttributesClass. They override those of the StorageClass.

use std::collections::HashMap;

use serde_json::Value;

use super::{MAX_REPLICAS, MUTABLE, ParameterError, RESERVED, TRIM_INTERVAL, Unread};
use crate::IoLimits;
use crate::k8s::config::{Config, MAX_IOPS, MAX_MIB_PER_SECOND, MAX_TRIM_INTERVAL_DAYS, PROTOCOL, TRIM_INTERVAL_DAYS};

const REPLICA_COUNT: &str = "replicaCount";
/// Parameter, setting and highest value.
const OPTIONAL: [(&str, &str, u32); 3] = [
    (IoLimits::IOPS_KEY, MAX_IOPS, IoLimits::MAX),
    (IoLimits::MIB_PER_SECOND_KEY, MAX_MIB_PER_SECOND, IoLimits::MAX),
    (TRIM_INTERVAL, TRIM_INTERVAL_DAYS, MAX_TRIM_INTERVAL_DAYS),
];

/// Changes to a volume. As CSI requires, an absent parameter changes nothing.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Attributes {
    /// The new replica count.
    pub replicas: Option<u32>,
    /// All changes, as settings to put over the volume's.
    pub settings: Config,
}

impl Attributes {
    /// Fails on an invalid value and on any unknown name.
    pub fn parse(parameters: &HashMap<String, String>) -> Result<Self, ParameterError> {
        let mut unread = Unread::new(parameters)?;
        let replicas = unread.number(REPLICA_COUNT, MAX_REPLICAS)?;
        let mut settings = Vec::from_iter(replicas.map(|count| ("ReplicaCount".to_owned(), Value::from(count))));
        for (name, setting, max) in OPTIONAL {
            settings.extend(unread.number_or_none(name, max)?.map(|value| (setting.to_owned(), value.into())));
        }
        settings.extend(unread.mutable_settings()?.into_iter().map(|(name, value)| (name.to_owned(), value.into())));
        settings.extend(unread.protocol()?.map(|protocol| (PROTOCOL.to_owned(), protocol.to_string().into())));
        if let Some((name, _)) = unread.0.values().find(|(name, _)| !name.starts_with(RESERVED)) {
            let known = [&OPTIONAL.map(|(name, ..)| name)[..], &MUTABLE.map(|(name, _)| name)].concat().join(", ");
            return Err(ParameterError(format!(
                "a VolumeAttributesClass cannot set {name:?}; it can set {REPLICA_COUNT}, {known}, protocol"
            )));
        }
        Ok(Self { replicas, settings: settings.into_iter().collect() })
    }
}
