//! Delays the acknowledgement of writes for a lagging follower, as `model/pacing.rs` decides.
//!
//! The writes themselves are not held, so their order and the reads beside them are unaffected.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use ballast_api::ReplicaId;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::model::pacing::{Laggard, Pacing, Throttle};

#[derive(Default)]
struct State {
    pacing: Pacing,
    throttle: Option<Throttle>,
    written: u64,
    delivered: BTreeMap<ReplicaId, u64>,
    /// Hundredths of a block that writes have been charged, and that the follower has paid.
    charged: u64,
    paid: u64,
}

/// One leader's throttle. Amounts are in blocks.
#[derive(Default)]
pub(crate) struct Pacer {
    state: Mutex<State>,
    progress: Notify,
}

impl Pacer {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Advances by one round, with the follower that lags most and whether the witness stands in
    /// for it.
    pub(crate) fn update(&self, lagging: Option<(ReplicaId, bool)>) {
        let state = &mut *self.state();
        let delivered = |id| state.delivered.get(&id).copied().unwrap_or(0);
        let laggard = lagging.map(|(id, is_bypassed)| Laggard { id, delivered: delivered(id), is_bypassed });
        state.throttle = state.pacing.update(laggard, state.written);
        if state.throttle.is_none() && state.paid != state.charged {
            state.paid = state.charged;
            self.progress.notify_waiters();
        }
    }

    /// A follower has stored more blocks. With `is_current`, there is nothing left to send it.
    pub(crate) fn delivered(&self, follower: ReplicaId, blocks: u64, is_current: bool) {
        let mut state = self.state();
        *state.delivered.entry(follower).or_default() += blocks;
        if state.throttle.is_some_and(|throttle| throttle.follower == follower) {
            state.paid = if is_current { state.charged } else { state.charged.min(state.paid + 100 * blocks) };
            self.progress.notify_waiters();
        }
    }

    /// Returns when a committed write may be acknowledged.
    pub(crate) async fn pace(&self, blocks: u64) {
        let (due, deadline) = {
            let mut state = self.state();
            state.written += blocks;
            let Some(throttle) = state.throttle else { return };
            state.charged += blocks * throttle.percent;
            (state.charged, Instant::now() + throttle.timeout)
        };
        loop {
            let progress = self.progress.notified();
            if self.state().paid >= due {
                return;
            }
            if timeout_at(deadline, progress).await.is_err() {
                // Otherwise the debt would grow without bound.
                let mut state = self.state();
                state.paid = state.paid.max(due);
                return;
            }
        }
    }
}
