//! A cached CStorVolumeReplica, with the fields that surveys of all replicas read.

use ballast_api::PoolId;
use ballast_api::k8s::{CStorVolumeReplica, labels};
use kube::ResourceExt as _;

use super::Packed;
use crate::ids::{is_witness, pool_of, replaces};

pub(crate) type CachedReplica = Packed<CStorVolumeReplica, ReplicaSummary>;

#[derive(Clone)]
pub(crate) struct ReplicaSummary {
    /// The names of its CStorVolume and CStorPool; empty if the label is missing.
    pub(crate) volume: String,
    pub(crate) pool: String,
    pub(crate) pool_id: Option<PoolId>,
    /// Its Raft id, and that of the replica that is moving to it.
    pub(crate) id: Option<u64>,
    pub(crate) replaces: Option<u64>,
    pub(crate) is_witness: bool,
    pub(crate) is_healthy: bool,
    pub(crate) is_terminating: bool,
}

impl ReplicaSummary {
    pub(crate) fn of(replica: &CStorVolumeReplica) -> Self {
        Self {
            volume: replica.labels().get(labels::CSTOR_VOLUME).cloned().unwrap_or_default(),
            pool: pool_of(replica),
            pool_id: replica.spec.pool_id.parse().ok(),
            id: replica.spec.replicaid.parse().ok(),
            replaces: replaces(replica),
            is_witness: is_witness(replica),
            is_healthy: replica.status.as_ref().is_some_and(|status| status.phase == "Healthy"),
            is_terminating: replica.metadata.deletion_timestamp.is_some(),
        }
    }
}
