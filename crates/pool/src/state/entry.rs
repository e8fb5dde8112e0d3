//! A log entry in memory.

use bytes::Bytes;

use crate::format::batch::{StoredEntry, StoredOp};
use crate::format::leaf::MapEntry;

/// The batch number of an entry that is not durable yet.
pub(crate) const PENDING: u64 = u64::MAX;

#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) stored: StoredEntry,
    pub(crate) seq: u64,
    pub(crate) payload: Option<Bytes>,
    /// One bit per block that is no longer in the map.
    dead: Option<Box<[u64; 4]>>,
}

impl Entry {
    pub(crate) fn new(stored: StoredEntry, seq: u64, payload: Option<Bytes>) -> Self {
        Self { stored, seq, payload, dead: None }
    }

    pub(crate) fn is_dead(&self, block: usize) -> bool {
        self.dead.as_ref().is_some_and(|bits| bits[block / 64] & (1 << (block % 64)) != 0)
    }

    pub(crate) fn set_dead(&mut self, block: usize) {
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
