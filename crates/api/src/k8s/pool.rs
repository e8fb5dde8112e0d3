//! CStorPool: one pool on one node.

use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Condition;
use super::disk::DiskList;

/// A pool: the storage of one pool pod. The operator creates it from a StoragePoolClaim.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[kube(group = "openebs.io", version = "v1alpha1", kind = "CStorPool", plural = "cstorpools")]
#[kube(shortname = "csp", status = "CStorPoolStatus")]
#[kube(printcolumn(name = "Allocated", type_ = "string", json_path = ".status.capacity.used"))]
#[kube(printcolumn(name = "Free", type_ = "string", json_path = ".status.capacity.free"))]
#[kube(printcolumn(name = "Capacity", type_ = "string", json_path = ".status.capacity.total"))]
#[kube(printcolumn(name = "Status", type_ = "string", json_path = ".status.phase"))]
#[kube(printcolumn(name = "Type", type_ = "string", json_path = ".spec.poolSpec.poolType"))]
#[kube(printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"))]
#[serde(rename_all = "camelCase")]
pub struct CStorPoolSpec {
    /// The paths of the devices that the pool opens.
    #[serde(default)]
    pub disks: DiskList,
    /// The pool's BlockDevices, in groups. In a mirrored pool, each group is one mirror.
    #[serde(default)]
    pub group: Vec<DeviceGroup>,
    /// The pool's layout and write threshold.
    #[serde(default)]
    pub pool_spec: PoolSpec,
    /// The pool's node, by its label kubernetes.io/hostname.
    #[serde(default)]
    pub host_name: String,
}

/// A group of a pool's devices.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DeviceGroup {
    /// The devices of the group.
    #[serde(default)]
    pub block_device: Vec<PoolDevice>,
}

/// A device of a pool.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PoolDevice {
    /// The name of the BlockDevice.
    #[serde(default)]
    pub name: String,
    /// The path by which the pool opens the device.
    #[serde(default, rename = "deviceID")]
    pub device_id: String,
    /// Whether the pool uses the device. False for a mirror leg that is being replaced.
    #[serde(default)]
    pub in_use_by_pool: bool,
}

/// Layout and limits of a pool.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PoolSpec {
    /// "striped" or "mirrored". A mirrored pool stores its data on pairs of devices of one node.
    /// "stripe" and "mirror" are also accepted.
    #[serde(default)]
    pub pool_type: String,
    /// Accepted for compatibility; has no effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cache_file: Option<String>,
    /// Accepted for compatibility; volumes are thin, and a full pool refuses writes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub over_provisioning: Option<bool>,
    /// Accepted for compatibility; has no effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub thick_provisioning: Option<bool>,
    /// Percentage of used space above which new writes are refused, 1 to 100. The default, also for
    /// values outside that range, is 85; 100 turns the threshold off.
    #[serde(default, rename = "roThresholdLimit", skip_serializing_if = "Option::is_none")]
    pub ro_threshold_limit: Option<i32>,
}

/// The observed state of the pool.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CStorPoolStatus {
    /// "Init", "Healthy", "Degraded", "Offline" (the pool does not respond and its pod is not
    /// ready), "Unknown" (it does not respond although its pod is ready) or "Error".
    #[serde(default)]
    pub phase: String,
    /// Space as last reported by the pool. The suffixes K, M, G and T are powers of 1024.
    #[serde(default)]
    pub capacity: PoolCapacity,
    /// Whether the pool refuses new writes for lack of space.
    #[serde(default)]
    pub read_only: bool,
    /// Why the pool is not healthy, and what to do.
    #[serde(default)]
    pub message: String,
    /// When the phase last changed, RFC 3339.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_transition_time: Option<String>,
    /// When a report of the pool last changed the status, RFC 3339, to the minute.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_update_time: Option<String>,
    /// The pool's UUID, from the labels on its devices. A different UUID under the same name means
    /// an empty pool on new devices.
    #[serde(default, rename = "poolID", skip_serializing_if = "Option::is_none")]
    pub pool_id: Option<String>,
    /// The gRPC address at which other processes reach the pool.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// The number of replicas in the pool.
    #[serde(default)]
    pub replicas: i32,
    /// Ready and Schedulable. NearlyFull, ReadOnly, Impaired, Slow and OrphanedReplicas are present
    /// while they apply.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
}

/// The space of a pool.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PoolCapacity {
    /// Usable size, such as "9.94G".
    #[serde(default)]
    pub total: String,
    /// Unallocated space.
    #[serde(default)]
    pub free: String,
    /// Allocated space.
    #[serde(default)]
    pub used: String,
}
