//! A log entry in memory.

use bytes::Bytes;

use crate::format::batch::{StoredEntry, StoredOp};
use crate::format::leaf::MapEntry;

/// The batch number of an entry that is not durable yet.
const PENDING: u64 = u64::MAX;

#[derive(Debug)]
pub(crate) struct Entry {
    stored: StoredEntry,
    /// The journal batch that holds the entry, or 0 if it was loaded from a checkpoint.
    seq: u64,
    payload: Option<Bytes>,
    /// One bit per block that is no longer in the map.
    dead: Option<Box<[u64; 4]>>,
}

impl Entry {
    /// An entry that is queued for the journal.
    pub(crate) fn pending(stored: StoredEntry, payload: Option<Bytes>) -> Self {
        Self { stored, seq: PENDING, payload, dead: None }
    }

    /// An entry that recovery found in batch `seq`.
    pub(super) fn recovered(stored: StoredEntry, seq: u64) -> Self {
        Self { stored, seq, payload: None, dead: None }
    }

    pub(crate) fn stored(&self) -> &StoredEntry {
        &self.stored
    }

    pub(crate) fn index(&self) -> u64 {
        self.stored.mark.index
    }

    /// The payload of a write, while it is in memory.
    pub(crate) fn payload(&self) -> Option<&Bytes> {
        self.payload.as_ref()
    }

    pub(super) fn payload_bytes(&self) -> u64 {
        self.payload.as_ref().map_or(0, |payload| payload.len() as u64)
    }

    /// Drops the payload from memory, and returns its size.
    pub(super) fn drop_payload(&mut self) -> u64 {
        self.payload.take().map_or(0, |payload| payload.len() as u64)
    }

    pub(crate) fn is_pending(&self) -> bool {
        self.seq == PENDING
    }

    /// Whether batch `seq` or an earlier one holds the entry.
    pub(crate) fn is_written_by(&self, seq: u64) -> bool {
        self.seq <= seq
    }

    pub(super) fn written_in(&mut self, seq: u64) {
        self.seq = seq;
    }

    /// The pool addresses of a write's blocks.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = u64> {
        let extents = if let StoredOp::Write { extents, .. } = &self.stored.op { Some(extents) } else { None };
        extents.into_iter().flat_map(|extents| extents.blocks())
    }

    pub(super) fn dead_blocks(&self) -> u64 {
        self.dead.iter().flat_map(|bits| bits.iter()).map(|word| u64::from(word.count_ones())).sum()
    }

    pub(crate) fn is_dead(&self, block: usize) -> bool {
        self.dead.as_ref().is_some_and(|bits| bits[block / 64] & (1 << (block % 64)) != 0)
    }

    pub(super) fn set_dead(&mut self, block: usize) {
        self.dead.get_or_insert_with(Box::default)[block / 64] |= 1 << (block % 64);
    }

    pub(crate) fn has_dead(&self) -> bool {
        self.dead.is_some()
    }

    /// Block `at` of the volume, if this entry writes it. Its birth is the index plus `base`.
    pub(crate) fn block_at(&self, at: u64, base: u64) -> Option<MapEntry> {
        let StoredOp::Write { lba, .. } = &self.stored.op else { return None };
        let nth = at.checked_sub(*lba).filter(|nth| *nth < self.blocks())?;
        self.stored.op.blocks(base + self.stored.mark.index).nth(nth as usize).map(|(_, block)| block)
    }

    pub(crate) fn blocks(&self) -> u64 {
        match &self.stored.op {
            StoredOp::Write { crcs, .. } => crcs.len() as u64,
            _ => 0,
        }
    }
}
