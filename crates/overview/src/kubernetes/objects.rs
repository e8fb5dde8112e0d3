//! Kubernetes objects, reduced to the fields that the collector reads. Skipping the rest keeps large lists fast.

use std::collections::BTreeMap;

use ballast_api::health::Progress;
use ballast_api::k8s::Condition;
use ballast_api::k8s::backup::{VolumeBackupSpec, VolumeBackupStatus};
use ballast_api::k8s::pool::{CStorPoolSpec, CStorPoolStatus};
use ballast_api::k8s::replica::{RebuildProgress, ReplicaCapacity};
use serde::Deserialize;
use serde::de::IgnoredAny;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Object<Spec: Default, Status: Default> {
    pub(super) metadata: Meta,
    pub(super) spec: Spec,
    pub(super) status: Option<Status>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Meta {
    pub(super) name: String,
    pub(super) namespace: Option<String>,
    pub(super) uid: String,
    pub(super) labels: BTreeMap<String, String>,
    pub(super) annotations: BTreeMap<String, String>,
    pub(super) creation_timestamp: Option<String>,
    pub(super) deletion_timestamp: Option<String>,
}

pub(super) type Pool = Object<CStorPoolSpec, CStorPoolStatus>;
pub(super) type Volume = Object<VolumeSpec, Phase>;
pub(super) type Replica = Object<ReplicaSpec, ReplicaStatus>;
pub(super) type Backup = Object<VolumeBackupSpec, VolumeBackupStatus>;
pub(super) type Standby = Object<IgnoredAny, IgnoredAny>;
pub(super) type Node = Object<NodeSpec, NodeStatus>;
pub(super) type Pod = Object<IgnoredAny, Phase>;
pub(super) type Lease = Object<LeaseSpec, IgnoredAny>;
/// A Deployment or a DaemonSet.
pub(super) type Workload = Object<WorkloadSpec, WorkloadStatus>;
pub(super) type PersistentVolume = Object<PersistentVolumeSpec, Phase>;
/// A VolumeSnapshot.
pub(super) type Snapshot = Object<SnapshotSpec, SnapshotStatus>;
/// A VolumeSnapshotContent.
pub(super) type Content = Object<SnapshotSpec, ContentStatus>;

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct VolumeSpec {
    pub(super) capacity: String,
    pub(super) replication_factor: u32,
    pub(super) iqn: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Phase {
    pub(super) phase: String,
    pub(super) message: String,
    pub(super) leader: Option<String>,
    pub(super) capacity: String,
    pub(super) last_transition_time: Option<String>,
    pub(super) conditions: Vec<Condition>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct ReplicaSpec {
    /// The Raft id, in decimal.
    pub(super) replicaid: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct ReplicaStatus {
    pub(super) phase: String,
    pub(super) message: String,
    pub(super) capacity: ReplicaCapacity,
    pub(super) rebuild: Option<RebuildProgress>,
    pub(super) progress: Option<Progress>,
    pub(super) conditions: Vec<Condition>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct NodeSpec {
    pub(super) unschedulable: bool,
    pub(super) taints: Vec<Taint>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Taint {
    pub(super) key: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct NodeStatus {
    pub(super) conditions: Vec<Condition>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct LeaseSpec {
    pub(super) holder_identity: Option<String>,
    pub(super) renew_time: Option<String>,
    pub(super) lease_duration_seconds: Option<u64>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct WorkloadSpec {
    pub(super) replicas: Option<u32>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct WorkloadStatus {
    #[serde(alias = "numberReady")]
    pub(super) ready_replicas: u32,
    pub(super) desired_number_scheduled: Option<u32>,
    pub(super) conditions: Vec<Condition>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct PersistentVolumeSpec {
    pub(super) claim_ref: Option<Reference>,
    pub(super) csi: Option<Source>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Reference {
    pub(super) kind: String,
    pub(super) namespace: Option<String>,
    pub(super) name: String,
}

/// Where a PersistentVolume or a snapshot comes from.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Source {
    pub(super) driver: String,
    pub(super) volume_handle: Option<String>,
    pub(super) snapshot_handle: Option<String>,
    pub(super) persistent_volume_claim_name: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct SnapshotSpec {
    pub(super) driver: String,
    pub(super) source: Source,
    pub(super) volume_snapshot_ref: Reference,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct SnapshotStatus {
    pub(super) bound_volume_snapshot_content_name: Option<String>,
    pub(super) error: Option<Phase>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct ContentStatus {
    /// Nanoseconds since the Unix epoch.
    pub(super) creation_time: Option<u64>,
    pub(super) ready_to_use: Option<bool>,
    pub(super) restore_size: Option<u64>,
    pub(super) error: Option<Phase>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Event {
    pub(super) metadata: Meta,
    pub(super) involved_object: Reference,
    #[serde(rename = "type")]
    pub(super) type_: String,
    pub(super) reason: String,
    pub(super) message: String,
    pub(super) count: Option<u32>,
    pub(super) last_timestamp: Option<String>,
    pub(super) event_time: Option<String>,
    pub(super) series: Option<Series>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Series {
    pub(super) count: u32,
    pub(super) last_observed_time: Option<String>,
}

impl Meta {
    pub(super) fn label(&self, key: &str) -> Option<&str> {
        self.labels.get(key).map(String::as_str)
    }

    pub(super) fn annotation(&self, key: &str) -> Option<&str> {
        self.annotations.get(key).map(String::as_str)
    }
}

/// An RFC 3339 time in the model's unit.
pub(super) fn time_ms(text: Option<&String>) -> Option<u64> {
    u64::try_from(text?.parse::<jiff::Timestamp>().ok()?.as_millisecond()).ok()
}

/// The inverse of [`ballast_api::size::short`], whose letters stand for powers of 1024.
pub(super) fn short_bytes(text: &str) -> Option<u64> {
    let binary = if text.ends_with(char::is_alphabetic) { "i" } else { "" };
    ballast_api::k8s::quantity::parse_bytes(&format!("{text}{binary}")).ok()
}

pub(super) fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

#[cfg(test)]
mod tests {
    use ballast_api::size::short;

    use super::*;

    #[test]
    fn short_sizes_keep_three_digits() {
        for bytes in [0, 512, 4096, 1_656_750, 10_672_000_000, 3 << 40] {
            assert!(short_bytes(&short(bytes)).unwrap().abs_diff(bytes) <= bytes / 200, "{bytes}");
        }
        assert_eq!(short_bytes(""), None);
    }
}
