//! Looks up map entries, and adds the leaves that were read from the store.

use super::State;
use crate::blockmap::{Maps, Version};
use crate::error::{PoolError, Result};
use crate::format::leaf::{LEAF_BLOCKS, MapEntry};

pub(crate) enum Lookup {
    Entries(Vec<MapEntry>),
    /// These leaves must be loaded first.
    Missing(Vec<u64>),
}

impl State {
    /// The head's entries for a range of blocks. Marks their leaves as recently used.
    pub(crate) fn lookup(&mut self, slot: u32, lba: u64, count: u64) -> Result<Lookup> {
        self.check()?;
        let rs = self.replicas.live(slot)?;
        if lba.checked_add(count).is_none_or(|end| end > rs.capacity()) {
            return Err(PoolError::OutOfRange { lba, count, capacity: rs.capacity() });
        }
        let map = self.replicas.map_mut(slot).ok_or(PoolError::Closed)?;
        let mut entries = Vec::with_capacity(count as usize);
        let mut missing = Vec::new();
        let mut at = lba;
        while at < lba + count {
            let leaf = at / LEAF_BLOCKS;
            let end = ((leaf + 1) * LEAF_BLOCKS).min(lba + count);
            match map.use_leaf(leaf) {
                Some(cached) => {
                    let from = (at % LEAF_BLOCKS) as usize;
                    entries.extend_from_slice(&cached.entries[from..from + (end - at) as usize]);
                }
                None => missing.push(leaf),
            }
            at = end;
        }
        Ok(if missing.is_empty() { Lookup::Entries(entries) } else { Lookup::Missing(missing) })
    }

    /// Records a read's miss. Returns whether the leaf was missed recently.
    pub(crate) fn missed_again(&mut self, slot: u32, number: u64) -> bool {
        self.leaves.missed_again(slot, number)
    }

    /// Adds a leaf of the head that was read after `checkpoints` were complete. Returns `false` if a later
    /// checkpoint may have made it stale.
    pub(crate) fn insert_leaf(&mut self, slot: u32, number: u64, leaf: Version, checkpoints: u64) -> Result<bool> {
        // A teardown may have freed this leaf's blocks, and would free them again if it were in memory.
        let rs = self.replicas.get(slot);
        rs.filter(|rs| !rs.kind().is_gone() || rs.map().lineage().last_shows(leaf.0)).ok_or(PoolError::Closed)?;
        let is_current = self.checkpoints.count() == checkpoints;
        if is_current {
            self.checkpoints.request_if(self.leaves.insert(&mut self.replicas, slot, number, leaf));
        }
        Ok(is_current)
    }
}
