//! Decides when the client asks a follower to take the lead. No I/O.
//!
//! The group cannot see that its leader is useless to the target: the route between them may be down,
//! or may drop large packets. After two failures through a pool without any progress in between, the
//! client stops following hints to it, and asks the replica that gave the hint to take over.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ballast_api::PoolId;

const FAILURES: u32 = 2;
/// The same replica is asked again only after this long. Meanwhile its hints are followed.
const ASK_EVERY: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(crate) struct Detours {
    failures: BTreeMap<PoolId, u32>,
    asked: BTreeMap<PoolId, Instant>,
}

impl Detours {
    /// Returns the number of failures through `pool` since the last progress.
    pub(crate) fn note_failure(&mut self, pool: PoolId) -> u32 {
        let failures = self.failures.entry(pool).or_default();
        *failures = failures.saturating_add(1);
        *failures
    }

    /// `pool` responds and does not lead. Its earlier failures may have been a restart, so it gets one
    /// more try if it is elected.
    pub(crate) fn note_follower(&mut self, pool: PoolId) {
        self.failures.entry(pool).and_modify(|failures| *failures = (FAILURES - 1).min(*failures));
    }

    pub(crate) fn note_progress(&mut self) {
        self.failures.clear();
        self.asked.clear();
    }

    /// Whether to ask `follower`, which has named `leader`, to take over. `true` counts as asking.
    pub(crate) fn should_ask(&mut self, follower: PoolId, leader: PoolId, now: Instant) -> bool {
        let failures = |pool| self.failures.get(&pool).copied().unwrap_or(0);
        let is_due = self.asked.get(&follower).is_none_or(|at| now.duration_since(*at) >= ASK_EVERY);
        let asks = is_due && failures(leader) >= FAILURES;
        if asks {
            self.asked.insert(follower, now);
        }
        asks
    }

    /// Whether hints to `leader` are pointless while another of `replicas` has not been asked yet.
    pub(crate) fn prefers_others(&self, leader: PoolId, replicas: &[PoolId]) -> bool {
        let is_untried =
            |pool: &PoolId| *pool != leader && !self.asked.contains_key(pool) && !self.failures.contains_key(pool);
        self.failures.get(&leader).is_some_and(|failures| *failures >= FAILURES) && replicas.iter().any(is_untried)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_during_a_restart_do_not_move_the_leader() {
        let (mut detours, leader, follower) = (Detours::default(), PoolId::random(), PoolId::random());
        for _ in 0..5 {
            detours.note_failure(leader);
        }
        detours.note_follower(leader);
        assert!(!detours.should_ask(follower, leader, Instant::now()));
        detours.note_failure(leader);
        assert!(detours.should_ask(follower, leader, Instant::now()));
    }
}
