//! The transitions for a map leaf that the store can no longer read. [`crate::replica::damaged_leaves`] explains them.

use std::sync::Arc;

use super::State;
use crate::blockmap::Version;
use crate::error::{PoolError, Result};
use crate::format::leaf::{LEAF_BLOCKS, MapEntry};
use crate::meta::stored_bytes_for;

/// The most that a leaf with all its hashes takes in the store.
const LEAF_BYTES: usize = 20 * LEAF_BLOCKS as usize;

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

    /// Puts a repaired leaf in the place of the head's damaged one. Returns `false` if lost blocks have replaced that.
    pub(crate) fn install_leaf(&mut self, slot: u32, number: u64, (version, leaf): Version) -> Result<bool> {
        self.check()?;
        if self.replicas.live(slot)?.map().has_leaf(number) {
            return Ok(false);
        }
        self.leaves.insert(&mut self.replicas, slot, number, (version, leaf));
        self.budget.charge(stored_bytes_for(LEAF_BYTES));
        Ok(self.store_leaf_again(slot, number, version))
    }

    /// Replaces lost blocks of the head, each given by its position, its entry and the repaired entry. Returns `false` if
    /// the leaf is not in memory.
    pub(crate) fn fill_lost_blocks(
        &mut self,
        slot: u32,
        number: u64,
        filled: &[(usize, MapEntry, MapEntry)],
    ) -> Result<bool> {
        self.check()?;
        let rs = self.replicas.live_mut(slot)?;
        if !rs.map().has_leaf(number) || rs.is_bulk_applying() || rs.is_rebuilding() {
            return Ok(false);
        }
        let fill =
            |(at, lost, found): &(usize, MapEntry, MapEntry)| rs.map_mut().fill_lost((number, *at), *lost, *found);
        let frees = Vec::from_iter(filled.iter().filter_map(fill));
        rs.mark_dirty();
        self.budget.charge(stored_bytes_for(LEAF_BYTES));
        self.free_unlogged(frees);
        Ok(true)
    }

    /// Has the next checkpoint store these blocks of [`Self::allocate_repair`] as allocated.
    pub(crate) fn keep_unlogged(&mut self, blocks: &[u64]) {
        blocks.iter().for_each(|addr| self.alloc.bitmap.clear_volatile(*addr));
        self.checkpoints.note_change();
    }

    /// Frees blocks that no journal record names, with the next checkpoint.
    pub(crate) fn free_unlogged(&mut self, blocks: Vec<u64>) {
        self.alloc.free_after_checkpoint(blocks);
        self.checkpoints.note_change();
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
