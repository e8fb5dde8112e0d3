//! Selects the records of the next journal batch, and applies its completion.

use super::{Kind, State};
use crate::format::batch::{Record, StoredOp};
use crate::journal::{Pending, PendingEntries, Reservation, record_bytes};

/// The payload tails of all replicas together stay within this many bytes.
const MAX_TAILS: usize = 256 << 20;

pub(crate) struct NextBatch {
    pub(crate) applied: Vec<Record>,
    pub(crate) items: Vec<Pending>,
    pub(crate) committed: Vec<Record>,
    /// Blocks that the Applied records free.
    pub(crate) frees: Vec<u64>,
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
        let applied: Vec<Record> = applied.into_iter().filter_map(|slot| self.applied_record(slot)).collect();
        let committed: Vec<Record> = committed.into_iter().filter_map(|slot| self.committed_record(slot)).collect();
        let header = applied.iter().chain(&committed).map(record_bytes).sum();
        let items = self.queue.take_batch(header, self.journal.max_header_bytes() / 2);
        // If a purge is still queued, a replay of this batch would keep its entries and their blocks.
        let frees = if self.queue.has_purge() { Vec::new() } else { self.alloc.take_applied_frees() };
        Some(NextBatch { applied, items, committed, frees })
    }

    /// Queues an empty batch, unless the last one needs none. Once it is durable, recovery knows that
    /// damage to the batch before it is not a torn write.
    pub(crate) fn seal(&mut self) {
        if std::mem::take(&mut self.is_unsealed) && self.check().is_ok() {
            self.queue.push_barrier(Box::new(drop));
        }
    }

    fn applied_record(&mut self, slot: u32) -> Option<Record> {
        let rs = self.replicas.get_mut(slot)?;
        rs.needs_applied = false;
        let upto = rs.applied_index()?;
        Some(Record::Applied { slot, upto, skips: std::mem::take(&mut rs.skips) })
    }

    fn committed_record(&mut self, slot: u32) -> Option<Record> {
        let rs = self.replicas.get_mut(slot).filter(|rs| rs.kind == Kind::Live && rs.committed_dirty)?;
        rs.committed_dirty = false;
        rs.committed.map(|mark| Record::Committed { slot, mark })
    }

    pub(crate) fn batch_durable(&mut self, at: &Reservation, crc: u32, items: &[Pending], frees: &[u64]) {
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
                        rs.truncating -= 1;
                        rs.dirty = true;
                    }
                }
            }
        }
        self.checkpoints.request_if(self.journal.half_full());
        self.checkpoints.note_change();
        self.is_over_threshold();
    }

    fn entries_durable(&mut self, slot: u32, entries: &PendingEntries, seq: u64) {
        let tail_limit = (self.options.tail_memory as usize).min(MAX_TAILS / self.replicas.len().max(1));
        let Some(rs) = self.replicas.get_mut(slot) else { return };
        // A checkpoint since the append has left these entries out.
        rs.dirty = true;
        for (stored, _) in entries {
            let index = stored.mark.index;
            // It may have been truncated. Any replacement is in the queue too.
            let Some(entry) = rs.entry_mut(index).filter(|entry| entry.stored == *stored) else { continue };
            entry.seq = seq;
            if let StoredOp::Write { extents, .. } = &stored.op {
                extents.blocks().for_each(|addr| self.alloc.bitmap.clear_volatile(addr));
            }
            rs.durable = rs.durable.max(Some(index));
        }
        rs.trim_tail(tail_limit);
        rs.wake();
        let max_blocks = self.options.checkpoint_blocks.min(self.alloc.bitmap.capacity() / 16);
        self.checkpoints.request_if(
            rs.records_since_checkpoint >= self.options.checkpoint_records || rs.blocks_since_checkpoint >= max_blocks,
        );
    }
}
