//! CStorVolumeReplica: one pool's copy of a volume.

use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Condition;

/// One pool's replica of a volume. The operator creates it.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[kube(group = "openebs.io", version = "v1alpha1", kind = "CStorVolumeReplica", plural = "cstorvolumereplicas")]
#[kube(namespaced, shortname = "cvr", status = "CStorVolumeReplicaStatus")]
#[kube(printcolumn(name = "Used", type_ = "string", json_path = ".status.capacity.used"))]
#[kube(printcolumn(name = "Allocated", type_ = "string", json_path = ".status.capacity.totalAllocated"))]
#[kube(printcolumn(name = "Status", type_ = "string", json_path = ".status.phase"))]
#[kube(printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"))]
#[serde(rename_all = "camelCase")]
pub struct CStorVolumeReplicaSpec {
    /// The IP address of the volume's Service.
    #[serde(default, rename = "targetIP")]
    pub target_ip: String,
    /// The volume's size, a Kubernetes quantity such as "10Gi".
    #[serde(default)]
    pub capacity: String,
    /// The replica's id in the volume's Raft group, a decimal number. It is never reused.
    #[serde(default)]
    pub replicaid: String,
    /// The UUID of the replica's pool. A pool that is recreated on new devices has a different
    /// UUID, even under the same name.
    #[serde(default, rename = "poolID")]
    pub pool_id: String,
    /// Whether the replica is one of the initial members that formed the Raft group.
    #[serde(default)]
    pub founding: bool,
    /// Accepted for compatibility; has no effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zvol_workers: Option<String>,
}

/// The observed state of the replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CStorVolumeReplicaStatus {
    /// "Init", "Healthy", "Degraded", "Rebuilding", "Offline", "Unknown" or "Error".
    #[serde(default)]
    pub phase: String,
    /// Set just before the replica is created in its pool. From then on, its id is never given to
    /// an empty replica.
    #[serde(default)]
    pub made: bool,
    /// The space that the replica uses. The suffixes K, M, G and T are powers of 1024.
    #[serde(default)]
    pub capacity: ReplicaCapacity,
    /// Progress of the rebuild. Present only while blocks are being copied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rebuild: Option<RebuildProgress>,
    /// Why the replica is not healthy, and what to do.
    #[serde(default)]
    pub message: String,
    /// When the phase last changed, RFC 3339.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_transition_time: Option<String>,
    /// Ready, and Impaired with the cause while the replica is not healthy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
}

/// The space that a replica uses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ReplicaCapacity {
    /// Space allocated in the pool, snapshots included, such as "1.58M".
    #[serde(default)]
    pub total_allocated: String,
    /// The same as totalAllocated.
    #[serde(default)]
    pub used: String,
}

/// The progress of a rebuild.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RebuildProgress {
    /// Data sent so far, such as "1.58M".
    #[serde(default)]
    pub done: String,
    /// Total data to send, such as "10G".
    #[serde(default)]
    pub total: String,
    /// Percentage of the data that was sent, 0 to 100.
    #[serde(default)]
    pub percent: i32,
}

/// The key of a replica's [`Progress`](crate::health::Progress) in its status.
pub const PROGRESS: &str = "progress";

/// The schema of later fields. They are not in [`CStorVolumeReplicaStatus`], because a new field
/// would break struct literals.
#[expect(unreachable_pub, reason = "the derived resource is always declared `pub`")]
pub(super) mod extended {
    use super::{CustomResource, Deserialize, JsonSchema, Serialize};
    use crate::health::Progress;

    #[derive(CustomResource, Clone, Debug, Serialize, Deserialize, JsonSchema)]
    #[kube(group = "openebs.io", version = "v1alpha1", kind = "CStorVolumeReplica", namespaced, status = "Status")]
    pub struct Spec {}

    #[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
    pub struct Status {
        /// How far the replica is from being current. Present while it catches up or is rebuilt.
        progress: Option<Progress>,
    }
}
