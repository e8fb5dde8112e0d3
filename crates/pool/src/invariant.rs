//! Assertions that stay on in release builds, and fault the pool instead of aborting the process.
//!
//! The components of a pool share one [`Monitor`], which latches the first violation. From that moment
//! the pool counts as faulted: it acknowledges nothing, and writes no batch and no checkpoint. The
//! devices keep the last durable state. Debug builds and simulations also panic, so that a test fails.
//!
//! Only a bug may violate an invariant. Anything that a damaged device or a remote caller can cause is
//! an error instead. Recovery works on what the devices hold, so the monitor is attached after it.

use std::panic::Location;
use std::sync::{Arc, OnceLock};

/// A rule of the pool's in-memory state that only a bug can break.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Invariant {
    /// The entries of a log have consecutive indices, all above the purged one.
    #[error("log indices are consecutive")]
    LogContiguous,
    /// A log's counts of blocks, payload bytes and truncations match its contents.
    #[error("log counters match the log")]
    LogCounters,
    /// Only entries that are in the log are durable.
    #[error("durable <= last")]
    DurableInLog,
    /// Only applied entries are checkpointed, and only checkpointed entries are purged.
    #[error("purged <= checkpointed <= applied <= last")]
    MarkOrder,
    /// No entry is applied twice.
    #[error("the applied index only grows")]
    AppliedGrows,
    /// A replica is not applied during a delta rebuild, and completes one rebuild at a time.
    #[error("a rebuild has its replica to itself")]
    RebuildExclusive,
    /// A slot holds one replica, and a volume has one live slot.
    #[error("slots are unique")]
    UniqueSlots,
    /// Only an allocated block is freed.
    #[error("no block is freed twice")]
    NoDoubleFree,
    /// Only a free block is allocated.
    #[error("no block is allocated twice")]
    NoDoubleAllocation,
    /// The allocator's counts match its bitmap and its lists of freed blocks.
    #[error("allocator counters match the bitmap")]
    AllocatorCounters,
    /// Batches are numbered consecutively, and at most one is in flight.
    #[error("journal batches are consecutive")]
    JournalSequence,
    /// A ring's head never passes its tail, and the tail never passes the last durable batch.
    #[error("journal tail <= head <= tail + ring size")]
    JournalSpace,
}

/// Checks invariants for one pool. The default monitor is detached, and checks nothing.
#[derive(Clone, Debug, Default)]
pub(crate) struct Monitor(Option<Arc<Latch>>);

#[derive(Debug)]
struct Latch {
    pool: String,
    panics: bool,
    /// The first violation, or `None` if checking stopped before there was one.
    outcome: OnceLock<Option<Invariant>>,
}

impl Monitor {
    pub(crate) fn new(pool: &str) -> Self {
        Self::with(pool, cfg!(any(debug_assertions, feature = "sim")))
    }

    /// A monitor that behaves as in a release build.
    #[cfg(test)]
    pub(crate) fn without_panics() -> Self {
        Self::with("test", false)
    }

    fn with(pool: &str, panics: bool) -> Self {
        Self(Some(Arc::new(Latch { pool: pool.to_owned(), panics, outcome: OnceLock::new() })))
    }

    /// Faults the pool unless `holds`. `details` describes the offending values for the log.
    #[inline]
    #[track_caller]
    pub(crate) fn check(&self, holds: bool, invariant: Invariant, details: impl FnOnce() -> String) {
        if !holds {
            self.violated(invariant, &details());
        }
    }

    /// Decreases a counter that must not become negative.
    #[inline]
    #[track_caller]
    pub(crate) fn subtract(&self, counter: &mut u64, amount: u64, invariant: Invariant) {
        let before = *counter;
        debug_assert!(self.0.is_some() || before >= amount, "{invariant}: {before} - {amount}");
        self.check(before >= amount, invariant, || format!("{amount} subtracted from {before}"));
        *counter = before.saturating_sub(amount);
    }

    #[cold]
    #[track_caller]
    pub(crate) fn violated(&self, invariant: Invariant, details: &str) {
        let Some(latch) = &self.0 else { return };
        if latch.outcome.set(Some(invariant)).is_err() {
            return;
        }
        let (pool, at) = (&latch.pool, Location::caller());
        tracing::error!(pool, ?invariant, details, %at, "invariant violated: {invariant}");
        // A panic during unwinding would abort the process.
        if latch.panics && !std::thread::panicking() {
            panic!("invariant violated: {invariant} ({details})");
        }
    }

    /// The first violation. This is one atomic load.
    pub(crate) fn violation(&self) -> Option<Invariant> {
        *self.0.as_ref()?.outcome.get()?
    }

    /// Ignores later violations. A fault abandons transitions halfway, so their invariants need not hold.
    pub(crate) fn stop(&self) {
        self.0.iter().for_each(|latch| _ = latch.outcome.set(None));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_violation_is_kept() {
        let monitor = Monitor::without_panics();
        monitor.check(true, Invariant::MarkOrder, String::new);
        assert_eq!(monitor.violation(), None);
        monitor.clone().subtract(&mut 1, 2, Invariant::LogCounters);
        monitor.stop();
        monitor.check(false, Invariant::MarkOrder, String::new);
        assert_eq!(monitor.violation(), Some(Invariant::LogCounters));
    }

    #[test]
    fn detached_and_stopped_monitors_ignore_violations() {
        let stopped = Monitor::new("test");
        stopped.stop();
        for monitor in [Monitor::default(), stopped] {
            monitor.check(false, Invariant::MarkOrder, String::new);
            assert_eq!(monitor.violation(), None);
        }
    }
}
