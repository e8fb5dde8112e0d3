//! The metadata budget, which ensures that every checkpoint fits in the metadata region.
//!
//! The store reports its usage ([`MetaUsage`]), and the budget adds an upper bound for the next
//! checkpoint. There are three limits:
//!
//! 1. New writes are refused well below the usable size. Entries that a leader has already logged
//!    must still fit, because later entries may be the ones that free space.
//! 2. At the usable size, those entries and new replicas are refused too.
//! 3. One *step* above it, even admitted appends fail: one stopped replica is better than a stopped pool.
//!
//! Operations that free metadata are never refused. Garbage collection frees some with each
//! checkpoint, and writes wait for it rather than fail while it is making progress.

use std::time::Duration;

use super::MetaUsage;
use crate::error::{PoolError, Result};
use crate::types::{LogOp, LogRecord, SpaceLimit};

/// Larger record headers count as data when metadata is short.
const SMALL_HEADER: usize = 4096;
/// The least that a replica's log takes, in bytes.
const REPLICA_BYTES: u64 = 1024;
/// Garbage collection time per checkpoint when the region is empty.
const GC_TIME: Duration = Duration::from_millis(200);
/// At the first limit, each checkpoint admits this fraction of a step, which is less than it frees.
const GC_SHARE: u64 = 4;

/// The result of the compaction before one checkpoint.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Compacted {
    pub(crate) saved_bytes: u64,
    /// It left out leaves that garbage collection had just changed.
    pub(crate) has_deferred: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Budget {
    /// As of the last checkpoint.
    usage: MetaUsage,
    /// The most bytes that the next checkpoint adds.
    pending: u64,
    /// The same for the checkpoint in progress.
    in_flight: u64,
    /// The usage without the leaf versions that the last checkpoint stored whole, if those can become deltas.
    settled: u64,
    /// The last round did not update `settled`.
    skipped_settling: bool,
    /// The leaf versions that the last checkpoint stored.
    new_leaves: usize,
    gc_unfinished: bool,
    /// The next checkpoint will free metadata.
    will_shrink: bool,
    reported_short: bool,
}

impl Budget {
    pub(crate) fn new(usage: MetaUsage) -> Self {
        Self { usage, settled: usage.stored, ..Self::default() }
    }

    pub(crate) fn usage(&self) -> MetaUsage {
        self.usage
    }

    /// Charges a log record. Its blocks grow the map by at most the same amount again.
    pub(crate) fn charge_record(&mut self, bytes: usize) {
        self.pending += 2 * bytes as u64;
    }

    pub(crate) fn charge(&mut self, bytes: u64) {
        self.pending += bytes;
    }

    /// A checkpoint has taken everything except `queued` bytes of records.
    pub(crate) fn freeze(&mut self, queued: usize) {
        let rest = 2 * queued as u64;
        self.in_flight = self.pending.saturating_sub(rest);
        self.pending = rest;
    }

    /// `compactable`: the checkpoint stored leaf versions that can become deltas. Returns whether
    /// writes need the next checkpoint soon.
    pub(crate) fn checkpoint_durable(&mut self, usage: MetaUsage, leaves: usize, compactable: bool) -> bool {
        self.settled = if compactable { self.settled.min(usage.stored) } else { usage.stored };
        self.new_leaves = leaves;
        self.usage = usage;
        self.in_flight = 0;
        self.will_shrink = self.gc_unfinished || compactable;
        // Only the next compaction shows whether history has to yield.
        let is_in_doubt = self.is_nearly_short() && !self.must_yield(|| false);
        is_in_doubt || (self.will_shrink && usage.stored > usage.soft_limit())
    }

    pub(crate) fn end_gc_round(&mut self, unfinished: bool, compacted: Compacted) {
        self.gc_unfinished = unfinished;
        // The next round compacts what this one has deferred. Waiting for longer could hide a real shortage.
        self.skipped_settling = compacted.has_deferred && !self.skipped_settling;
        if !self.skipped_settling {
            self.settled = self.usage.stored.saturating_sub(compacted.saved_bytes);
        }
    }

    /// The leaves that compaction visits however long it takes. On a slow processor, writes then slow down
    /// instead of filling the region with whole versions.
    pub(crate) fn compaction_quota(&self) -> usize {
        if self.usage.stored > self.usage.soft_limit() / 2 { self.new_leaves } else { 0 }
    }

    /// Whether rewind history should be deleted. Snapshots that are deleted already get some time to free
    /// their metadata.
    pub(crate) fn must_yield(&self, is_collecting: impl FnOnce() -> bool) -> bool {
        let limit = self.usage.soft_limit();
        self.settled > limit / 8 * 7 || (self.settled > limit / 4 * 3 && !is_collecting())
    }

    /// How long a checkpoint may collect garbage. It grows as the region fills.
    pub(crate) fn gc_time(&self) -> Duration {
        let soft_limit = self.usage.soft_limit();
        GC_TIME + (4 * GC_TIME).mul_f64(self.usage.stored.min(soft_limit) as f64 / soft_limit.max(1) as f64)
    }

