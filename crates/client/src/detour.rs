//! Decides when the client requests a leadership transfer to a follower. No I/O.
//!
//! The group cannot detect that the target is unable to use its leader: the route between them may
//! be down, or may drop large packets. After two failures through a pool without progress in
//! between, the client stops following hints to that pool. It sends `TakeLead` to the replica that
//! gave the hint.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ballast_api::PoolId;

/// Failures through a leader before the client tries to replace it.
const FAILURE_THRESHOLD: u32 = 2;
/// The minimum time from the end of a request to the next one to that replica. Its hints are followed in the meantime.
const REQUEST_INTERVAL: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(crate) struct Detours {
    failures: BTreeMap<PoolId, u32>,
    last_request: BTreeMap<PoolId, Instant>,
    /// The pools that failed or were asked to lead, in the order of their last such event.
    tried: Vec<PoolId>,
}

impl Detours {
    fn note_tried(&mut self, pool: PoolId) {
        self.tried.retain(|other| *other != pool);
        self.tried.push(pool);
    }

    /// Returns the number of failures through `pool` since the last progress.
    pub(crate) fn note_failure(&mut self, pool: PoolId) -> u32 {
        self.note_tried(pool);
        let failures = self.failures.entry(pool).or_default();
        *failures = failures.saturating_add(1);
        *failures
    }

    /// Records that `pool` responded as a follower. Its earlier failures may have been a restart,
    /// so it gets one more attempt if it is elected.
    pub(crate) fn note_follower(&mut self, pool: PoolId) {
        self.failures.entry(pool).and_modify(|failures| *failures = (FAILURE_THRESHOLD - 1).min(*failures));
    }

    pub(crate) fn note_progress(&mut self) {
        self.failures.clear();
        self.last_request.clear();
        self.tried.clear();
    }

    /// Whether to request that `follower` replace `leader`. Returning `true` records the request.
    pub(crate) fn should_request(&mut self, follower: PoolId, leader: PoolId, now: Instant) -> bool {
        let failures = |pool| self.failures.get(&pool).copied().unwrap_or(0);
        let is_due = self.last_request.get(&follower).is_none_or(|at| now.duration_since(*at) >= REQUEST_INTERVAL);
        let is_needed = is_due && failures(leader) >= FAILURE_THRESHOLD;
        if is_needed {
            self.last_request.insert(follower, now);
            self.note_tried(follower);
        }
        is_needed
    }

    /// Restarts the interval. A request that outlasts it would be due again at once, and the leader would
    /// never get another try.
    pub(crate) fn note_request_ended(&mut self, follower: PoolId, now: Instant) {
        self.last_request.insert(follower, now);
    }

    /// Whether to ignore hints to `leader`, because another replica has not been tried since it last failed.
    pub(crate) fn prefers_others(&self, leader: PoolId, replicas: &[PoolId]) -> bool {
        let position = |pool: PoolId| self.tried.iter().position(|other| *other == pool);
        let is_untried = |pool: &PoolId| position(*pool) < position(leader);
        self.failures.get(&leader).is_some_and(|failures| *failures >= FAILURE_THRESHOLD)
            && replicas.iter().any(is_untried)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_with_an_old_failure_is_asked_after_the_witness_has_refused() {
        let mut detours = Detours::default();
        let replicas @ [leader, witness, follower] = [(); 3].map(|()| PoolId::random());
        for pool in [follower, leader, leader] {
            detours.note_failure(pool);
        }
        assert!(detours.should_request(witness, leader, Instant::now()));
        assert!(detours.prefers_others(leader, &replicas));
        assert!(detours.should_request(follower, leader, Instant::now()));
        assert!(!detours.prefers_others(leader, &replicas));
    }

    #[test]
    fn failures_during_a_restart_do_not_move_the_leader() {
        let (mut detours, leader, follower) = (Detours::default(), PoolId::random(), PoolId::random());
        for _ in 0..5 {
            detours.note_failure(leader);
        }
        detours.note_follower(leader);
        assert!(!detours.should_request(follower, leader, Instant::now()));
        detours.note_failure(leader);
        assert!(detours.should_request(follower, leader, Instant::now()));
    }
}
