//! Chooses how a member that is behind the log catches up.

use std::sync::Arc;

use ballast_api::{ReplicaId, protocol};
use ballast_pool::PoolError;
use openraft::OptionalSend;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{NetSnapshot, RPCOption};
use openraft::raft::SnapshotResponse;

use super::Client;
use crate::model::types::{Config, Vote};
use crate::rebuild::delta::send::{self as delta, Rebuild};
use crate::rebuild::full::send::{SendError, send, send_to_witness};
use crate::rebuild::transfers::Transfer;
use crate::replication::pipeline::rpc_error;
use crate::storage::raft_snapshot::{RebuildData, Snapshot};
use crate::transport::link::Link;

/// After a rebuild, openraft resends the log since its Raft snapshot. If that has more blocks than
/// this, a newer Raft snapshot is worth its checkpoint.
const STALE_BLOCKS: u64 = 1024;
/// After this many failed attempts to rebuild a receiver beside its old contents, it is emptied instead.
const MAX_ATTEMPTS_BESIDE: u8 = 5;

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Delta(#[from] delta::Error),
    #[error(transparent)]
    Full(#[from] SendError),
    #[error("the leader's pool has no space for the blocks overwritten during the rebuild")]
    Aborted,
    #[error("the leader has lost a part of its block map, and would replace good blocks with lost ones")]
    LostLeaves,
}

impl Error {
    /// The text for the member's status; `None` for the normal steps of a rebuild under load.
    fn status(&self) -> Option<String> {
        match self {
            Self::Delta(error) if error.is_transient() => None,
            Self::Full(SendError::GoesOn | SendError::Outdated) => None,
            Self::Full(SendError::Refused(status)) => Some(status.message().to_owned()),
            other => Some(other.to_string()),
        }
    }
}

impl NetSnapshot<Config> for Client {
    type SnapshotData = RebuildData;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Config>, StreamingError<Config>> {
        let link = self.link().map_err(rpc_error)?;
        // This is retried for as long as the member is offline, so it must fail cheaply.
        link.reach().await.map_err(rpc_error)?;
        self.check_not_reverted().map_err(RPCError::from)?;
        let sent = tokio::select! {
            sent = self.catch_up(&link, vote, snapshot) => sent,
            closed = cancel => return Err(closed.into()),
        };
        sent.map(SnapshotResponse::new).map_err(|error| {
            if let Some(text) = error.status() {
                self.network.errors.record(self.to, text);
            }
            RPCError::Unreachable(Unreachable::new(&error)).into()
        })
    }
}

impl Client {
    async fn catch_up(&mut self, link: &Arc<Link>, vote: Vote, snapshot: Snapshot) -> Result<Vote, Error> {
        let RebuildData::Local { replica, .. } = &snapshot.snapshot else { return Err(SendError::NotLocal.into()) };
        let (network, needed) = (&self.network, snapshot.meta.last_log_id);
        let (directory, at) = (&network.directory, needed.map_or(0, |id| id.index));
        // Until this is dropped, the log is retained and the status shows the rebuild.
        let transfer = network.transfers.begin(self.to, at);
        if self.to.is_witness() {
            return Ok(send_to_witness(link, replica, self.to, vote, &snapshot.meta).await?);
        }
        if replica.has_lost_leaves() {
            return Err(Error::LostLeaves);
        }
        // An older member could become the leader, and could not resume a delta rebuild.
        let is_old = |pool| {
            directory
                .link(pool)
                .is_ok_and(|link| link.protocol().is_some_and(|version| version < protocol::DELTA_REBUILD))
        };
        if is_old(self.pool) || snapshot.meta.last_membership.nodes().any(|(_, node)| is_old(node.pool)) {
            return self.send_whole(link, &transfer, vote, snapshot).await;
        }
        if !std::mem::take(&mut self.has_checkpointed) && replica.log_blocks(at + 1..u64::MAX) > STALE_BLOCKS {
            replica.checkpoint().await.map_err(SendError::from)?;
            self.has_checkpointed = true;
            return Err(SendError::Outdated.into());
        }
        let channel = link.bulk_channel().await.map_err(SendError::from)?;
        let rate = network.escalation.rate(self.to, replica.pool().rebuild_rate());
        let delivered = &|blocks| network.pacer.delivered(self.to, blocks, false);
        let obstacle = self.obstacle.take();
        let membership = &snapshot.meta.last_membership;
        let mut others = Vec::from_iter(membership.nodes().map(|(id, node)| (ReplicaId(*id), node.pool)));
        others.retain(|(id, _)| membership.voter_ids().any(|voter| voter == id.0) && !id.is_witness());
        others.retain(|(id, _)| ![self.to.0, vote.leader_id.node_id].contains(&id.0));
        let spares_second_copy = self.attempts_beside < MAX_ATTEMPTS_BESIDE;
        let rebuild = Rebuild {
            replica,
            directory,
            link,
            channel,
            transfer: &transfer,
            vote,
            needed,
            obstacle,
            others,
            pool: self.pool,
            spares_second_copy,
            rate,
            delivered,
        };
        let result = match rebuild.run().await {
            Err(delta::Error::SecondCopy) => self.send_whole(link, &transfer, vote, snapshot).await,
            result => {
                if result.is_ok() || !spares_second_copy {
                    transfer.abandon_round();
                }
                result.map_err(Error::from)
            }
        };
        match &result {
            Ok(_) => {
                self.attempts_beside = 0;
                network.escalation.ended(self.to, rate);
            }
            Err(Error::Delta(delta::Error::LastCopy { lba, crc })) => self.obstacle = Some((*lba, *crc)),
            Err(Error::Delta(_) | Error::Full(SendError::GoesOn | SendError::Link(_))) => {}
            // Only a delta rebuild can carry a lost block.
            Err(Error::Full(SendError::Read(PoolError::Corrupt { .. }))) => self.attempts_beside = MAX_ATTEMPTS_BESIDE,
            Err(_) => self.attempts_beside += 1,
        }
        result
    }

    /// The receiver keeps its old contents until the new ones are complete.
    async fn send_whole(
        &self,
        link: &Link,
        transfer: &Transfer,
        vote: Vote,
        snapshot: Snapshot,
    ) -> Result<Vote, Error> {
        let network = &self.network;
        tokio::select! {
            () = network.transfers.given_up() => Err(Error::Aborted),
            sent = send(link, &network.directory, network.volume, transfer, vote, snapshot) => Ok(sent?),
        }
    }
}
