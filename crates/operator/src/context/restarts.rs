//! Limits the rate of pod restarts.
//!
//! One pod of each kind may restart per [`INTERVAL`]. Each target that serves again after its restart permits
//! two more, on other nodes. A good image therefore reaches all nodes quickly, and a bad one spreads slowly.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// Lets the failure of one restart become visible before the next.
const INTERVAL: Duration = Duration::from_secs(20);
const MAX_PERMITS: usize = 64;
/// Permits say nothing about a later change.
const PERMIT_LIFETIME: Duration = Duration::from_secs(60);
/// A target that takes longer to recover suspends all permits, until it is forgotten.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
const FORGET: Duration = Duration::from_secs(600);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Restart {
    Pool,
    NfsServer,
    Target,
    TargetOn(String),
}

#[derive(Debug)]
struct Unconfirmed {
    since: Instant,
    had_session: bool,
}

#[derive(Debug, Default)]
struct State {
    recent: HashMap<Restart, Instant>,
    /// The volumes whose restarted target does not serve yet.
    unconfirmed: HashMap<String, Unconfirmed>,
    /// When each was earned, oldest first.
    permits: Vec<Instant>,
}

#[derive(Debug, Default)]
pub(crate) struct Restarts(Mutex<State>);

impl Restarts {
    /// Returns whether a pod may restart now, and if so records the restart.
    pub(crate) fn try_start(&self, kind: Restart) -> bool {
        self.current().try_start(kind)
    }

    /// Likewise for the volume's targets, which run on `nodes`.
    pub(crate) fn try_start_target(&self, volume: &str, nodes: Vec<String>, had_session: bool) -> bool {
        let mut state = self.current();
        let nodes: Vec<_> = nodes.into_iter().map(Restart::TargetOn).collect();
        if nodes.iter().any(|node| state.recent.contains_key(node)) {
            return false;
        }
        if !state.try_start(Restart::Target) && (nodes.is_empty() || !state.take_permit()) {
            return false;
        }
        state.recent.extend(nodes.into_iter().map(|node| (node, Instant::now())));
        state.unconfirmed.insert(volume.to_owned(), Unconfirmed { since: Instant::now(), had_session });
        true
    }

    /// Records that the volume's target is up to date and serves.
    pub(crate) fn confirm(&self, volume: &str, has_session: bool) {
        let mut state = self.current();
        let has_recovered =
            |restart: &Unconfirmed| restart.since.elapsed() >= INTERVAL && (has_session || !restart.had_session);
        if state.unconfirmed.get(volume).is_some_and(has_recovered) {
            state.unconfirmed.remove(volume);
            state.permits.extend([Instant::now(); 2]);
            state.permits.truncate(MAX_PERMITS);
        }
    }

    pub(crate) fn is_unconfirmed(&self, volume: &str) -> bool {
        self.current().unconfirmed.contains_key(volume)
    }

    pub(crate) fn forget(&self, volume: &str) {
        self.current().unconfirmed.remove(volume);
    }

    fn current(&self) -> MutexGuard<'_, State> {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        state.recent.retain(|_, at| at.elapsed() < INTERVAL);
        state.unconfirmed.retain(|_, restart| restart.since.elapsed() < FORGET);
        state.permits.retain(|earned| earned.elapsed() < PERMIT_LIFETIME);
        state
    }
}

impl State {
    fn take_permit(&mut self) -> bool {
        self.unconfirmed.values().all(|restart| restart.since.elapsed() < RECOVERY_TIMEOUT)
            && self.permits.pop().is_some()
    }

    fn try_start(&mut self, kind: Restart) -> bool {
        let is_free = !self.recent.contains_key(&kind);
        self.recent.entry(kind).or_insert_with(Instant::now);
        is_free
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn targets_restart_in_parallel_only_after_a_success_and_on_different_nodes() {
        let restarts = Restarts::default();
        let start = |volume, node: &str| restarts.try_start_target(volume, vec![node.to_owned()], true);
        assert!(start("a", "1"));
        restarts.confirm("a", true);
        assert!(!start("b", "2"), "it has not served for long enough");
        tokio::time::advance(INTERVAL).await;
        restarts.confirm("a", false);
        assert_eq!([start("b", "2"), start("c", "3")], [true, false], "its session is missing");
        restarts.confirm("a", true);
        restarts.confirm("a", true);
        assert!(!restarts.try_start_target("on an unknown node", Vec::new(), true));
        assert_eq!([start("f", "2"), start("c", "3"), start("d", "4"), start("e", "5")], [false, true, true, false]);
        tokio::time::advance(RECOVERY_TIMEOUT).await;
        restarts.confirm("b", true);
        assert_eq!([start("e", "5"), start("f", "2")], [true, false], "two others have not recovered");
    }
}
