//! The apply part of a replica: how far the map reflects the log.

use bytes::Bytes;
use tokio::sync::oneshot;

use crate::invariant::{Invariant, Monitor};
use crate::types::LogMark;

/// The caller's opaque state, and the entry at which it is valid.
pub(crate) type Blob = (LogMark, Bytes);

#[derive(Debug, Default)]
pub(crate) struct ApplyState {
    applied: Option<LogMark>,
    /// Entries that were applied without effect since the last Applied record.
    skips: Vec<u64>,
    /// Blocks became free or dead since then, so the next batch must have an Applied record.
    needs_record: bool,
    blob: Option<Blob>,
    /// A large unmap or a rollback is half done. A replay applies only whole entries, so purges and
    /// deletion wait for it.
    is_bulk: bool,
    deferred_purge: Option<LogMark>,
    bulk_waiters: Vec<oneshot::Sender<()>>,
}

impl ApplyState {
    /// The state of a map that reflects the log up to `applied`.
    pub(super) fn at(applied: Option<LogMark>, blob: Option<Blob>) -> Self {
        Self { applied, blob, ..Self::default() }
    }

    pub(super) fn applied(&self) -> Option<LogMark> {
        self.applied
    }

    pub(super) fn blob(&self) -> Option<&Blob> {
        self.blob.as_ref()
    }

    pub(super) fn is_bulk(&self) -> bool {
        self.is_bulk
    }

    pub(super) fn needs_record(&self) -> bool {
        self.needs_record
    }

    /// The map reflects the entry at `mark`.
    pub(super) fn advance(&mut self, mark: LogMark, monitor: &Monitor) {
        let before = self.applied.replace(mark).map(|mark| mark.index);
        let details = || format!("entry {} applied after {before:?}", mark.index);
        monitor.check(before < Some(mark.index), Invariant::AppliedGrows, details);
    }

    /// A rebuild has replaced the map with one as of `at`.
    pub(super) fn restart(&mut self, at: LogMark, blob: Bytes) {
        (self.applied, self.blob) = (Some(at), Some((at, blob)));
    }

    /// Keeps the caller's state as of the applied entry. Returns `false` if nothing is applied.
    pub(super) fn save_blob(&mut self, blob: Bytes) -> bool {
        let Some(applied) = self.applied else { return false };
        self.blob = Some((applied, blob));
        true
    }

    pub(super) fn skipped(&mut self, index: u64) {
        self.skips.push(index);
    }

    /// Makes the next batch that frees blocks start with an Applied record.
    pub(super) fn require_record(&mut self) {
        self.needs_record = true;
    }

    /// The changes so far need no Applied record, because they are replayed or are not journalled.
    pub(super) fn waive_record(&mut self) {
        self.needs_record = false;
    }

    /// The index and the skipped entries for an Applied record.
    pub(super) fn take_record(&mut self) -> Option<(u64, Vec<u64>)> {
        self.needs_record = false;
        Some((self.applied?.index, std::mem::take(&mut self.skips)))
    }

    /// A replay now starts after `applied`, so it needs no earlier skips.
    pub(super) fn checkpoint_durable(&mut self, applied: Option<LogMark>) {
        self.skips.retain(|index| Some(*index) > applied.map(|mark| mark.index));
    }

    pub(super) fn begin_bulk(&mut self) {
        self.is_bulk = true;
    }

    /// Ends a bulk apply, complete or not, and wakes its waiters.
    pub(super) fn end_bulk(&mut self) {
        self.is_bulk = false;
        self.bulk_waiters.clear();
    }

    /// A receiver that is closed when the bulk apply ends. `None` if there is no bulk apply.
    pub(super) fn await_bulk(&mut self) -> Option<oneshot::Receiver<()>> {
        self.is_bulk.then(|| {
            let (waiter, receiver) = oneshot::channel();
            self.bulk_waiters.push(waiter);
            receiver
        })
    }

    /// Postpones a purge if a bulk apply is in progress. Returns whether it did.
    pub(super) fn defer_purge(&mut self, upto: LogMark) -> bool {
        if self.is_bulk {
            self.deferred_purge = Some(upto);
        }
        self.is_bulk
    }

    pub(super) fn take_deferred_purge(&mut self) -> Option<LogMark> {
        self.deferred_purge.take()
    }
}
