//! CStorPoolCluster: the cStor 3.x way to request pools.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{ResourceRequirements, Toleration};
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Condition;

/// A set of pools, one per node, on the listed devices. It must be in Ballast's namespace.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[kube(group = "cstor.openebs.io", version = "v1", kind = "CStorPoolCluster", plural = "cstorpoolclusters")]
#[kube(namespaced, shortname = "cspc", status = "CStorPoolClusterStatus")]
#[kube(printcolumn(name = "HealthyInstances", type_ = "integer", json_path = ".status.healthyInstances"))]
#[kube(printcolumn(name = "ProvisionedInstances", type_ = "integer", json_path = ".status.provisionedInstances"))]
#[kube(printcolumn(name = "DesiredInstances", type_ = "integer", json_path = ".status.desiredInstances"))]
#[kube(printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"))]
#[serde(rename_all = "camelCase")]
pub struct CStorPoolClusterSpec {
    /// One entry per node.
    #[schemars(length(min = 1))]
    pub pools: Vec<ClusterPool>,
    /// Defaults for pools that do not set their own.
    #[serde(flatten)]
    pub pod: PoolPod,
}

/// Settings of a pool's pod.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PoolPod {
    /// Requests and limits of the pool container.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<ResourceRequirements>,
    /// Ignored: pool pods have no sidecars.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub aux_resources: Option<ResourceRequirements>,
    /// Tolerations of the pool pod.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tolerations: Vec<Toleration>,
    /// Overrides the priority class that the chart gives to pool pods.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub priority_class_name: String,
}

/// The pool of one node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ClusterPool {
    /// Labels that match exactly one node.
    pub node_selector: BTreeMap<String, String>,
    /// Data is striped across these groups.
    pub data_raid_groups: Vec<RaidGroup>,
    /// Ignored: the journal is on the data devices. These devices are not claimed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub write_cache_raid_groups: Vec<RaidGroup>,
    /// RAID type and settings.
    pub pool_config: PoolConfig,
}

/// The devices of a stripe, or the two legs of a mirror.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RaidGroup {
    /// Devices on the pool's node.
    pub block_devices: Vec<RaidDevice>,
}

/// A member of a RAID group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RaidDevice {
    /// A name from `kubectl get blockdevices`.
    pub block_device_name: String,
    /// Ignored: the pool uses the whole device.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capacity: Option<i64>,
    /// The path that the pool opens. Reported in a CStorPoolInstance, ignored in a CStorPoolCluster.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub dev_link: String,
}

/// Settings of one pool.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PoolConfig {
    /// "stripe" or "mirror". Ballast does not support raidz or raidz2.
    #[schemars(extend("enum" = ["stripe", "mirror"]))]
    pub data_raid_group_type: String,
    /// Ignored, like writeCacheRaidGroups.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub write_cache_group_type: String,
    /// Ignored: volumes are always thin.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub thick_provision: Option<bool>,
    /// Ignored: data is not compressed.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub compression: String,
    /// Percentage of used space above which new writes are refused. Absent or 0 means 85; 100 turns it off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 100))]
    pub ro_threshold_limit: Option<i32>,
    /// Overrides the defaults of the CStorPoolCluster, field by field.
    #[serde(flatten)]
    pub pod: PoolPod,
}

/// Progress and health of the pools.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct CStorPoolClusterStatus {
    /// The number of entries in spec.pools.
    pub desired_instances: i32,
    /// The number of pools that exist, including those being removed.
    pub provisioned_instances: i32,
    /// The number of pools that are ONLINE.
    pub healthy_instances: i32,
    /// Ready and PoolManagerAvailable.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
}
