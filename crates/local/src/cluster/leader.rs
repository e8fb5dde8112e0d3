//! Sends a change to whichever of a volume's pools leads it.

use ballast_api::SnapshotId;
use ballast_api::control::snapshot_request::Action;
use ballast_api::control::{GrowVolumeRequest, SnapshotRequest};

use super::error::VolumeError;
use super::model::{Member, Volume};
use super::{Cluster, Location, Node};
use crate::rpc::RpcError;

/// What only the leader of a volume's group does.
pub(super) enum Change {
    /// The volume gets so many blocks.
    Grow(u64),
    /// Something is done with a snapshot; `name` is that of a new one.
    Snapshot { action: Action, id: SnapshotId, name: String },
}

impl Change {
    async fn ask(&self, node: &Node, volume: &Volume, member: &Member) -> Result<(), RpcError> {
        let (volume, pool) = (volume.id.to_bytes(), member.pool.to_bytes());
        match self {
            Self::Grow(blocks) => node.rpc.grow_volume(GrowVolumeRequest { volume, pool, blocks: *blocks }).await,
            Self::Snapshot { action, id, name } => {
                let (action, snapshot, name) = ((*action).into(), id.to_bytes(), name.clone());
                node.rpc.change_snapshot(SnapshotRequest { volume, pool, action, snapshot, name }).await
            }
        }
    }
}

impl Cluster {
    /// Asks the pools of a volume, one after another, until one of them leads it. Where nobody knows what came of the question, going back to a
    /// snapshot is not asked of another one: it could be done a second time, after somebody has written again.
    pub(super) async fn ask_leader(&self, volume: &Volume, change: &Change) -> Result<(), VolumeError> {
        let mut refused = None;
        for member in &volume.members {
            let Location::Here(node) = self.locate(member.pool) else { continue };
            match change.ask(node, volume, member).await {
                Ok(()) => return Ok(()),
                // It does not lead, or is not there: another one does.
                Err(RpcError::Refused { status, .. }) if status.code() == tonic::Code::FailedPrecondition => {}
                Err(RpcError::Connect { .. }) => {}
                Err(error) if matches!(change, Change::Snapshot { action: Action::Rollback, .. }) => {
                    return Err(VolumeError::Rpc(error));
                }
                Err(RpcError::Refused { status, .. }) if status.code() == tonic::Code::Unavailable => {}
                Err(error) => refused = Some(error),
            }
        }
        Err(refused.map_or_else(|| VolumeError::NoLeader { name: volume.name.clone() }, VolumeError::Rpc))
    }
}
