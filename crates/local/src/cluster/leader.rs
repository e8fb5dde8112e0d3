//! Finds a volume's leader, and sends it changes.

use ballast_api::control::snapshot_request::Action;
use ballast_api::control::{
    FreezeHistoryRequest, GrowVolumeRequest, PoolStatus, ReplicaStatus, RewindWindowRequest, SnapshotAtRequest,
    SnapshotRequest,
};
use ballast_api::{PoolId, SnapshotId};
use ballast_planner::internal::lineage::{self, Roster};

use super::error::VolumeError;
use super::model::{Member, Volume};
use super::{Cluster, Location, Node, Scans};
use crate::rpc::RpcError;

/// A change that only the leader of a volume's group accepts.
pub(super) enum Change {
    /// Grows the volume to this many blocks.
    Grow(u64),
    /// A snapshot operation. `name` is used only for a new snapshot.
    Snapshot { action: Action, id: SnapshotId, name: String },
    /// Sets the rewind window.
    RewindWindow { window_s: u32, budget_bytes: u64 },
    /// Freezes or releases the history.
    Freeze { frozen: bool },
    /// Turns a past second into a snapshot.
    SnapshotAt { id: SnapshotId, name: String, time_s: u64 },
}

/// The replicas of `volume` in these pools.
pub(super) fn replicas_in<'a>(
    pools: impl Iterator<Item = (PoolId, &'a PoolStatus)>,
    volume: &Volume,
) -> Vec<(PoolId, &'a ReplicaStatus)> {
    let all = pools.flat_map(|(pool, status)| status.replicas.iter().map(move |replica| (pool, replica)));
    all.filter(|(_, replica)| replica.volume[..] == volume.id.as_bytes()[..]).collect()
}

/// The replicas of `volume` in the pools that responded.
pub(super) fn replicas_of<'a>(volume: &Volume, scans: &'a Scans) -> Vec<(PoolId, &'a ReplicaStatus)> {
    replicas_in(scans.iter().map(|(scan, status)| (scan.pool, status)), volume)
}

/// The volume's leader among its `replicas`, and its pool.
pub(super) fn leader_among<'a>(
    replicas: &[(PoolId, &'a ReplicaStatus)],
    volume: &Volume,
) -> Option<(PoolId, &'a ReplicaStatus)> {
    let is_recorded = |status: &ReplicaStatus| volume.members.iter().any(|member| member.replica.0 == status.replica);
    let leader = lineage::leader(replicas.iter().copied(), is_recorded);
    leader.filter(|(_, leader)| !volume.roster().supersedes(&Roster::voters(leader)))
}

/// The volume's leader among the pools that responded, and its pool.
pub(super) fn leader_of<'a>(volume: &Volume, scans: &'a Scans) -> Option<(PoolId, &'a ReplicaStatus)> {
    leader_among(&replicas_of(volume, scans), volume)
}

impl Change {
    async fn send(&self, node: &Node, volume: &Volume, member: &Member) -> Result<(), RpcError> {
        let (volume, pool) = (volume.id.to_bytes(), member.pool.to_bytes());
        match self {
            Self::Grow(blocks) => node.rpc.grow_volume(GrowVolumeRequest { volume, pool, blocks: *blocks }).await,
            Self::Snapshot { action, id, name } => {
                let (action, snapshot, name) = ((*action).into(), id.to_bytes(), name.clone());
                node.rpc.change_snapshot(SnapshotRequest { volume, pool, action, snapshot, name }).await
            }
            &Self::RewindWindow { window_s, budget_bytes } => {
                node.rpc.set_rewind_window(RewindWindowRequest { volume, pool, window_s, budget_bytes }).await
            }
            Self::Freeze { frozen } => {
                let mut request = FreezeHistoryRequest::default();
                request.volume = volume;
                request.pool = pool;
                request.frozen = *frozen;
                node.rpc.freeze_history(request).await
            }
            Self::SnapshotAt { id, name, time_s } => {
                let (snapshot, name, time_s) = (id.to_bytes(), name.clone(), *time_s);
                node.rpc.snapshot_at(SnapshotAtRequest { volume, pool, snapshot, name, time_s }).await
            }
        }
    }
}

impl Cluster {
    /// Tries the volume's pools in turn until the leader accepts `change`.
    ///
    /// A rollback with an unknown outcome is not sent to another pool. It could be applied a second
    /// time, after new writes.
    pub(super) async fn send_to_leader(&self, volume: &Volume, change: &Change) -> Result<(), VolumeError> {
        let mut last_error = None;
        for member in &volume.members {
            let Location::Here(node) = self.locate(member.pool) else { continue };
            match change.send(node, volume, member).await {
                Ok(()) => return Ok(()),
                // This pool is not the leader or is unreachable; try the next.
                Err(RpcError::Refused { status, .. }) if status.code() == tonic::Code::FailedPrecondition => {}
                Err(RpcError::Connect { .. }) => {}
                Err(error) if matches!(change, Change::Snapshot { action: Action::Rollback, .. }) => {
                    return Err(VolumeError::Rpc(error));
                }
                Err(RpcError::Refused { status, .. }) if status.code() == tonic::Code::Unavailable => {}
                Err(error) => last_error = Some(error),
            }
        }
        Err(last_error.map_or_else(|| VolumeError::NoLeader { name: volume.name.clone() }, VolumeError::Rpc))
    }
}
