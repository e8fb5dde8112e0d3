//! Ballast's Kubernetes objects. They keep the names and fields of OpenEBS cStor, so that its
//! manifests, scripts and dashboards work unchanged, and add some of their own.
//!
//! Each kind has its own file. `ballast crds` prints the definitions that the chart installs. The
//! doc comments of the fields become the descriptions in `kubectl explain`.

// Clippy mistakes equal arguments of different `printcolumn` attributes for duplicates.
#![allow(clippy::duplicated_attributes)]

pub mod attachments;
pub mod backup;
pub mod backup_source;
pub mod claim;
pub mod class;
pub mod conditions;
pub mod config;
pub mod device;
pub mod disk;
pub mod frontend;
pub mod history;
#[doc(hidden)]
pub mod internal;
pub mod labels;
pub mod policy;
pub mod pool;
pub mod pool_cluster;
pub mod pool_instance;
pub mod quantity;
pub mod records;
pub mod replica;
pub mod revert;
pub mod standby;
pub mod undelete;
pub mod volume;

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::CustomResourceExt as _;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use backup::{VolumeBackup, VolumeBackupLocation, VolumeRestore, VolumeSchedule};
pub use backup_source::VolumeBackupSource;
pub use claim::StoragePoolClaim;
pub use device::{BlockDevice, BlockDeviceClaim};
pub use disk::Disk;
pub use history::VolumeHistory;
pub use policy::CStorVolumePolicy;
pub use pool::CStorPool;
pub use pool_cluster::CStorPoolCluster;
pub use pool_instance::CStorPoolInstance;
pub use replica::CStorVolumeReplica;
pub use revert::VolumeRevert;
pub use standby::VolumeStandby;
pub use volume::CStorVolume;

/// API group of all kinds except those of cStor 3.x, which are in cstor.openebs.io/v1.
pub const GROUP: &str = "openebs.io";
/// API version of the kinds in [`GROUP`].
pub const VERSION: &str = "v1alpha1";

/// All definitions, in the order in which they are installed.
pub fn crds() -> Vec<CustomResourceDefinition> {
    vec![
        StoragePoolClaim::crd(),
        CStorPool::crd(),
        CStorVolume::crd(),
        backup::extended::crd::<CStorVolumeReplica, replica::extended::CStorVolumeReplica>(),
        BlockDevice::crd(),
        BlockDeviceClaim::crd(),
        Disk::crd(),
        CStorPoolCluster::crd(),
        CStorPoolInstance::crd(),
        CStorVolumePolicy::crd(),
        backup::extended::crd::<VolumeBackupLocation, backup::extended::VolumeBackupLocation>(),
        backup::extended::crd::<VolumeBackup, backup::extended::VolumeBackup>(),
        backup::extended::crd::<VolumeRestore, backup::extended::VolumeRestore>(),
        backup::extended::crd::<VolumeSchedule, backup::extended::VolumeSchedule>(),
        VolumeRevert::crd(),
        VolumeHistory::crd(),
        VolumeStandby::crd(),
        VolumeBackupSource::crd(),
    ]
}

/// One aspect of an object's state, in the standard format of Kubernetes conditions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Condition {
    /// The name of the condition, such as "Ready".
    #[serde(rename = "type")]
    pub type_: String,
    /// "True", "False" or "Unknown".
    pub status: String,
    /// A CamelCase identifier of the cause, for programs.
    #[serde(default)]
    pub reason: String,
    /// A human-readable explanation, with the next step where there is one.
    #[serde(default)]
    pub message: String,
    /// When the status last changed, RFC 3339.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_transition_time: Option<String>,
}

impl Condition {
    /// A condition without a time, which [`Self::keep_time`] adds.
    pub fn new(type_: &str, status: &str, reason: &str, message: impl Into<String>) -> Self {
        Self {
            type_: type_.to_owned(),
            status: status.to_owned(),
            reason: reason.to_owned(),
            message: message.into(),
            last_transition_time: None,
        }
    }

    /// The "Ready" condition of an object in `phase`: "True" for the phases in `ready`, "Unknown"
    /// for the phase "Unknown", and "False" otherwise.
    pub fn ready(phase: &str, ready: &[&str], message: &str) -> Self {
        let status = match phase {
            "Unknown" => "Unknown",
            phase if ready.contains(&phase) => "True",
            _ => "False",
        };
        Self::new("Ready", status, phase, message)
    }

    /// Sets the transition time. It is copied from `old` if the condition's status is unchanged,
    /// and is `now` otherwise.
    #[must_use]
    pub fn keep_time(mut self, old: &[Self], now: impl FnOnce() -> String) -> Self {
        let same = old.iter().find(|before| before.type_ == self.type_ && before.status == self.status);
        self.last_transition_time = same.and_then(|before| before.last_transition_time.clone()).or_else(|| Some(now()));
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crd_names_and_scopes_match_those_that_existing_scripts_use() {
        let names: Vec<_> = crds().into_iter().map(|crd| (crd.spec.names.plural, crd.spec.scope)).collect();
        let expected = [
            ("storagepoolclaims", "Cluster"),
            ("cstorpools", "Cluster"),
            ("cstorvolumes", "Namespaced"),
            ("cstorvolumereplicas", "Namespaced"),
            ("blockdevices", "Namespaced"),
            ("blockdeviceclaims", "Namespaced"),
            ("disks", "Cluster"),
            ("cstorpoolclusters", "Namespaced"),
            ("cstorpoolinstances", "Namespaced"),
            ("cstorvolumepolicies", "Namespaced"),
            ("volumebackuplocations", "Namespaced"),
            ("volumebackups", "Namespaced"),
            ("volumerestores", "Namespaced"),
            ("volumeschedules", "Namespaced"),
            ("volumereverts", "Namespaced"),
            ("volumehistories", "Namespaced"),
            ("volumestandbys", "Namespaced"),
            ("volumebackupsources", "Namespaced"),
        ];
        assert_eq!(names, expected.map(|(plural, scope)| (plural.to_owned(), scope.to_owned())));
    }

    #[test]
    fn definitions_are_structural() {
        for crd in crds() {
            for version in crd.spec.versions {
                let schema = version.schema.and_then(|schema| schema.open_api_v3_schema).expect("a schema");
                let text = serde_json::to_string(&schema).unwrap();
                assert!(!text.contains("\"$ref\""), "{}", crd.spec.names.kind);
                assert!(version.subresources.is_some_and(|sub| sub.status.is_some()) || crd.spec.names.kind == "Disk");
            }
        }
    }
}
