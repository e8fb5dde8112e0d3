//! What a leader records to report how far behind a follower is, and why.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ballast_api::ReplicaId;
use tokio::sync::Notify;
use tokio::time::Instant;

const RESOLUTION: Duration = Duration::from_millis(250);
const MAX_SAMPLES: usize = 512;
/// Replication is retried twice a second, so an error that persists is renewed well within this.
const ERROR_LIFETIME: Duration = Duration::from_secs(10);

/// When log entries were applied. Older samples are thinned out, so memory is constant.
pub(crate) struct Timeline(Vec<(u64, Instant)>);

impl Timeline {
    /// Entries that are already applied count as applied `now`.
    pub(crate) fn new(now: Instant) -> Self {
        Self(vec![(0, now)])
    }

    /// Records that a batch that starts at index `first` was applied.
    pub(crate) fn record(&mut self, first: u64, now: Instant) {
        if self.0.last().is_some_and(|(_, at)| now - *at < RESOLUTION) {
            return;
        }
        if self.0.len() == MAX_SAMPLES {
            // Drop the sample that leaves the smallest gap relative to its age.
            let gap = |at: &usize| {
                let (older, newer) = (self.0[at - 1].1, self.0[at + 1].1);
                (newer - older).div_duration_f64(now - newer)
            };
            let densest = (1..MAX_SAMPLES - 1).min_by(|a, b| gap(a).total_cmp(&gap(b)));
            self.0.remove(densest.unwrap_or(1));
        }
        self.0.push((first, now));
    }

    /// The time since entry `index` was applied, rounded up to a sample.
    pub(crate) fn age(&self, index: u64, now: Instant) -> Duration {
        self.0.iter().rfind(|(first, _)| *first <= index).map_or(Duration::ZERO, |(_, at)| now - *at)
    }
}

/// The latest replication error of each follower. Clones share the state.
#[derive(Clone, Default)]
pub(crate) struct ReplicationErrors(Arc<Mutex<BTreeMap<ReplicaId, (Instant, String)>>>, Arc<Notify>);

impl ReplicationErrors {
    pub(crate) fn record(&self, follower: ReplicaId, error: String) {
        self.recent().insert(follower, (Instant::now(), error));
        self.1.notify_one();
    }

    /// Returns when an error has been recorded since the last call.
    pub(crate) async fn recorded(&self) {
        self.1.notified().await;
    }

    pub(crate) fn get(&self, follower: ReplicaId) -> Option<String> {
        self.recent().get(&follower).map(|(_, error)| error.clone())
    }

    fn recent(&self) -> MutexGuard<'_, BTreeMap<ReplicaId, (Instant, String)>> {
        let mut errors = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        errors.retain(|_, (at, _)| at.elapsed() < ERROR_LIFETIME);
        errors
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_time_does_not_count_as_lag() {
        let start = Instant::now();
        let later = start + Duration::from_secs(3600);
        let mut timeline = Timeline::new(start);
        timeline.record(8, later);
        assert_eq!([7, 8, 9].map(|index| timeline.age(index, later).as_secs()), [3600, 0, 0]);
    }

    #[test]
    fn thinning_keeps_ages_within_five_percent() {
        let start = Instant::now();
        let at = |second| start + Duration::from_secs(second);
        let mut timeline = Timeline::new(start);
        (1..=5000).for_each(|second| timeline.record(second, at(second)));
        assert_eq!(timeline.0.len(), MAX_SAMPLES);
        for age in 0..5000 {
            let reported = timeline.age(5000 - age, at(5000)).as_secs();
            assert!((age..=age + age / 20).contains(&reported), "{reported} for {age}");
        }
    }
}
