//! The transitions of a full rebuild, which fills a staging slot and then swaps it in.

use ballast_api::VolumeId;
use bytes::Bytes;

use super::State;
use crate::alloc::Bitmap;
use crate::error::{PoolError, Result};
use crate::format::leaf::MapEntry;
use crate::types::{History, LogMark};

impl State {
    /// Adds a staging slot for a volume. Returns it and the generations of its views.
    pub(crate) fn begin_staging(&mut self, volume: VolumeId, history: &History) -> Result<(u32, Vec<u32>)> {
        let old = self.replicas.live(self.replicas.slot_of(volume)?)?;
        let slot = self.replicas.next_slot();
        let mut new = old.new_staging(slot, history.base);
        let views = new.map_mut().adopt_history(history)?;
        self.replicas.insert(new);
        Ok((slot, views))
    }

    /// Starts the next round in a staging slot. Returns the generations of its views.
    pub(crate) fn begin_staging_round(&mut self, slot: u32, history: &History) -> Result<Vec<u32>> {
        self.replicas.staging_mut(slot)?.map_mut().adopt_history(history)
    }

    /// Returns `false` if the slot has been swapped in instead.
    pub(crate) fn abandon_staging(&mut self, slot: u32) -> bool {
        let Ok(staging) = self.replicas.staging_mut(slot) else { return false };
        staging.abandon_staging();
        self.checkpoints.request_gc();
        self.checkpoints.note_change();
        true
    }

    /// Whether the rebuild should wait for a checkpoint. Each view may have its own version of a leaf.
    /// Those stay in memory until they are stored, and are large until they are compacted.
    pub(crate) fn staging_needs_checkpoint(&self, slot: u32) -> bool {
        let unstored = self.replicas.get(slot).map_or(0, |rs| rs.map().lineage().past.len() as u64);
        self.budget.should_wait() || unstored > self.leaves.limit()
    }

    /// Maps blocks as of a generation. Their leaves must be in memory.
    pub(crate) fn stage_entries(&mut self, slot: u32, generation: u32, entries: Vec<(u64, MapEntry)>) -> Result<()> {
        let map = self.replicas.staging_mut(slot)?.map_mut();
        // A block that was sent twice waits for a checkpoint, because a stored leaf may name its first copy.
        self.alloc.free_after_checkpoint(map.set_in_generation(generation, entries));
        self.budget.charge(map.take_growth());
        self.checkpoints.request_if(self.budget.wants_checkpoint());
        self.checkpoints.stage_flush();
        self.checkpoints.note_change();
        Ok(())
    }

    /// Whether slot `new` can replace `old` now. An error means that it never can.
    pub(crate) fn can_swap(&self, old: u32, new: u32, at: LogMark) -> Result<bool> {
        self.check()?;
        self.replicas.staging(new)?;
        let rs = self.replicas.live(old)?;
        if let Some(newer) = [rs.last(), rs.applied()].into_iter().flatten().find(|mark| mark.index > at.index) {
            let (at, newer) = (at.index, newer.index);
            return Err(PoolError::invalid(format!(
                "a full rebuild to entry {at} is older than entry {newer} and is dropped"
            )));
        }
        Ok(!rs.is_bulk_applying() && !rs.log().has_pending())
    }

    /// Makes `new` the live replica, with the caller's state `blob`. `stored` has the blocks of its stored
    /// leaves. A checkpoint must follow.
    pub(crate) fn swap(&mut self, old: u32, new: u32, at: LogMark, blob: Bytes, stored: &Bitmap) -> Result<()> {
        // From now on checkpoints count the new blocks as used.
        self.alloc.bitmap.count(stored);
        for leaf in self.replicas.staging(new)?.map().resident_versions() {
            leaf.present().for_each(|(_, entry)| self.alloc.bitmap.clear_volatile(entry.addr()));
        }
        let mut frees = Vec::new();
        self.replicas.swap(old, new, at, blob, &mut frees)?;
        self.alloc.free_after_checkpoint(frees);
        self.checkpoints.request_gc();
        self.checkpoints.note_change();
        Ok(())
    }

    /// The checkpoint that follows a rebuild is durable, or has faulted the pool.
    pub(crate) fn end_install(&mut self, slot: u32) {
        if let Some(rs) = self.replicas.get_mut(slot) {
            rs.end_install();
        }
    }
}
