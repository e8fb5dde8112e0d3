//! The checkpointer's state: when the next checkpoint is due, and what it stores besides the replicas.

use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use crate::error::Result;
use crate::format::root::replica_key;
use crate::meta::Change;

pub(crate) type Waiter = oneshot::Sender<Result<()>>;

/// Work that other components have left for a checkpoint.
#[derive(Default)]
pub(super) struct Staged {
    pub(super) changes: Vec<Change>,
    pub(super) removed_slots: Vec<u32>,
    /// A rebuild wrote blocks that no batch flushed.
    pub(super) needs_flush: bool,
}

pub(crate) struct Checkpoints {
    count: u64,
    /// The longest that a change waits for a checkpoint. A manual pool has no clock.
    interval: Option<Duration>,
    changed_at: Option<Instant>,
    requested: bool,
    /// There is garbage that no step of garbage collection has seen. Only a later step satisfies that request.
    has_garbage: bool,
    /// A thread is blocked until the next checkpoint starts.
    demanded: bool,
    waiters: Vec<Waiter>,
    staged: Staged,
}

impl Checkpoints {
    pub(super) fn new(count: u64, interval: Option<Duration>) -> Self {
        let (waiters, staged) = (Vec::new(), Staged::default());
        let (requested, has_garbage, demanded) = (false, false, false);
        Self { count, interval, changed_at: None, requested, has_garbage, demanded, waiters, staged }
    }

    /// Completed checkpoints. A store read that sees this change may have returned stale data.
    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    /// Starts the timer, unless it is running.
    pub(super) fn note_change(&mut self) {
        if self.changed_at.is_none() && self.interval.is_some() {
            self.changed_at = Some(Instant::now());
        }
    }

    pub(super) fn request(&mut self) {
        self.requested = true;
    }

    pub(super) fn request_if(&mut self, condition: bool) {
        self.requested |= condition;
    }

    /// Requests a checkpoint with garbage collection. One that is past that step, or has none, does not count.
    pub(super) fn request_gc(&mut self) {
        (self.requested, self.has_garbage) = (true, true);
    }

    pub(super) fn begin_gc(&mut self) {
        self.has_garbage = false;
    }

    /// Requests a checkpoint that runs at full speed, because the caller is blocked on it.
    pub(super) fn demand(&mut self) {
        (self.requested, self.demanded) = (true, true);
    }

    /// Requests a checkpoint and returns its result.
    pub(super) fn subscribe(&mut self) -> oneshot::Receiver<Result<()>> {
        let (waiter, result) = oneshot::channel();
        self.waiters.push(waiter);
        result
    }

    pub(super) fn take_waiters(&mut self) -> Vec<Waiter> {
        std::mem::take(&mut self.waiters)
    }

    pub(crate) fn is_requested(&self) -> bool {
        self.requested
    }

    pub(crate) fn is_awaited(&self) -> bool {
        self.demanded || !self.waiters.is_empty()
    }

    pub(crate) fn is_due(&self) -> bool {
        let is_late = |(since, interval): (Instant, Duration)| since.elapsed() >= interval;
        self.requested || !self.waiters.is_empty() || self.changed_at.zip(self.interval).is_some_and(is_late)
    }

    /// Adds changes to the next checkpoint's transaction.
    pub(super) fn stage(&mut self, changes: impl IntoIterator<Item = Change>) {
        self.staged.changes.extend(changes);
    }

    /// Makes the next checkpoint remove an empty slot.
    pub(super) fn stage_removal(&mut self, slot: u32) {
        if !self.staged.removed_slots.contains(&slot) {
            self.staged.removed_slots.push(slot);
        }
    }

    /// Makes the next checkpoint flush all devices first.
    pub(super) fn stage_flush(&mut self) {
        self.staged.needs_flush = true;
    }

    pub(super) fn begin(&mut self) -> Staged {
        (self.changed_at, self.requested, self.demanded) = (None, self.has_garbage, false);
        let mut staged = std::mem::take(&mut self.staged);
        staged.changes.extend(staged.removed_slots.iter().map(|slot| Change::Delete(replica_key(*slot))));
        staged
    }

    pub(super) fn complete(&mut self) {
        self.count += 1;
    }
}
