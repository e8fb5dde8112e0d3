//! CStorVolumePolicy: settings that a CSI StorageClass applies to new volumes.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{PodAffinity, ResourceRequirements, Toleration};
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Placement and target settings, copied to a volume when it is created.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[kube(group = "cstor.openebs.io", version = "v1", kind = "CStorVolumePolicy", plural = "cstorvolumepolicies")]
#[kube(namespaced, shortname = "cvp", status = "CStorVolumePolicyStatus")]
#[serde(rename_all = "camelCase")]
pub struct CStorVolumePolicySpec {
    /// Provisioning settings.
    pub provision: Option<Provision>,
    /// Settings of the target pod.
    pub target: Option<Target>,
    /// Ignored.
    pub replica: Option<Replica>,
    /// The pools to choose the initial replicas from. Repair may use any pool of the cluster.
    pub replica_pool_info: Option<Vec<ReplicaPool>>,
}

/// Provisioning settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Provision {
    /// Prefer a replica on the node of the first pod. Needs WaitForFirstConsumer.
    pub replica_affinity: Option<bool>,
    /// Ignored; blocks are 4096 bytes.
    pub block_size: Option<i64>,
}

/// Settings of the target pod.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Target {
    /// Requests and limits of the target container.
    pub resources: Option<ResourceRequirements>,
    /// Taints that the pod tolerates.
    pub tolerations: Option<Vec<Toleration>>,
    /// Pod affinity of the target pod.
    pub affinity: Option<PodAffinity>,
    /// Labels that the pod's node must have.
    pub node_selector: Option<BTreeMap<String, String>>,
    /// Replaces the chart's priority class.
    pub priority_class_name: Option<String>,
    /// Metrics are always served, so false is ignored.
    pub monitor: Option<bool>,
    /// Ignored.
    pub queue_depth: Option<String>,
    /// Ignored.
    pub lu_workers: Option<i64>,
    /// Ignored; the StorageClass sets replicaCount.
    pub replication_factor: Option<i64>,
    /// Ignored; the pod has no sidecars.
    pub aux_resources: Option<ResourceRequirements>,
}

/// ZFS settings, accepted for compatibility.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Replica {
    /// Ignored.
    pub zvol_workers: Option<String>,
    /// Ignored; pools do not compress.
    pub compression: Option<String>,
}

/// A pool that may hold a replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ReplicaPool {
    /// The name of a CStorPoolInstance.
    pub pool_name: String,
}

/// Accepted for compatibility; never written.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CStorVolumePolicyStatus {
    /// Unused.
    pub phase: Option<String>,
}

impl CStorVolumePolicySpec {
    /// The fields that are set but have no effect.
    pub fn ignored_fields(&self) -> Vec<&'static str> {
        let target = self.target.clone().unwrap_or_default();
        let replica = self.replica.clone().unwrap_or_default();
        let block_size = self.provision.as_ref().and_then(|provision| provision.block_size);
        let fields = [
            ("provision.blockSize", block_size.is_some_and(|size| size != 4096)),
            ("target.monitor", target.monitor == Some(false)),
            ("target.queueDepth", target.queue_depth.is_some()),
            ("target.luWorkers", target.lu_workers.is_some()),
            ("target.replicationFactor", target.replication_factor.is_some()),
            ("target.auxResources", target.aux_resources.is_some()),
            ("replica.zvolWorkers", replica.zvol_workers.is_some()),
            ("replica.compression", replica.compression.is_some_and(|kind| kind != "off")),
        ];
        fields.into_iter().filter_map(|(name, set)| set.then_some(name)).collect()
    }
}