    /// The most bytes that may be added between two checkpoints. While garbage collection runs, that is
    /// the distance to the first limit, less a margin for checkpoints that free little.
    fn allowance(&self) -> u64 {
        let stored = self.usage.stored + self.in_flight;
        let least = self.usage.step / GC_SHARE;
        if self.will_shrink {
            return self.write_limit().saturating_sub(stored + least).max(least);
        }
        self.usage.step + self.usage.soft_limit().saturating_sub(stored) / 2
    }

    /// The used fraction of the allowance.
    pub(crate) fn pressure(&self) -> f64 {
        self.pending as f64 / self.allowance().max(1) as f64
    }

    /// Whether a checkpoint should start now, so that no write has to wait for it.
    pub(crate) fn wants_checkpoint(&self) -> bool {
        self.pressure() > 0.5
    }

    /// Whether appends must wait for a checkpoint.
    pub(crate) fn needs_checkpoint(&self) -> bool {
        self.pressure() > 1.0
    }

    /// Whether metadata is within a quarter of the first limit.
    pub(crate) fn is_nearly_short(&self) -> bool {
        self.usage.stored > self.usage.soft_limit() / 4 * 3
    }

    pub(crate) fn is_half_full(&self) -> bool {
        self.usage.stored > self.usage.usable / 2
    }

    /// The first limit. It is higher while garbage collection runs, but always leaves a step for logs.
    fn write_limit(&self) -> u64 {
        if self.will_shrink { self.usage.usable.saturating_sub(self.usage.step) } else { self.usage.soft_limit() }
    }

    pub(crate) fn is_short(&self) -> bool {
        self.usage.stored > self.write_limit()
    }

    /// Logs when writes start or stop being refused for lack of metadata space.
    pub(crate) fn report_short(&mut self, pool: &str, short: bool) {
        let (bytes, of) = (self.usage.stored, self.usage.usable);
        if short && !self.reported_short {
            tracing::warn!(
                pool,
                bytes,
                of,
                "metadata space is low; new writes are refused. Delete snapshots or volumes"
            );
        } else if self.reported_short && !short {
            tracing::warn!(pool, bytes, of, "metadata space is available again; the pool accepts writes");
        }
        self.reported_short = short;
    }

    /// Whether background work should wait for the next checkpoint.
    pub(crate) fn should_wait(&self) -> bool {
        self.needs_checkpoint() || (self.will_shrink && self.is_short())
    }

    /// Checks the second limit. `needed` and `free` are block counts for the error.
    pub(crate) fn check_write(&self, needed: u64, free: u64) -> Result<()> {
        if self.usage.stored <= self.usage.usable { Ok(()) } else { Err(full(needed, free)) }
    }

    /// Checks that a log for each of the existing `replicas` fits.
    pub(crate) fn check_new_replica(&self, replicas: usize, free: u64) -> Result<()> {
        let logs = REPLICA_BYTES * replicas as u64;
        if self.usage.stored + self.pending + logs <= self.usage.usable { Ok(()) } else { Err(full(0, free)) }
    }

    /// Checks that a value of this size, with its second copy, would not make the pool refuse writes.
    pub(crate) fn check_value(&self, bytes: usize, free: u64) -> Result<()> {
        let needed = self.usage.stored + self.pending + 2 * bytes as u64;
        if needed <= self.usage.soft_limit() { Ok(()) } else { Err(full(0, free)) }
    }

    /// Checks the third limit.
    pub(crate) fn check_records(&self, records: &[LogRecord], free: u64) -> Result<()> {
        let heavy = |record: &LogRecord| matches!(record.op, LogOp::Write { .. }) || record.header.len() > SMALL_HEADER;
        if self.usage.stored <= self.usage.usable + self.usage.step || !records.iter().any(heavy) {
            return Ok(());
        }
        Err(full(0, free))
    }
}

fn full(needed: u64, free: u64) -> PoolError {
    PoolError::NoSpace { needed, free, limit: SpaceLimit::Metadata }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_waits_one_round_for_deferred_compaction() {
        let usage = |stored| MetaUsage { stored, usable: 1200, step: 100 };
        let deferred = Compacted { saved_bytes: 0, has_deferred: true };
        for (next, must_yield) in [(Compacted { saved_bytes: 250, has_deferred: false }, false), (deferred, true)] {
            let mut budget = Budget::new(usage(700));
            assert!(budget.checkpoint_durable(usage(950), 1, true), "another checkpoint must follow");
            budget.end_gc_round(true, deferred);
            assert!(!budget.must_yield(|| false));
            budget.checkpoint_durable(usage(950), 0, true);
            budget.end_gc_round(true, next);
            assert_eq!(budget.must_yield(|| false), must_yield);
        }
    }
}
