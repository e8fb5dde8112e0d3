//! Changes to a replica's log. Each one takes effect in memory and queues its journal record.

use std::sync::Arc;

use bytes::Bytes;

use super::{Entry, PENDING, State};
use crate::error::{PoolError, Result};
use crate::format::batch::{Extents, Record, StoredEntry, StoredOp};
use crate::format::checksum::NO_HASH;
use crate::journal::{Done, Pending, PendingEntries, entry_bytes};
use crate::types::{LogMark, LogOp, LogRecord};

/// An append is split into queue items of at most this many payload bytes.
const SPLIT_PAYLOAD: usize = 2 << 20;

impl State {
    /// Appends validated entries for which blocks are available. `hashes` has the content hashes of each.
    pub(crate) fn append(
        &mut self,
        slot: u32,
        records: Vec<LogRecord>,
        hashes: Vec<Option<Arc<[u32]>>>,
        done: Done,
    ) -> Result<()> {
        self.budget.check_records(&records, self.alloc.bitmap.free())?;
        // The writer adds other records to an item, so leave half of the header for those.
        let max_header = self.journal.max_header_bytes() / 2;
        let (mut full, mut entries): (Vec<PendingEntries>, PendingEntries) = (Vec::new(), Vec::new());
        let (mut header, mut bytes) = (0, 0);
        for (record, hashes) in records.into_iter().zip(hashes) {
            let (stored, payload) = self.place(record, hashes)?;
            let size = (entry_bytes(&stored), payload.as_ref().map_or(0, Bytes::len));
            self.budget.charge_record(size.0);
            (header, bytes) = (header + size.0, bytes + size.1);
            if header > max_header || bytes > SPLIT_PAYLOAD {
                full.push(std::mem::take(&mut entries));
                (header, bytes) = size;
            }
            let rs = self.replicas.live_mut(slot)?;
            // Only a placeholder arrives without a hash.
            let lost = stored.op.blocks(0).filter(|(_, block)| block.hash == NO_HASH);
            lost.for_each(|(lba, block)| rs.integrity.note_damaged(lba, block.crc));
            rs.push(Entry::new(stored.clone(), PENDING, payload.clone()));
            entries.push((stored, payload));
        }
        full.into_iter().for_each(|entries| self.queue.push(Pending::Append { slot, entries, done: None }));
        self.queue.push(Pending::Append { slot, entries, done: Some(done) });
        self.checkpoints.request_if(self.budget.wants_checkpoint());
        self.checkpoints.note_change();
        Ok(())
    }

    /// Allocates a record's blocks, preferably on the device of the next batch.
    fn place(&mut self, record: LogRecord, hashes: Option<Arc<[u32]>>) -> Result<(StoredEntry, Option<Bytes>)> {
        let (op, payload) = match record.op {
            LogOp::None => (StoredOp::None, None),
            LogOp::Unmap { lba, count } => (StoredOp::Unmap { lba: lba.0, count: count.0 }, None),
            LogOp::Snapshot(id) => (StoredOp::Snapshot(id), None),
            LogOp::DropSnapshot(id) => (StoredOp::DropSnapshot(id), None),
            LogOp::Rollback(id) => (StoredOp::Rollback(id), None),
            LogOp::Write { lba, crcs, payload } => {
                let (bitmap, count) = (&mut self.alloc.bitmap, crcs.len() as u64);
                let extents = bitmap.allocate(count, self.journal.next_device());
                let extents = extents.ok_or_else(|| PoolError::no_space(count, bitmap.free()))?;
                (StoredOp::Write { lba: lba.0, crcs, hashes, extents: Extents::from_vec(extents) }, Some(payload))
            }
        };
        // Copied, because the header may be a slice of a large network buffer.
        Ok((StoredEntry { mark: record.mark, header: Bytes::copy_from_slice(&record.header), op }, payload))
    }

    /// Queues a record that frees nothing.
    pub(crate) fn push_record(&mut self, record: Record, done: Done) {
        self.queue.push(Pending::Record { record, urgent: true, frees: Vec::new(), done: Some(done) });
        self.checkpoints.note_change();
    }

    /// Queues a record that frees blocks. It starts a batch only if there is a callback.
    fn push_freeing(&mut self, slot: u32, record: Record, frees: Vec<u64>, done: Option<Done>) {
        // The Applied record goes first, so that a replay knows the same blocks as dead.
        self.queue_applied_if_needed(slot);
        self.alloc.free_after_batch(&frees);
        self.queue.push(Pending::Record { record, urgent: done.is_some(), frees, done });
        self.checkpoints.note_change();
    }

    /// Drops the entries after an index, or all of them.
    pub(crate) fn truncate(&mut self, slot: u32, after: Option<u64>, done: Done) -> Result<()> {
        let rs = self.replicas.live_mut(slot)?;
        if rs.applied_index() > after && rs.last().map(|mark| mark.index) > after {
            return Err(rs.gap(after.unwrap_or(0), "Applied entries cannot be truncated"));
        }
        let mut frees = Vec::new();
        rs.truncate(after, &mut frees);
        rs.truncating += 1;
        self.push_freeing(slot, Record::Truncate { slot, after }, frees, Some(done));
        Ok(())
    }

    /// Drops entries that a checkpoint covers.
    pub(crate) fn purge(&mut self, slot: u32, upto: LogMark) -> Result<()> {
        let rs = self.replicas.live_mut(slot)?;
        if rs.purged.is_some_and(|purged| purged.index >= upto.index) {
            return Ok(());
        }
        let allowed = *rs.checkpointed.borrow();
        if allowed.is_none_or(|mark| mark.index < upto.index) {
            return Err(rs.gap(upto.index, "Purge only what a checkpoint covers (see checkpointed)"));
        }
        if rs.bulk_apply {
            rs.deferred_purge = Some(upto);
            return Ok(());
        }
        let mut frees = Vec::new();
        rs.purge(upto, &mut frees);
        self.push_freeing(slot, Record::Purge { slot, upto }, frees, None);
        Ok(())
    }

    /// Records the commit index with the next batch.
    pub(crate) fn note_committed(&mut self, slot: u32, mark: LogMark) {
        if let Some(rs) = self.replicas.get_mut(slot)
            && rs.committed.is_none_or(|now| now.index < mark.index)
        {
            rs.committed = Some(mark);
            rs.committed_dirty = true;
            rs.dirty = true;
            self.queue.note_committed(slot);
        }
    }

    pub(crate) fn delete_replica(&mut self, slot: u32, done: Done) {
        let mut frees = Vec::new();
        self.replicas.delete(slot, &mut frees);
        self.checkpoints.request();
        self.push_freeing(slot, Record::Delete { slot }, frees, Some(done));
    }
}
