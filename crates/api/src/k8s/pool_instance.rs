//! CStorPoolInstance: a pool as cStor 3.x tools expect to see it.

use std::collections::BTreeMap;

use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Condition;
use super::pool_cluster::RaidGroup;

/// A read-only view of the CStorPool with the same name. To change the pool, edit its CStorPoolCluster.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[kube(group = "cstor.openebs.io", version = "v1", kind = "CStorPoolInstance", plural = "cstorpoolinstances")]
#[kube(namespaced, shortname = "cspi", status = "CStorPoolInstanceStatus")]
#[kube(printcolumn(name = "HostName", type_ = "string", json_path = ".spec.hostName"))]
#[kube(printcolumn(name = "Allocated", type_ = "string", json_path = ".status.capacity.used", priority = 1))]
#[kube(printcolumn(name = "Free", type_ = "string", json_path = ".status.capacity.free"))]
#[kube(printcolumn(name = "Capacity", type_ = "string", json_path = ".status.capacity.total"))]
#[kube(printcolumn(name = "ReadOnly", type_ = "boolean", json_path = ".status.readOnly"))]
#[kube(printcolumn(name = "ProvisionedReplicas", type_ = "integer", json_path = ".status.provisionedReplicas"))]
#[kube(printcolumn(name = "HealthyReplicas", type_ = "integer", json_path = ".status.healthyReplicas"))]
#[kube(printcolumn(name = "Type", type_ = "string", json_path = ".spec.poolConfig.dataRaidGroupType", priority = 1))]
#[kube(printcolumn(name = "Status", type_ = "string", json_path = ".status.phase"))]
#[kube(printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"))]
#[serde(rename_all = "camelCase")]
pub struct CStorPoolInstanceSpec {
    /// The node's kubernetes.io/hostname label.
    pub host_name: String,
    /// Selects the pool's node.
    pub node_selector: BTreeMap<String, String>,
    /// The devices in use. A mirror leg that is being replaced is left out.
    pub data_raid_groups: Vec<RaidGroup>,
    /// RAID type and write threshold.
    pub pool_config: InstanceConfig,
}

/// The settings in effect.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct InstanceConfig {
    /// "stripe" or "mirror".
    pub data_raid_group_type: String,
    /// Percentage of used space above which new writes are refused. Absent or 0 means 85.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ro_threshold_limit: Option<i32>,
}

/// Health and space of the pool.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct CStorPoolInstanceStatus {
    /// "Init", "ONLINE", "DEGRADED", "OFFLINE", "UNAVAIL" or "Error".
    pub phase: String,
    /// Space as last reported by the pool.
    pub capacity: InstanceCapacity,
    /// Whether the pool refuses new writes.
    pub read_only: bool,
    /// The number of CStorVolumeReplicas placed in the pool.
    pub provisioned_replicas: i32,
    /// The number of those replicas that are Healthy.
    pub healthy_replicas: i32,
    /// The conditions of the CStorPool, and DiskReplacement for mirrors.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
}

/// Sizes as Kubernetes quantities, such as "19900M".
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct InstanceCapacity {
    /// Usable size; a mirror counts once.
    pub total: String,
    /// Space available for new data.
    pub free: String,
    /// Space allocated to replicas and their snapshots.
    pub used: String,
}
