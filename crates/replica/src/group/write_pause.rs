//! Delays a volume's new writes while a group snapshot is taken. The pause ends by itself, so a
//! coordinator that dies cannot stop the volume.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ballast_api::SnapshotId;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::model::types::LeaderId;

#[derive(Clone, Copy)]
struct Pause {
    snapshot: SnapshotId,
    leader: LeaderId,
    since: Instant,
    /// `None` while its snapshot is being proposed.
    until: Option<Instant>,
}

#[derive(Default)]
struct State {
    pause: Option<Pause>,
    /// Writes run for as long as the last pause lasted, so that repeated pauses cannot starve them.
    next_from: Option<Instant>,
}

impl State {
    fn end(&mut self, at: Instant) {
        self.next_from = self.pause.take().map(|pause| at + at.saturating_duration_since(pause.since));
    }
}

#[derive(Default)]
pub(crate) struct WritePause {
    state: Mutex<State>,
    ended: Notify,
}

/// A pause that cannot lapse. Dropping this resumes the writes.
pub(crate) struct Claim<'a> {
    owner: &'a WritePause,
    /// The leader that began the pause. Another term may have writes that it did not delay.
    pub(crate) leader: LeaderId,
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.owner.state().end(Instant::now());
        self.owner.ended.notify_waiters();
    }
}

impl WritePause {
    /// The state, without a pause that has lapsed.
    fn state(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(until) = state.pause.and_then(|pause| pause.until).filter(|until| *until <= Instant::now()) {
            state.end(until);
        }
        state
    }

    /// Waits until a new pause would not be too soon after the last one.
    pub(crate) async fn rest(&self) {
        let next_from = self.state().next_from;
        if let Some(at) = next_from.filter(|at| *at > Instant::now()) {
            tokio::time::sleep_until(at).await;
        }
    }

    /// Returns `false` if another pause lasts, or has ended too recently.
    pub(crate) fn begin(&self, snapshot: SnapshotId, leader: LeaderId, limit: Duration) -> bool {
        let (mut state, now) = (self.state(), Instant::now());
        if state.pause.is_none() && state.next_from.is_none_or(|at| at <= now) {
            state.pause = Some(Pause { snapshot, leader, since: now, until: Some(now + limit) });
        }
        state.pause.is_some_and(|pause| pause.snapshot == snapshot)
    }

    /// `None` if the pause for this snapshot has ended or is claimed.
    pub(crate) fn claim(&self, snapshot: SnapshotId) -> Option<Claim<'_>> {
        let mut state = self.state();
        let pause = state.pause.as_mut().filter(|pause| pause.snapshot == snapshot)?;
        pause.until.take().map(|_| Claim { owner: self, leader: pause.leader })
    }

    /// Returns when writes are not paused.
    pub(crate) async fn admit_write(&self) {
        while self.state().pause.is_some() {
            // Created before the check, so that it cannot miss the end.
            let ended = self.ended.notified();
            let pause = self.state().pause;
            match pause.map(|pause| pause.until) {
                Some(Some(until)) => _ = Box::pin(timeout_at(until, ended)).await,
                Some(None) => Box::pin(ended).await,
                None => return,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    const LEADER: LeaderId = LeaderId { term: 1, node_id: 1 };
    const LIMIT: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn an_abandoned_pause_lapses_and_the_next_one_waits_as_long() {
        let (pause, [first, second], start) =
            (WritePause::default(), [(); 2].map(|()| SnapshotId::random()), Instant::now());
        assert!(pause.begin(first, LEADER, LIMIT) && !pause.begin(second, LEADER, LIMIT));
        pause.admit_write().await;
        assert_eq!(start.elapsed(), LIMIT);
        assert!(pause.claim(first).is_none() && !pause.begin(second, LEADER, LIMIT));
        pause.rest().await;
        assert_eq!(start.elapsed(), 2 * LIMIT);
        assert!(pause.begin(second, LEADER, LIMIT));
    }

    #[tokio::test(start_paused = true)]
    async fn a_claimed_pause_lasts_until_the_snapshot_is_proposed() {
        let (pause, id) = (WritePause::default(), SnapshotId::random());
        assert!(pause.begin(id, LEADER, LIMIT) && pause.claim(SnapshotId::random()).is_none());
        let claim = pause.claim(id).unwrap();
        tokio::time::advance(2 * LIMIT).await;
        let mut write = std::pin::pin!(pause.admit_write());
        assert!(write.as_mut().now_or_never().is_none() && pause.claim(id).is_none());
        drop(claim);
        assert!(write.now_or_never().is_some());
    }
}
