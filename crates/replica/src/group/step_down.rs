//! A leader that has committed its own removal hands over to a voter, and stops leading.
//!
//! openraft can do this too, but its task wakes at each append on every follower, and it may choose a witness.

use std::time::Duration;

use ballast_api::ReplicaId;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::metrics::RaftServerMetrics;
use tokio::time::sleep;

use crate::model::settings::HEARTBEAT_MS;
use crate::model::types::Config;
use crate::storage::Raft;

/// The followers learn meanwhile that the removal is committed.
const COMMIT_WAIT: Duration = Duration::from_millis(150);
/// The time for the transfer's messages to leave.
const TRANSFER_WAIT: Duration = Duration::from_millis(HEARTBEAT_MS);

/// Runs until the member stops.
pub(super) async fn step_down_when_removed(raft: Raft) {
    let (mut votes, mut metrics) = (raft.watch_vote_progress(), raft.server_metrics());
    loop {
        if is_removed_leader(&metrics.borrow_and_update()) {
            sleep(COMMIT_WAIT).await;
            step_down(&raft).await;
        }
        // A follower's metrics change with each append, so it waits for a vote instead.
        let may_lead = votes.get().is_some_and(|vote| vote.leader_id.node_id == *raft.node_id());
        let changed = tokio::select! {
            biased;
            changed = votes.changed() => changed,
            changed = metrics.changed(), if may_lead => changed,
        };
        if changed.is_err() {
            return;
        }
    }
}

fn is_removed_leader(metrics: &RaftServerMetrics<Config>) -> bool {
    metrics.state.is_leader()
        && metrics.membership_config.get_node(&metrics.id).is_none()
        && metrics.committed_membership_config == metrics.membership_config
}

async fn step_down(raft: &Raft) {
    let removed = raft.server_metrics().borrow_watched().clone();
    if !is_removed_leader(&removed) {
        return;
    }
    let matched = raft.metrics().borrow_watched().replication.clone().unwrap_or_default();
    let voters = removed.membership_config.voter_ids().filter(|id| !ReplicaId(*id).is_witness());
    // An error means that the member has stopped.
    if let Some(successor) = voters.max_by_key(|id| matched.get(id).copied().flatten()) {
        _ = raft.trigger().transfer_leader(successor).await;
    }
    sleep(TRANSFER_WAIT).await;
    _ = raft.trigger().refresh_server_state(Some(removed.vote), *removed.membership_config.log_id()).await;
}
