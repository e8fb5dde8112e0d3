//! The transitions for a map leaf that the store can no longer read. [`crate::replica::damaged_leaves`] explains them.

use std::sync::Arc;

use super::State;
use crate::error::{PoolError, Result};

/// The head's leaf that lost blocks are to replace.
#[derive(Clone, Copy)]
pub(crate) enum Head {
    /// It is in memory, and a rollback's snapshot has the damage.
    Intact,
    /// This version of it is damaged.
    Damaged(u32),
}

impl State {
    /// Records that a view of a live replica has a damaged leaf.
    pub(crate) fn note_damaged_leaf(&mut self, slot: u32, number: u64, error: &PoolError) {
        if self.replicas.live_mut(slot).is_ok_and(|rs| rs.note_damaged_leaf(number, error)) {
            self.checkpoints.note_change();
            self.checkpoints.request();
        }
    }

    /// Makes the next checkpoint replace a stored leaf from memory. Returns `false` if memory lacks it.
    pub(crate) fn store_leaf_again(&mut self, slot: u32, number: u64, version: u32) -> bool {
        let Ok(rs) = self.replicas.live_mut(slot) else { return false };
        if !rs.map_mut().store_again(number, version) {
            return false;
        }
        rs.mark_dirty();
        self.checkpoints.note_change();
        self.checkpoints.request();
        true
    }

    /// Replaces a leaf of the head with lost blocks, and adds the freed blocks to the `frees` of a bulk apply.
    /// Returns `false` if the leaf has entered or left memory since the caller saw `head`.
    pub(crate) fn lose_leaf(&mut self, slot: u32, number: u64, head: Head, frees: &mut Vec<u64>) -> Result<bool> {
        self.check()?;
        if self.replicas.live(slot)?.map().has_leaf(number) != matches!(head, Head::Intact) {
            return Ok(false);
        }
        let addresses = self.allocate_lost_blocks(slot, number)?;
        if let Head::Damaged(version) = head {
            self.leaves.insert(&mut self.replicas, slot, number, (version, Arc::default()));
        }
        let (rs, before) = (self.replicas.live_mut(slot)?, frees.len());
        rs.lose_leaf(number, &addresses, frees);
        self.alloc.exclude_from_checkpoints(&frees[before..]);
        self.checkpoints.note_change();
        self.checkpoints.request();
        Ok(true)
    }

    /// [`Self::lose_leaf`] during a replay. The lost blocks avoid `journalled`, which later records may claim.
    pub(crate) fn replay_lose_leaf(
        &mut self,
        (slot, number): (u32, u64),
        head: Head,
        journalled: &[u64],
        frees: &mut Vec<u64>,
    ) -> Result<()> {
        let avoided: Vec<u64> = journalled.iter().copied().filter(|addr| self.alloc.bitmap.claim(*addr)).collect();
        let addresses = self.allocate_lost_blocks(slot, number);
        self.release_unlogged(avoided.into_iter());
        let (addresses, rs) = (addresses?, self.replicas.live_mut(slot)?);
        if let Head::Damaged(version) = head {
            rs.map_mut().insert_untracked(number, (version, Arc::default()));
        }
        rs.lose_leaf(number, &addresses, frees);
        self.health.note_lost_leaf();
        Ok(())
    }

    /// Nothing is written to these blocks. They exist so that the map has no new kind of entry.
    fn allocate_lost_blocks(&mut self, slot: u32, number: u64) -> Result<Vec<u64>> {
        let extents = self.allocate_unlogged(self.replicas.live(slot)?.blocks_in_leaf(number))?;
        let addresses: Vec<u64> = extents.iter().flat_map(|e| e.addr..e.addr + u64::from(e.len)).collect();
        addresses.iter().for_each(|addr| self.alloc.bitmap.clear_volatile(*addr));
        Ok(addresses)
    }
}
