//! CStorVolume: one volume.

use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Condition;

/// A replicated volume. The provisioner or the CSI driver creates it, and the operator creates its
/// replicas, target and Service.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[kube(group = "openebs.io", version = "v1alpha1", kind = "CStorVolume", plural = "cstorvolumes")]
#[kube(namespaced, shortname = "cstorvolume", shortname = "cv", status = "CStorVolumeStatus")]
#[kube(printcolumn(name = "Status", type_ = "string", json_path = ".status.phase"))]
#[kube(printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"))]
#[kube(printcolumn(name = "Capacity", type_ = "string", json_path = ".spec.capacity"))]
#[kube(validation = Rule::new("self.spec.replicationFactor >= 1 && self.spec.replicationFactor <= 5").message("spec.replicationFactor is 1 to 5"))]
#[serde(rename_all = "camelCase")]
pub struct CStorVolumeSpec {
    /// The requested size, a Kubernetes quantity such as "10Gi".
    pub capacity: String,
    /// The number of replicas, 1 to 5. Change it to scale the volume.
    pub replication_factor: i32,
    /// Informational: a majority of replicationFactor when the volume was created. A write is
    /// always acknowledged by a majority, whatever this field holds.
    #[serde(default)]
    pub consistency_factor: i32,
    /// The StoragePoolClaim whose pools hold the replicas.
    #[serde(default)]
    pub storage_pool_claim: String,
    /// The IP address of the volume's Service. Set by the operator.
    #[serde(default, rename = "targetIP", skip_serializing_if = "Option::is_none")]
    pub target_ip: Option<String>,
    /// The iSCSI port, "3260". Set by the operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target_port: Option<String>,
    /// The iSCSI portal, `targetIP:targetPort`. Set by the operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target_portal: Option<String>,
    /// The volume's iSCSI or NVMe qualified name. Set by the operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub iqn: Option<String>,
    /// Accepted for compatibility; has no effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_base: Option<String>,
    /// Accepted for compatibility; has no effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<String>,
    /// Accepted for compatibility; change `replicationFactor` instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub desired_replication_factor: Option<i32>,
    /// The node on which a replica and the target are placed if possible, by its label
    /// kubernetes.io/hostname.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preferred_node: Option<String>,
    /// Keeps this volume's replicas out of the pools that other volumes of the same group use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replica_anti_affinity: Option<AntiAffinity>,
}

/// Keeps the replicas of a group of volumes in different pools.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct AntiAffinity {
    /// The name of the group. The rule applies among volumes with the same name here.
    pub group: String,
    /// If true, a replica is not placed unless the rule can be met. If false (the default), the
    /// rule is a preference.
    #[serde(default)]
    pub required: bool,
}

/// The observed state of the volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CStorVolumeStatus {
    /// "Init", "Healthy", "Degraded" (serving with reduced redundancy), "Offline" (not serving),
    /// "Unknown", "Deleting" or "Invalid" (its settings cannot be used).
    #[serde(default)]
    pub phase: String,
    /// The size that is served, a Kubernetes quantity.
    #[serde(default)]
    pub capacity: String,
    /// Whether the volume's Raft group was formed. After that, no initial member is ever recreated.
    #[serde(default)]
    pub formed: bool,
    /// The highest replica id assigned so far. It never decreases, because an id that has voted
    /// must not be reused.
    #[serde(default, rename = "lastReplicaID")]
    pub last_replica_id: i64,
    /// The CStorPool that holds the Raft leader. Absent while there is no leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,
    /// The newest target's epoch. It increases each time a target takes over the volume.
    #[serde(default)]
    pub epoch: i64,
    /// The state of each replica. A witness is not listed.
    #[serde(default)]
    pub replica_statuses: Vec<ReplicaStatus>,
    /// Why the volume is not healthy, and what to do.
    #[serde(default)]
    pub message: String,
    /// When the phase last changed, RFC 3339.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_transition_time: Option<String>,
    /// When a report of the leader last changed the status, RFC 3339, to the minute.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_update_time: Option<String>,
    /// Ready, Redundant and ReadOnly. Unavailable, Damaged, Slow, Impaired and Misplaced are present
    /// while they apply.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
}

/// A replica in the volume's status.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ReplicaStatus {
    /// The replica's id in the volume's Raft group, a decimal number.
    #[serde(default)]
    pub replica_id: String,
    /// The replica's phase: "Init", "Healthy", "Degraded", "Rebuilding", "Offline", "Unknown" or
    /// "Error".
    #[serde(default)]
    pub mode: String,
    /// The index of the replica's last log entry, rounded down to three significant digits. Empty
    /// if the replica does not report.
    #[serde(default, rename = "checkpointedIOSeq")]
    pub checkpointed_io_seq: String,
    /// "1" if the replica is a voter, and otherwise "0".
    #[serde(default)]
    pub quorum: String,
}
