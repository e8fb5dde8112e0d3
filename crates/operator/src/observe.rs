//! The latest observed status of each pool and target. The pool controller records the pools'
//! status, and the volume controller bases its decisions on it.
//!
//! Observations are kept in memory only; a restarted operator polls again. Nothing is inferred
//! about a pool that has not been polled yet.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use ballast_api::control::{PoolReport, PoolStatus, ReplicaStatus};
use ballast_api::{PoolId, VolumeId};
use tokio::time::Instant;

pub use crate::compat::observe::*;

/// The age at which an observation expires, after which an unresponsive pool is reported as
/// Unknown. It is longer than two status timeouts.
pub const STALE: Duration = Duration::from_secs(10);

/// A pool's response to a status poll.
#[derive(Clone, Debug)]
pub struct Observation {
    /// The id that the pool reported.
    pub id: PoolId,
    /// The reported status.
    pub status: Arc<PoolStatus>,
    /// When the request was sent.
    pub at: Instant,
}

/// The polling state of one pool.
#[derive(Clone, Debug)]
struct Entry {
    observation: Option<Observation>,
    /// What came with the observation. Its `status` is empty.
    report: Arc<PoolReport>,
    /// The time of the first poll.
    first_polled: Instant,
    /// The time of the latest poll, if it failed. An outage is measured up to this time, because a
    /// period without polls is no evidence of one.
    failed_at: Option<Instant>,
    error: String,
}

/// The latest observation of each pool, by CStorPool name. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct Observations {
    pools: Arc<RwLock<HashMap<String, Entry>>>,
}

impl Observations {
    /// Records the response to a poll sent at `sent_at`. Responses may arrive out of order; the
    /// response to the later poll wins.
    pub fn record_response(&self, pool: &str, id: PoolId, status: PoolStatus, sent_at: Instant) {
        let mut report = PoolReport::default();
        report.status = Some(status);
        self.record_report(pool, id, report, sent_at);
    }

    /// Like [`Self::record_response`], with the additions of a report.
    pub(crate) fn record_report(&self, pool: &str, id: PoolId, mut report: PoolReport, sent_at: Instant) {
        let mut status = report.status.take().unwrap_or_default();
        // A clone has no spare capacity.
        status.replicas = status.replicas.to_vec();
        let report = Arc::new(report);
        let observation = Some(Observation { id, status: Arc::new(status), at: sent_at });
        let mut pools = self.pools.write().unwrap_or_else(PoisonError::into_inner);
        let entry = pools.get(pool);
        if entry.and_then(|entry| entry.observation.as_ref()).is_some_and(|observation| observation.at > sent_at) {
            return;
        }
        let first_polled = entry.map_or(sent_at, |entry| entry.first_polled);
        pools.insert(
            pool.to_owned(),
            Entry { observation, report, first_polled, failed_at: None, error: String::new() },
        );
    }

    /// Records a failed poll.
    pub fn record_failure(&self, pool: &str, error: String) {
        let mut pools = self.pools.write().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        let new = Entry {
            observation: None,
            report: Arc::default(),
            first_polled: now,
            failed_at: None,
            error: String::new(),
        };
        let entry = pools.entry(pool.to_owned()).or_insert(new);
        (entry.failed_at, entry.error) = (Some(now), error);
    }

    /// Removes the entry of a deleted pool.
    pub fn forget(&self, pool: &str) {
        self.pools.write().unwrap_or_else(PoisonError::into_inner).remove(pool);
    }

    pub(crate) fn was_polled(&self, pool: &str) -> bool {
        self.pools.read().unwrap_or_else(PoisonError::into_inner).contains_key(pool)
    }

    /// The pool's latest observation, if it is younger than [`STALE`].
    pub fn fresh(&self, pool: &str) -> Option<Observation> {
        self.last(pool).filter(|observation| observation.at.elapsed() < STALE)
    }

    /// The additions to the pool's fresh observation.
    pub(crate) fn report(&self, pool: &str) -> Option<Arc<PoolReport>> {
        self.fresh(pool)?;
        Some(self.pools.read().unwrap_or_else(PoisonError::into_inner).get(pool)?.report.clone())
    }

    /// The pool's latest observation, regardless of its age.
    pub fn last(&self, pool: &str) -> Option<Observation> {
        self.pools.read().unwrap_or_else(PoisonError::into_inner).get(pool)?.observation.clone()
    }

    /// How long the pool has been unresponsive, and the last error. `None` unless the latest poll
    /// failed and the outage has lasted for at least [`STALE`].
    pub fn outage(&self, pool: &str) -> Option<(Duration, String)> {
        let pools = self.pools.read().unwrap_or_else(PoisonError::into_inner);
        let entry = pools.get(pool)?;
        let start = entry.observation.as_ref().map_or(entry.first_polled, |observation| observation.at);
        let duration = entry.failed_at?.duration_since(start);
        (duration >= STALE).then(|| (duration, entry.error.clone()))
    }

