//! The records that wait for a batch.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use smallvec::SmallVec;

use crate::error::{PoolError, Result};
use crate::format::batch::{Record, StoredEntry, StoredOp};

/// A batch is closed at this many bytes of payload.
const MAX_PAYLOAD: usize = 8 << 20;

/// Called once, when a record is durable or cannot be written.
pub(crate) type Done = Box<dyn FnOnce(Result<()>) + Send>;

/// Log entries and their payloads.
pub(crate) type PendingEntries = SmallVec<(StoredEntry, Option<Bytes>), 1>;

/// The items of one batch.
pub(crate) type BatchItems = SmallVec<Pending, 2>;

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
    pub(crate) fn header_bytes(&self) -> usize {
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

    /// The slot whose log this extends; `None` for a record or a barrier.
    fn appends_to(&self) -> Option<u32> {
        match self {
            Self::Append { slot, entries, .. } if !entries.is_empty() => Some(*slot),
            _ => None,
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
            StoredOp::Write { crcs, extents, .. } => 8 * crcs.len() + 13 * extents.as_slice().len(),
            _ => 0,
        }
}

/// The bytes of a batch.
#[derive(Clone, Copy)]
struct Size {
    header: usize,
    payload: usize,
}

impl Size {
    fn plus(self, item: &Pending) -> Self {
        Self { header: self.header + item.header_bytes(), payload: self.payload + item.payload_bytes() }
    }

    fn fits(self, header_limit: usize) -> bool {
        self.header <= header_limit && self.payload <= MAX_PAYLOAD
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
        self.push(Pending::Append { slot: u32::MAX, entries: PendingEntries::new(), done: Some(done) });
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
    /// item is always taken, so nothing waits for ever.
    ///
    /// An append may overtake appends of other replicas, but never a record or a barrier. Its blocks
    /// were durably free when it was queued, so a replay does not depend on that order.
    pub(crate) fn take_batch(&mut self, header: usize, limit: usize) -> BatchItems {
        let (mut items, mut size) = (BatchItems::new(), Size { header, payload: 0 });
        while !self.items.is_empty() {
            // Consecutive appends, or one other item.
            let run = self.items.iter().map_while(Pending::appends_to).count().max(1);
            let with_run = self.items.iter().take(run).fold(size, Size::plus);
            if !with_run.fits(limit) {
                let mut chosen = self.fair_share(run, size, limit, items.is_empty()).into_iter();
                for item in std::mem::take(&mut self.items) {
                    if chosen.next() == Some(true) { items.push(item) } else { self.items.push_back(item) }
                }
                break;
            }
            size = with_run;
            items.extend(self.items.drain(..run));
        }
        self.urgent = self.items.iter().any(Pending::is_urgent);
        items
    }

    /// Chooses which of the first `run` items join a batch of `size`, so that each replica gets
    /// about the same number of bytes. A replica's items are chosen in order.
    fn fair_share(&self, run: usize, mut size: Size, limit: usize, needs_first: bool) -> Vec<bool> {
        // An item's rank is the bytes that its replica has queued up to and including it.
        let mut queued: BTreeMap<Option<u32>, usize> = BTreeMap::new();
        let rank = |(at, item): (usize, &Pending)| {
            let bytes = queued.entry(item.appends_to()).or_default();
            *bytes += item.header_bytes() + item.payload_bytes();
            (if at == 0 { 0 } else { *bytes }, at)
        };
        let mut order: Vec<(usize, usize)> = self.items.iter().take(run).enumerate().map(rank).collect();
        order.sort_unstable();
        let mut chosen = vec![false; run];
        for (_, at) in order {
            size = size.plus(&self.items[at]);
            chosen[at] = size.fits(limit) || (at == 0 && needs_first);
            if !chosen[at] {
                break;
            }
        }
        chosen
    }

    pub(crate) fn take_all(&mut self) -> VecDeque<Pending> {
        std::mem::take(&mut self.items)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::LogMark;

    const LIMIT: usize = 1 << 20;
    const LARGE: usize = 1 << 20;
    const SMALL: usize = 4096;
    /// The labels of a record and a barrier.
    const OTHER: (u32, u64) = (u32::MAX, 0);

    fn push(queue: &mut Queue, slot: u32, indexes: std::ops::Range<u64>, bytes: usize) {
        let payload = Bytes::from(vec![0; bytes]);
        for index in indexes {
            let mark = LogMark { index, tag: Default::default() };
            let entry = StoredEntry { mark, header: Bytes::new(), op: StoredOp::None };
            queue.push(Pending::Append { slot, entries: [(entry, Some(payload.clone()))].into(), done: None });
        }
    }

    /// Empties the queue, and returns the slot and index of each item of each batch.
    fn batches(queue: &mut Queue, limit: usize) -> Vec<Vec<(u32, u64)>> {
        let label = |item: &Pending| match item {
            Pending::Append { slot, entries, .. } if !entries.is_empty() => (*slot, entries[0].0.mark.index),
            _ => OTHER,
        };
        let mut batches = Vec::new();
        while queue.is_urgent() {
            batches.push(queue.take_batch(0, limit).iter().map(label).collect());
        }
        assert!(queue.is_empty());
        batches
    }

    fn indexes(items: &[(u32, u64)], slot: u32) -> Vec<u64> {
        items.iter().filter(|item| item.0 == slot).map(|item| item.1).collect()
    }

    #[test]
    fn a_queue_that_fits_keeps_its_order() {
        let mut queue = Queue::default();
        push(&mut queue, 1, 0..2, LARGE);
        push(&mut queue, 2, 0..1, SMALL);
        queue.push_barrier(Box::new(drop));
        push(&mut queue, 1, 2..3, SMALL);
        assert_eq!(batches(&mut queue, LIMIT), [[(1, 0), (1, 1), (2, 0), OTHER, (1, 2)]]);
    }

    #[test]
    fn small_writes_overtake_another_replicas_backlog() {
        let mut queue = Queue::default();
        push(&mut queue, 1, 0..64, LARGE);
        push(&mut queue, 1, 64..65, SMALL);
        push(&mut queue, 2, 0..3, SMALL);
        let batches = batches(&mut queue, LIMIT);
        assert_eq!(indexes(&batches[0], 2), [0, 1, 2]);
        assert_eq!(indexes(&batches[0], 1).len(), MAX_PAYLOAD / LARGE - 1);
        assert_eq!(indexes(&batches.concat(), 1), (0..65).collect::<Vec<_>>());
    }

    #[test]
    fn backlogs_share_a_batch_by_bytes() {
        let mut queue = Queue::default();
        push(&mut queue, 1, 0..16, LARGE);
        push(&mut queue, 2, 0..64, LARGE / 4);
        let first = &batches(&mut queue, LIMIT)[0];
        assert_eq!([1, 2].map(|slot| indexes(first, slot).len()), [4, 16]);
    }

    #[test]
    fn nothing_overtakes_a_record_or_a_barrier() {
        let record = Pending::Record { record: Record::Delete { slot: 3 }, urgent: false, frees: vec![7], done: None };
        for fence in [record, Pending::Append { slot: u32::MAX, entries: PendingEntries::new(), done: None }] {
            let mut queue = Queue::default();
            push(&mut queue, 1, 0..20, LARGE);
            queue.push(fence);
            push(&mut queue, 2, 0..1, SMALL);
            let expected: Vec<_> = (0..20).map(|index| (1, index)).chain([OTHER, (2, 0)]).collect();
            assert_eq!(batches(&mut queue, LIMIT).concat(), expected);
        }
    }

    #[test]
    fn the_oldest_item_is_always_taken() {
        let mut queue = Queue::default();
        push(&mut queue, 1, 0..1, 2 * LARGE);
        (2..20).for_each(|slot| push(&mut queue, slot, 0..1, LARGE));
        assert_eq!(batches(&mut queue, LIMIT)[0][0], (1, 0));
        // Even if it exceeds the header's limit alone.
        push(&mut queue, 1, 0..1, LARGE);
        push(&mut queue, 2, 0..1, SMALL);
        assert_eq!(batches(&mut queue, 1), [[(1, 0)], [(2, 0)]]);
    }
}
