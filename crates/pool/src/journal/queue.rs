//! The records that wait for a batch.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;

use crate::error::{PoolError, Result};
use crate::format::batch::{Record, StoredEntry, StoredOp};

/// A batch is closed at this many bytes of payload.
const MAX_PAYLOAD: usize = 8 << 20;

/// Called once, when a record is durable or cannot be written.
pub(crate) type Done = Box<dyn FnOnce(Result<()>) + Send>;

/// Log entries and their payloads.
pub(crate) type PendingEntries = Vec<(StoredEntry, Option<Bytes>)>;

/// A queue item. It is never split across batches.
pub(crate) enum Pending {
    Append {
        slot: u32,
        entries: PendingEntries,
        done: Option<Done>,
    },
    Record {
        record: Record,
        /// Starts a batch. Other records wait for one.
        urgent: bool,
        /// Blocks that may be reused once the record is durable.
        frees: Vec<u64>,
        done: Option<Done>,
    },
}

impl Pending {
    fn header_bytes(&self) -> usize {
        match self {
            Self::Append { entries, .. } => entries.iter().map(|(entry, _)| entry_bytes(entry)).sum(),
            Self::Record { record, .. } => record_bytes(record),
        }
    }

    fn payload_bytes(&self) -> usize {
        match self {
            Self::Append { entries, .. } => entries.iter().filter_map(|(_, p)| p.as_ref()).map(Bytes::len).sum(),
            Self::Record { .. } => 0,
        }
    }

    fn is_urgent(&self) -> bool {
        !matches!(self, Self::Record { urgent: false, .. })
    }

    pub(super) fn take_callback(&mut self) -> Option<Done> {
        let (Self::Append { done, .. } | Self::Record { done, .. }) = self;
        done.take()
    }

    /// Fails items that will never be written. Do not hold the pool's lock: this runs callbacks.
    pub(crate) fn fail_all(items: impl IntoIterator<Item = Self>, error: impl Fn() -> PoolError) {
        items.into_iter().filter_map(|mut item| item.take_callback()).for_each(|done| done(Err(error())));
    }
}

/// An upper bound on the encoded size of a record other than a log entry.
pub(crate) fn record_bytes(record: &Record) -> usize {
    match record {
        Record::HardState { state, .. } => 16 + state.len(),
        Record::Create { user, .. } => 48 + user.len(),
        Record::Applied { skips, .. } => 32 + 10 * skips.len(),
        _ => 48,
    }
}

/// An upper bound on the encoded size of a log entry, without its payload.
pub(crate) fn entry_bytes(entry: &StoredEntry) -> usize {
    64 + entry.header.len()
        + match &entry.op {
            StoredOp::Write { crcs, extents, .. } => 4 * crcs.len() + 13 * extents.as_slice().len(),
            _ => 0,
        }
}

#[derive(Default)]
pub(crate) struct Queue {
    items: VecDeque<Pending>,
    urgent: bool,
    /// Slots whose Applied record goes in the next batch.
    applied: BTreeSet<u32>,
    /// Slots whose Committed record goes in the next batch.
    committed: BTreeSet<u32>,
}

impl Queue {
    pub(crate) fn push(&mut self, item: Pending) {
        self.urgent |= item.is_urgent();
        self.items.push_back(item);
    }

    /// Calls `done` when everything that is queued now is durable.
    pub(crate) fn push_barrier(&mut self, done: Done) {
        self.push(Pending::Append { slot: u32::MAX, entries: Vec::new(), done: Some(done) });
    }

    pub(crate) fn note_applied(&mut self, slot: u32) {
        self.applied.insert(slot);
    }

    pub(crate) fn note_committed(&mut self, slot: u32) {
        self.committed.insert(slot);
    }

    pub(crate) fn forget_marks(&mut self, slot: u32) {
        self.applied.remove(&slot);
        self.committed.remove(&slot);
    }

    /// Returns the slots that need an Applied record, and those that need a Committed record.
    pub(crate) fn take_marks(&mut self) -> (BTreeSet<u32>, BTreeSet<u32>) {
        (std::mem::take(&mut self.applied), std::mem::take(&mut self.committed))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Whether a batch should be written now.
    pub(crate) fn is_urgent(&self) -> bool {
        self.urgent
    }

    pub(crate) fn set_urgent(&mut self, urgent: bool) {
        self.urgent = urgent;
    }

    pub(crate) fn has_purge(&self) -> bool {
        self.items.iter().any(|item| matches!(item, Pending::Record { record: Record::Purge { .. }, .. }))
    }

    pub(crate) fn header_bytes(&self) -> usize {
        self.items.iter().map(Pending::header_bytes).sum()
    }

    /// Takes the items of one batch whose header already has `header` of `limit` bytes. The first
    /// item is always taken.
    pub(crate) fn take_batch(&mut self, mut header: usize, limit: usize) -> Vec<Pending> {
        let (mut items, mut payload) = (Vec::new(), 0);
        while let Some(next) = self.items.front() {
            header += next.header_bytes();
            payload += next.payload_bytes();
            if !items.is_empty() && (header > limit || payload > MAX_PAYLOAD) {
                break;
            }
            items.extend(self.items.pop_front());
        }
        self.urgent = self.items.iter().any(Pending::is_urgent);
        items
    }

    pub(crate) fn take_all(&mut self) -> VecDeque<Pending> {
        std::mem::take(&mut self.items)
    }
}
