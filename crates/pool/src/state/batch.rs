//! Selects the records of the next journal batch, and applies its completion.

use smallvec::SmallVec;

use super::State;
use crate::error::Result;
use crate::format::batch::Record;
use crate::journal::{BatchItems, Done, Pending, PendingEntries, Reservation, record_bytes};

/// The payload tails of all replicas together stay within this many bytes.
const MAX_TAILS: u64 = 256 << 20;

const SMALL_ITEMS: usize = 8;
const SMALL_BYTES: usize = 1024;

type Marks = SmallVec<Record, 1>;

pub(crate) struct NextBatch {
    pub(crate) applied: Marks,
    pub(crate) items: BatchItems,
    pub(crate) committed: Marks,
    /// Blocks that the Applied records free.
    pub(crate) frees: Vec<u64>,
}

impl NextBatch {
    /// Whether encoding it takes about as long as taking the lock again.
    pub(crate) fn is_small(&self) -> bool {
        let bytes = self.items.iter().take(SMALL_ITEMS).map(Pending::header_bytes).sum::<usize>();
        self.items.len() + self.applied.len() + self.committed.len() <= SMALL_ITEMS && bytes <= SMALL_BYTES
    }
}

impl State {
    /// With `force`, lazy records and pending frees are enough to start a batch.
    pub(crate) fn next_batch(&mut self, force: bool) -> Option<NextBatch> {
        let has_work = !self.queue.is_empty() || self.alloc.has_applied_frees();
        if self.health.is_faulted() || !has_work || !(force || self.queue.is_urgent()) {
            self.queue.set_urgent(false);
            return None;
        }
        let (applied, committed) = self.queue.take_marks();
        let applied: Marks = applied.into_iter().filter_map(|slot| self.applied_record(slot)).collect();
        let committed: Marks = committed.into_iter().filter_map(|slot| self.committed_record(slot)).collect();
        let header = applied.iter().chain(&committed).map(record_bytes).sum();
        let items = self.queue.take_batch(header, self.journal.max_header_bytes() / 2);
        // If a purge is still queued, a replay of this batch would keep its entries and their blocks.
        let frees = if self.queue.has_purge() { Vec::new() } else { self.alloc.take_applied_frees() };
        Some(NextBatch { applied, items, committed, frees })
    }

    /// Queues an empty batch, unless the last one needs none. When that is durable, recovery can tell
    /// that damage to the batch before it is not a torn write.
    pub(crate) fn seal(&mut self) {
        if std::mem::take(&mut self.is_unsealed) && self.check().is_ok() {
            self.queue.push_barrier(Box::new(drop));
        }
    }

    /// Calls `done` when everything that is queued now is durable.
    pub(crate) fn push_barrier(&mut self, done: Done) {
        self.queue.push_barrier(done);
    }

    fn applied_record(&mut self, slot: u32) -> Option<Record> {
        let record = self.replicas.get_mut(slot)?.take_applied_record();
        self.publish(slot);
        record
    }

    fn committed_record(&mut self, slot: u32) -> Option<Record> {
        let record = self.replicas.get_mut(slot)?.take_committed_record();
        self.publish(slot);
        record
    }

    /// Reserves journal space for the next batch. `None` if its ring needs a checkpoint first.
    pub(crate) fn reserve_batch(&mut self, blocks: u64, records: u32) -> Result<Option<Reservation>> {
        let place = self.journal.reserve(blocks, records);
        self.health.check_invariants().map(|()| place)
    }

    /// Keeps further batches from starting.
    pub(crate) fn pause_journal(&mut self) {
        self.journal.set_paused(true);
    }

    pub(crate) fn resume_journal(&mut self) {
        self.journal.set_paused(false);
    }

    /// Adds a new device's ring to the paused journal. A checkpoint must follow before it resumes.
    pub(crate) fn add_journal_ring(&mut self, bytes: u64) {
        self.journal.add_rings([bytes]);
    }

    /// After an error, the batch must not be acknowledged.
    pub(crate) fn batch_durable(&mut self, at: &Reservation, crc: u32, items: &[Pending], frees: &[u64]) -> Result<()> {
        self.health.check_invariants()?;
        self.journal.complete(at, crc);
        self.is_unsealed = items.iter().any(|item| match item {
            Pending::Append { entries, .. } => !entries.is_empty(),
            Pending::Record { record, .. } => record.is_acknowledged(),
        });
        self.alloc.batch_durable(frees);
        for item in items {
            match item {
                Pending::Append { slot, entries, .. } => self.entries_durable(*slot, entries, at.seq()),
                Pending::Record { record, frees, .. } => {
                    self.alloc.batch_durable(frees);
                    if let Record::Truncate { slot, .. } = record
                        && let Some(rs) = self.replicas.get_mut(*slot)
                    {
                        rs.truncation_durable();
                    }
                }
            }
        }
        self.checkpoints.request_if(self.journal.half_full());
        self.checkpoints.note_change();
        self.is_over_threshold();
        self.health.check_invariants()
    }

    fn entries_durable(&mut self, slot: u32, entries: &PendingEntries, seq: u64) {
        let tail_limit = self.options.tail_memory.min(MAX_TAILS / self.replicas.len().max(1) as u64);
        let Some(rs) = self.replicas.get_mut(slot) else { return };
        rs.entries_durable(entries, seq, tail_limit, &mut self.alloc.bitmap);
        if self.health.violation().is_none() {
            rs.wake_durable_waiters();
        }
        let max_blocks = self.options.checkpoint_blocks.min(self.alloc.bitmap.capacity() / 16);
        let (records, blocks) = (rs.checkpoint().new_records(), rs.checkpoint().new_blocks());
        self.checkpoints.request_if(records >= self.options.checkpoint_records || blocks >= max_blocks);
        self.publish(slot);
    }
}
