//! Background work that keeps this replica able to rebuild the others.

use std::time::Duration;

use ballast_api::replica::rebuild_client::RebuildClient;
use ballast_api::replica::{PositionReply, PositionRequest};
use ballast_api::{PoolId, ReplicaId};
use ballast_pool::Replica;
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::model::lag::ReplicationErrors;
use crate::storage::Raft;
use crate::transport::directory::Directory;

const TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between two rounds of position queries.
const PAUSE: Duration = Duration::from_secs(1);

pub(crate) struct Watch {
    pub store: Replica,
    pub raft: Raft,
    pub directory: Directory,
    pub errors: ReplicationErrors,
    /// Requests a log purge up to an entry; see `LogStore::unreadable`.
    pub purge: watch::Sender<u64>,
}

impl Watch {
    pub(crate) async fn run(self) {
        tokio::join!(self.release_births(), self.resume_rebuilds());
    }

    /// After each checkpoint, stops tracking the changes that every replica has. Followers do this
    /// too, because any of them may become the source of a rebuild.
    async fn release_births(&self) {
        let mut checkpoints = self.store.checkpointed();
        while checkpoints.changed().await.is_ok() {
            let mut common = checkpoints.borrow().map_or(0, |mark| mark.index);
            for peer in self.peers() {
                common = common.min(self.position(peer).await.map_or(0, |position| position.checkpointed));
            }
            // A former member may return with a lost block, and only an exact birth identifies that copy.
            if !self.store.known_damage().is_empty() {
                common = 0;
            }
            self.store.track_changes_after(common);
            sleep(PAUSE).await;
        }
    }

    /// Takes over rebuilds that an earlier leader left unfinished.
    async fn resume_rebuilds(&self) {
        loop {
            self.errors.recorded().await;
            for peer in self.peers().into_iter().filter(|(id, _)| self.errors.get(*id).is_some()) {
                if let Some(position) = self.position(peer).await {
                    self.resume(position).await;
                }
            }
            sleep(PAUSE).await;
        }
    }

    async fn resume(&self, peer: PositionReply) {
        if self.store.applied().is_none_or(|mark| mark.index < peer.newest) {
            sleep(PAUSE).await;
            return self.learn_commit(peer.newest).await;
        }
        // openraft starts a rebuild only for a follower whose next entry is purged.
        let next = peer.newest.min(peer.last + 1);
        if peer.rebuilding && self.store.log_state().purged.is_none_or(|mark| mark.index < next) {
            self.purge.send_modify(|entry| *entry = next.max(*entry));
        }
    }

    /// Records entry `index` as committed, because the peer has its data. A new leader may lack
    /// that commit index, and may need this same peer to commit anything. openraft reads a commit
    /// index only at startup, so the member stops, and `Members::keep_running` restarts it.
    async fn learn_commit(&self, index: u64) {
        let is_newer = self.store.committed().is_none_or(|mark| mark.index < index);
        let Some(mark) = self.store.log_mark(index).filter(|_| is_newer) else { return };
        // A deposed leader can have another entry at this index, so a quorum must confirm it first.
        if self.raft.get_read_linearizer(openraft::ReadPolicy::ReadIndex).await.is_ok()
            && self.store.log_mark(index) == Some(mark)
        {
            tracing::warn!(volume = %self.store.volume(), index, "restarting the leader to resume a rebuild");
            self.store.note_committed(mark);
            _ = self.raft.shutdown().await;
        }
    }

    fn peers(&self) -> Vec<(ReplicaId, PoolId)> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.membership_config.nodes().map(|(id, node)| (ReplicaId(*id), node.pool));
        members.filter(|(id, _)| id.0 != metrics.id && !id.is_witness()).collect()
    }

    async fn position(&self, (id, pool): (ReplicaId, PoolId)) -> Option<PositionReply> {
        let query = async {
            let mut client = RebuildClient::new(self.directory.link(pool).ok()?.bulk_channel().await.ok()?);
            client.position(PositionRequest { volume: self.store.volume().to_bytes(), to: id.0 }).await.ok()
        };
        Some(timeout(TIMEOUT, query).await.ok()??.into_inner())
    }
}
