//! Tells a replication stream that openraft has closed it.
//!
//! openraft polls a closed stream until it ends, and delays purges while the stream reads the log. A stream to a hung
//! follower would never end, and a read that waits for a repair would hold up the Raft core.

use std::future::pending;
use std::sync::{Arc, OnceLock};

use ballast_api::ReplicaId;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::metrics::RaftServerMetrics;
use openraft::type_config::alias::WatchReceiverOf;

use crate::model::types::{Config, LeaderId};

/// A leader's server metrics change only with its vote and the membership, so watching them costs a write nothing.
type Metrics = WatchReceiverOf<Config, RaftServerMetrics<Config>>;

/// Watches one member's leadership.
#[derive(Clone, Default)]
pub(crate) struct Closing(Arc<OnceLock<Metrics>>);

impl Closing {
    pub(crate) fn attach(&self, metrics: Metrics) {
        _ = self.0.set(metrics);
    }

    /// Returns when the leadership that now replicates to `to` has ended, or `to` has left the group.
    pub(super) async fn closed(self, to: ReplicaId) {
        let Some(mut metrics) = self.0.get().cloned() else { return pending().await };
        // The metrics may not show the leadership or the follower yet.
        let mut opened_by = None;
        loop {
            let leader = leader_of(&metrics.borrow_and_update(), to);
            if opened_by.is_some() && leader != opened_by {
                return;
            }
            opened_by = leader;
            if metrics.changed().await.is_err() {
                return;
            }
        }
    }
}

/// This member's id as the leader of `follower`, if it is that.
fn leader_of(metrics: &RaftServerMetrics<Config>, follower: ReplicaId) -> Option<LeaderId> {
    let leads = metrics.state.is_leader() && metrics.membership_config.get_node(&follower.0).is_some();
    leads.then_some(metrics.vote.leader_id)
}
