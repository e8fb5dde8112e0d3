//! Replication to a witness: a voter that stores no data and never leads. It lets two replicas
//! survive one loss.
//!
//! Its log has the leader's entry ids and memberships, with every command blanked. Safety is plain
//! Raft: each quorum includes a data replica, and the witness refuses its vote to a replica whose
//! log is shorter than its own. [`gate`] keeps the witness from getting ahead without need.

mod gate;

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use ballast_api::ReplicaId;
use futures_util::stream::{self, BoxStream, StreamExt as _};
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::raft::AppendEntriesRequest;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{EntryPayload, RaftMetrics};
use tokio::time::{Instant, sleep, timeout};

use crate::model::types::{Config, Entry, Vote};
use gate::{Gate, Release, Voter};

/// How often a held request checks its timeout.
const POLL: Duration = Duration::from_millis(100);
/// A request that is held for this long ends its stream; openraft opens another one.
const MAX_HOLD: Duration = Duration::from_secs(10);
/// No write waits for the witness while all replicas respond, so it gets fewer, larger batches.
const BATCH_DELAY: Duration = Duration::from_millis(10);

type Request = AppendEntriesRequest<Config>;
type Metrics = WatchReceiverOf<Config, RaftMetrics<Config>>;

/// Removes what a witness does not store.
pub(crate) fn strip(entries: &mut [Entry]) {
    for entry in entries.iter_mut().filter(|entry| matches!(entry.payload, EntryPayload::Normal(_))) {
        entry.payload = EntryPayload::Blank;
    }
}

/// The leader's end of the log stream to a witness.
#[derive(Default)]
pub(crate) struct Feed {
    metrics: OnceLock<Metrics>,
    /// The gate and the term that it is for.
    gate: Mutex<(u64, Gate)>,
}

impl Feed {
    pub(crate) fn attach(&self, metrics: Metrics) {
        _ = self.metrics.set(metrics);
    }

    /// The last entry that a witness may have received in `term`.
    pub(crate) fn released(&self, term: u64) -> u64 {
        self.gate(term).1.released()
    }

    /// Strips each request and holds it until the gate opens.
    pub(crate) fn filter(self: Arc<Self>, requests: BoxStream<'static, Request>) -> BoxStream<'static, Request> {
        let next = |(feed, mut requests): (Arc<Self>, BoxStream<'static, Request>)| async move {
            let mut request = requests.next().await?;
            strip(&mut request.entries);
            if let Some(last) = request.entries.last() {
                timeout(MAX_HOLD, feed.hold(request.vote, last.log_id.index)).await.ok()??;
            }
            Some((request, (feed, requests)))
        };
        stream::unfold((self, requests), next).boxed()
    }

    /// `None`: this member no longer leads with `vote`.
    async fn hold(&self, vote: Vote, index: u64) -> Option<()> {
        let mut metrics = self.metrics.get()?.clone();
        let has_backlog = metrics.borrow_watched().last_log_index > Some(index);
        loop {
            let release = self.check(&metrics.borrow_watched(), vote, index)?;
            match release {
                Release::Hold => timeout(POLL, metrics.changed()).await.unwrap_or(Ok(())).ok()?,
                Release::Replicated if !has_backlog => break sleep(BATCH_DELAY).await,
                Release::Replicated | Release::Bypass => break,
            }
        }
        Some(())
    }

    fn check(&self, metrics: &RaftMetrics<Config>, vote: Vote, index: u64) -> Option<Release> {
        // Metrics trail the requests, and must show any membership up to `index`.
        if metrics.vote < vote || (metrics.vote == vote && metrics.last_log_index < Some(index)) {
            return Some(Release::Hold);
        }
        let matched = metrics.replication.as_ref().filter(|_| metrics.vote == vote && metrics.state.is_leader())?;
        let voter = |id: u64| Voter {
            id,
            matched: matched.get(&id).copied().flatten().map_or(0, |id| id.index),
            has_responded: id == metrics.id
                || metrics
                    .heartbeat
                    .as_ref()
                    .is_some_and(|heartbeats| heartbeats.get(&id).is_some_and(Option::is_some)),
        };
        let voters: Vec<_> =
            metrics.membership_config.voter_ids().filter(|id| !ReplicaId(*id).is_witness()).map(voter).collect();
        Some(self.gate(vote.leader_id.term).1.check(index, &voters, Instant::now()))
    }

    fn gate(&self, term: u64) -> MutexGuard<'_, (u64, Gate)> {
        let mut gate = self.gate.lock().unwrap_or_else(PoisonError::into_inner);
        if gate.0 < term {
            *gate = (term, Gate::default());
        }
        gate
    }
}
