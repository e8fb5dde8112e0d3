//! The state that a member keeps for leadership transfers, which `handover.rs` performs.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ballast_api::PoolId;
use tokio::time::Instant;

use crate::model::slowness::MoveBackoff;

/// How long a pool that the target could not use is refused as a successor.
const SHUN: Duration = Duration::from_secs(600);

/// One member's transfer in flight, and the history that restricts later transfers.
pub(crate) struct HandoverState {
    running: tokio::sync::Mutex<()>,
    holds_writes: AtomicBool,
    is_muted: Arc<AtomicBool>,
    history: Mutex<History>,
}

#[derive(Default)]
struct History {
    backoff: MoveBackoff,
    shunned: BTreeMap<PoolId, Instant>,
}

/// Keeps a flag set until the guard is dropped.
pub(super) struct FlagGuard<'a>(&'a AtomicBool);

impl<'a> FlagGuard<'a> {
    fn new(flag: &'a AtomicBool) -> Self {
        flag.store(true, Ordering::SeqCst);
        Self(flag)
    }
}

impl Drop for FlagGuard<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::SeqCst);
    }
}

impl HandoverState {
    pub(super) fn new(is_muted: Arc<AtomicBool>) -> Self {
        Self { running: Default::default(), holds_writes: AtomicBool::new(false), is_muted, history: Mutex::default() }
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes the lock for a transfer; `None` if another transfer is in flight.
    pub(super) fn try_begin(&self) -> Option<tokio::sync::MutexGuard<'_, ()>> {
        self.running.try_lock().ok()
    }

    /// Makes new writes wait for the lock of [`Self::try_begin`], until the guard is dropped.
    pub(super) fn hold_writes(&self) -> FlagGuard<'_> {
        FlagGuard::new(&self.holds_writes)
    }

    /// Stops the leader's heartbeats and new replication streams, until the guard is dropped.
    pub(super) fn mute(&self) -> FlagGuard<'_> {
        FlagGuard::new(&self.is_muted)
    }

    /// Returns when no transfer holds writes.
    pub(crate) async fn admit_write(&self) {
        if self.holds_writes.load(Ordering::SeqCst) {
            drop(self.running.lock().await);
        }
    }

    /// Whether the backoff allows another move off a slow pool.
    pub(super) fn allows_move(&self, now: Instant) -> bool {
        self.history().backoff.allows(now.into())
    }

    pub(super) fn record_move(&self, now: Instant) {
        self.history().backoff.record(now.into());
    }

    /// Records that the target made no progress through `pool`.
    pub(crate) fn shun(&self, pool: PoolId) {
        let shunned = &mut self.history().shunned;
        shunned.retain(|_, since| since.elapsed() < SHUN);
        shunned.insert(pool, Instant::now());
    }

    pub(super) fn is_shunned(&self, pool: PoolId) -> bool {
        self.history().shunned.get(&pool).is_some_and(|since| since.elapsed() < SHUN)
    }
}
