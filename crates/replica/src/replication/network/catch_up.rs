//! Chooses how a member that is behind the log catches up.

use std::sync::Arc;

use ballast_api::protocol;
use openraft::OptionalSend;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{NetSnapshot, RPCOption};
use openraft::raft::SnapshotResponse;

use super::Client;
use crate::model::types::{Config, Vote};
use crate::rebuild::delta::send::{self as delta, Rebuild};
use crate::rebuild::full::send::{SendError, send, send_to_witness};
use crate::replication::pipeline::rpc_error;
use crate::storage::raft_snapshot::{RebuildData, Snapshot};
use crate::transport::link::Link;

/// After a rebuild, openraft resends the log since its Raft snapshot. If that has more blocks than
/// this, a newer Raft snapshot is worth its checkpoint.
const STALE_BLOCKS: u64 = 1024;

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Delta(#[from] delta::Error),
    #[error(transparent)]
    Full(#[from] SendError),
    #[error("the leader's pool has no space for the blocks overwritten during the rebuild")]
    Aborted,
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
        // An older member could become the leader, and could not resume a delta rebuild.
        let is_old = |pool| {
            directory
                .link(pool)
                .is_ok_and(|link| link.protocol().is_some_and(|version| version < protocol::DELTA_REBUILD))
        };
        if is_old(self.pool) || snapshot.meta.last_membership.nodes().any(|(_, node)| is_old(node.pool)) {
            return tokio::select! {
                () = network.transfers.given_up() => Err(Error::Aborted),
                sent = send(link, directory, network.volume, &transfer, vote, snapshot) => Ok(sent?),
            };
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
        let rebuild =
            Rebuild { replica, directory, link, channel, transfer: &transfer, vote, needed, obstacle, rate, delivered };
        let result = rebuild.run().await;
        if let Err(delta::Error::LastCopy { lba, crc }) = result {
            self.obstacle = Some((lba, crc));
        }
        let vote = result?;
        network.escalation.ended(self.to, rate);
        Ok(vote)
    }
}
