//! The transitions of a replica that change its log.

use bytes::Bytes;
use tokio::sync::oneshot;

use super::{Entry, Kind, ReplicaState};
use crate::alloc::Bitmap;
use crate::error::Result;
use crate::format::batch::Record;
use crate::format::checksum::NO_HASH;
use crate::journal::PendingEntries;
use crate::types::LogMark;

impl ReplicaState {
    /// Adds an entry whose blocks are allocated, and that is queued for the journal.
    pub(in crate::state) fn append(&mut self, entry: Entry) {
        // Only a placeholder arrives without a hash.
        let lost = entry.stored().op.blocks(0).filter(|(_, block)| block.hash == NO_HASH);
        lost.for_each(|(lba, block)| self.damage.note_damaged(lba, block.crc));
        self.push(entry);
    }

    pub(super) fn push(&mut self, entry: Entry) {
        if self.log.len() == 0 {
            self.checkpoint.log_changed_from(entry.index());
        }
        self.checkpoint.entry_appended(entry.blocks());
        self.log.push(entry, &self.monitor);
    }

    /// Batch `seq` has made `entries` durable, so checkpoints count their blocks as used. At most
    /// `tail_limit` bytes of durable payload stay in memory.
    pub(in crate::state) fn entries_durable(
        &mut self,
        entries: &PendingEntries,
        seq: u64,
        tail_limit: u64,
        bitmap: &mut Bitmap,
    ) {
        // A checkpoint since the append has left these entries out.
        self.mark_dirty();
        for (stored, _) in entries {
            let Some(entry) = self.log.entry_durable(stored, seq) else { continue };
            entry.addresses().for_each(|addr| bitmap.clear_volatile(addr));
        }
        self.log.trim_tail(tail_limit, &self.monitor);
        self.validate();
    }

    /// A receiver that completes when entry `index` is durable. `None` if it already is.
    pub(in crate::state) fn await_durable(&mut self, index: u64) -> Result<Option<oneshot::Receiver<()>>> {
        if self.log.durable() >= Some(index) {
            return Ok(None);
        }
        if self.log.last_index() < Some(index) {
            return Err(self.gap(index, "Append the entry first"));
        }
        Ok(Some(self.log.await_durable(index)))
    }

    pub(in crate::state) fn wake_durable_waiters(&mut self) {
        self.log.wake_waiters();
    }

    pub(in crate::state) fn abandon_durable_waiters(&mut self) {
        self.log.abandon_waiters();
    }

    /// Drops the entries after `after`. The caller queues the Truncate record.
    pub(in crate::state) fn truncate(&mut self, after: Option<u64>, frees: &mut Vec<u64>) -> Result<()> {
        if self.applied_index() > after && self.log.last_index() > after {
            return Err(self.gap(after.unwrap_or(0), "Applied entries cannot be truncated"));
        }
        self.drop_after(after, frees);
        self.log.truncation_queued();
        self.validate();
        Ok(())
    }

    pub(super) fn drop_after(&mut self, after: Option<u64>, frees: &mut Vec<u64>) {
        if let Some(first) = self.log.truncate(after, frees, &self.monitor) {
            self.checkpoint.log_changed_from(first);
        }
    }

    pub(in crate::state) fn truncation_durable(&mut self) {
        self.log.truncation_durable(&self.monitor);
        self.mark_dirty();
    }

    /// Drops entries that a checkpoint covers. Returns whether the caller must queue a Purge record; not if
    /// they are purged already, or if the purge must wait for a bulk apply.
    pub(in crate::state) fn purge(&mut self, upto: LogMark, frees: &mut Vec<u64>) -> Result<bool> {
        if self.log.is_purged(upto.index) {
            return Ok(false);
        }
        if self.checkpoint.covered().is_none_or(|mark| mark.index < upto.index) {
            return Err(self.gap(upto.index, "Purge only what a checkpoint covers (see checkpointed)"));
        }
        if self.apply.defer_purge(upto) {
            return Ok(false);
        }
        self.drop_upto(upto, frees);
        self.validate();
        Ok(true)
    }

    pub(super) fn drop_upto(&mut self, upto: LogMark, frees: &mut Vec<u64>) {
        let before = frees.len();
        self.log.purge(upto, frees, &self.monitor);
        if frees.len() > before {
            self.apply.require_record();
        }
        self.checkpoint.log_purged(upto.index);
    }

    /// Drops all entries, and frees the blocks that only the log keeps.
    pub(super) fn drop_log(&mut self, frees: &mut Vec<u64>) {
        let applied = self.applied_index();
        for entry in self.log.drain() {
            let in_map = Some(entry.index()) <= applied;
            let log_only = entry.addresses().enumerate().filter(|(at, _)| !in_map || entry.is_dead(*at));
            frees.extend(log_only.map(|(_, addr)| addr));
        }
        self.map.log_dropped();
        self.mark_dirty();
    }

    /// Raises the commit mark. Returns whether the caller must queue a Committed record.
    pub(in crate::state) fn commit(&mut self, mark: LogMark) -> bool {
        let changed = self.log.commit(mark);
        if changed {
            self.mark_dirty();
        }
        changed
    }

    pub(in crate::state) fn take_committed_record(&mut self) -> Option<Record> {
        if self.kind != Kind::Live {
            return None;
        }
        self.log.take_commit().map(|mark| Record::Committed { slot: self.slot, mark })
    }

    /// Replaces the hard state, and returns the record that makes that durable.
    pub(in crate::state) fn save_hard_state(&mut self, state: Bytes) -> Record {
        self.log.save_hard_state(Some(state.clone()));
        self.mark_dirty();
        // Until a swap is durable, a replay finds only the old slot.
        Record::HardState { slot: self.rebuild.installing().unwrap_or(self.slot), state }
    }
}
