//! Changes to a replica's log. Each one takes effect in memory and queues its journal record.

use std::sync::Arc;

use ballast_api::VolumeId;
use bytes::Bytes;
use tokio::sync::oneshot;

use super::{Entry, State};
use crate::error::{PoolError, Result};
use crate::format::batch::{Extents, Record, StoredEntry, StoredOp};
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
        hashes: impl IntoIterator<Item = Option<Arc<[u32]>>>,
        done: Done,
    ) -> Result<()> {
        self.budget.check_records(&records, self.alloc.bitmap.free())?;
        // The writer adds other records to an item, so leave half of the header for those.
        let max_header = self.journal.max_header_bytes() / 2;
        let (mut full, mut entries) = (Vec::new(), PendingEntries::new());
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
            self.replicas.live_mut(slot)?.append(Entry::pending(stored.clone(), payload.clone()));
            entries.push((stored, payload));
        }
        full.into_iter().for_each(|entries| self.queue.push(Pending::Append { slot, entries, done: None }));
        self.queue.push(Pending::Append { slot, entries, done: Some(done) });
        self.publish(slot);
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
    pub(super) fn push_freeing(&mut self, slot: u32, record: Record, frees: Vec<u64>, done: Option<Done>) {
        // The Applied record goes first, so that a replay marks the same blocks as dead.
        self.queue_applied_if_needed(slot);
        self.alloc.free_after_batch(&frees);
        self.queue.push(Pending::Record { record, urgent: done.is_some(), frees, done });
        self.checkpoints.note_change();
    }

    /// Drops the entries after an index, or all of them.
    pub(crate) fn truncate(&mut self, slot: u32, after: Option<u64>, done: Done) -> Result<()> {
        let mut frees = Vec::new();
        self.replicas.live_mut(slot)?.truncate(after, &mut frees)?;
        self.push_freeing(slot, Record::Truncate { slot, after }, frees, Some(done));
        Ok(())
    }

    /// Drops entries that a checkpoint covers.
    pub(crate) fn purge(&mut self, slot: u32, upto: LogMark) -> Result<()> {
        let mut frees = Vec::new();
        if self.replicas.live_mut(slot)?.purge(upto, &mut frees)? {
            self.push_freeing(slot, Record::Purge { slot, upto }, frees, None);
        }
        self.health.check_invariants()
    }

    /// Records the commit index with the next batch.
    pub(crate) fn note_committed(&mut self, slot: u32, mark: LogMark) {
        if self.replicas.get_mut(slot).is_some_and(|rs| rs.commit(mark)) {
            self.queue.note_committed(slot);
        }
        self.publish(slot);
    }

    /// Replaces the hard state, and returns the record to queue.
    pub(crate) fn save_hard_state(&mut self, volume: VolumeId, state: Bytes) -> Result<Record> {
        self.replicas.of_mut(volume).map(|rs| rs.save_hard_state(state)).ok_or(PoolError::UnknownReplica { volume })
    }

    /// A receiver that completes when entry `index` is durable. `None` if it already is.
    pub(crate) fn await_durable(&mut self, slot: u32, index: u64) -> Result<Option<oneshot::Receiver<()>>> {
        self.check()?;
        let waiter = self.replicas.live_mut(slot)?.await_durable(index);
        self.publish(slot);
        waiter
    }
}