    /// The highest Raft id that any pool has reported for the volume's group; 0 if there is none.
    pub fn highest_replica(&self, volume: VolumeId) -> u64 {
        let pools = self.pools.read().unwrap_or_else(PoisonError::into_inner);
        let statuses = pools
            .values()
            .filter_map(|entry| entry.observation.as_ref())
            .flat_map(|observation| &observation.status.replicas);
        let of_volume = statuses.filter(|replica| replica.volume[..] == volume.as_bytes()[..]);
        let ids =
            of_volume.flat_map(|replica| replica.members.iter().map(|member| member.replica).chain([replica.replica]));
        ids.map(|id| ballast_api::ReplicaId(id).number()).max().unwrap_or(0)
    }

    /// The volume's replicas in all fresh observations, with the names of their pools.
    pub(crate) fn replicas(&self, volume: VolumeId) -> Vec<(String, ReplicaStatus)> {
        let names: Vec<String> = self.pools.read().unwrap_or_else(PoisonError::into_inner).keys().cloned().collect();
        names.into_iter().filter_map(|name| self.replica(&name, volume).map(|status| (name, status))).collect()
    }

    /// The status of the volume's replica in `pool`, from a fresh observation.
    pub fn replica(&self, pool: &str, volume: VolumeId) -> Option<ReplicaStatus> {
        let observation = self.fresh(pool)?;
        observation.status.replicas.iter().find(|replica| replica.volume[..] == volume.as_bytes()[..]).cloned()
    }
}

/// When each volume's target was last seen serving.
#[derive(Debug, Default)]
pub struct Heartbeats {
    last: Mutex<HashMap<String, Instant>>,
}

impl Heartbeats {
    /// Records whether the volume's target is serving. Returns the length of the outage once it has
    /// reached [`STALE`], so that a single late response is not reported.
    pub fn record_poll(&self, volume: &str, serves: bool) -> Option<Duration> {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        let at = last.entry(volume.to_owned()).or_insert_with(Instant::now);
        if serves {
            *at = Instant::now();
        }
        let outage = at.elapsed();
        (outage >= STALE).then_some(outage)
    }

    /// Removes the entry of a volume that is no longer polled.
    pub fn forget(&self, volume: &str) {
        self.last.lock().unwrap_or_else(PoisonError::into_inner).remove(volume);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn observations_expire_and_only_failed_polls_count_as_an_outage() {
        let pools = Observations::default();
        assert!(pools.fresh("a").is_none() && pools.outage("a").is_none());
        let sent_at = Instant::now();
        pools.record_response("a", PoolId::from_bytes([1; 16]), PoolStatus::default(), sent_at);
        pools.record_response(
            "a",
            PoolId::from_bytes([2; 16]),
            PoolStatus::default(),
            sent_at - Duration::from_secs(1),
        );
        assert_eq!(pools.last("a").map(|observation| observation.id), Some(PoolId::from_bytes([1; 16])));
        tokio::time::advance(Duration::from_secs(9)).await;
        pools.record_failure("a", String::from("refused"));
        assert!(pools.fresh("a").is_some() && pools.outage("a").is_none());
        tokio::time::advance(Duration::from_secs(1)).await;
        assert!(pools.fresh("a").is_none() && pools.last("a").is_some());
        assert!(pools.outage("a").is_none(), "no poll has failed since the observation expired");
        pools.record_failure("a", String::from("refused"));
        assert_eq!(pools.outage("a"), Some((Duration::from_secs(10), String::from("refused"))));
        // For a pool that has never responded, the outage starts at the first poll.
        pools.record_failure("b", String::from("no route"));
        assert!(pools.outage("b").is_none());
        tokio::time::advance(STALE).await;
        pools.record_failure("b", String::from("no route"));
        assert!(pools.outage("b").is_some());
        pools.forget("b");
        assert!(pools.outage("b").is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn a_target_outage_is_reported_only_after_the_stale_period() {
        let targets = Heartbeats::default();
        assert_eq!(targets.record_poll("v", false), None);
        tokio::time::advance(Duration::from_secs(6)).await;
        assert_eq!(targets.record_poll("v", true), None);
        tokio::time::advance(Duration::from_secs(6)).await;
        assert_eq!(targets.record_poll("v", false), None);
        tokio::time::advance(Duration::from_secs(4)).await;
        assert_eq!(targets.record_poll("v", false), Some(Duration::from_secs(10)));
        assert_eq!(targets.record_poll("v", true), None);
    }
}
