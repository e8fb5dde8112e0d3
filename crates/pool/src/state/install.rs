//! The transitions of a full rebuild, which fills a staging slot and then swaps it in.

use ballast_api::VolumeId;
use bytes::Bytes;
use tokio::sync::watch;

use super::{Kind, PENDING, ReplicaState, State};
use crate::alloc::Bitmap;
use crate::error::{PoolError, Result};
use crate::format::changes::Changes;
use crate::format::leaf::MapEntry;
use crate::types::{History, LogMark};

impl State {
    /// Adds a staging slot for a volume. Returns it and the generations of its views.
    pub(crate) fn begin_staging(&mut self, volume: VolumeId, history: &History) -> Result<(u32, Vec<u32>)> {
        let old = self.replicas.live(self.replicas.slot_of(volume)?)?;
        let slot = self.replicas.next_slot();
        let mut new = ReplicaState::new(slot, Kind::Staging, volume, old.capacity, old.user.clone());
        new.staged_here = true;
        new.log_capacity = old.log_capacity;
        new.map.set_base(history.base);
        let views = new.map.adopt_history(history)?;
        self.replicas.insert(new);
        Ok((slot, views))
    }

    /// Returns `false` if the slot has been swapped in instead.
    pub(crate) fn abandon_staging(&mut self, slot: u32) -> bool {
        let Ok(staging) = self.replicas.staging_mut(slot) else { return false };
        staging.kind = Kind::Abandoned;
        staging.map.forget_snapshots();
        self.checkpoints.request();
        self.checkpoints.note_change();
        true
    }

    /// Whether the rebuild should wait for a checkpoint. Each view may have its own version of a leaf.
    /// Those stay in memory until they are stored, and are large until they are compacted.
    pub(crate) fn staging_needs_checkpoint(&self, slot: u32) -> bool {
        let unstored = self.replicas.get(slot).map_or(0, |rs| rs.map.lineage().past.len() as u64);
        self.budget.should_wait() || unstored > self.leaves.limit()
    }

    /// Maps blocks as of a generation. Their leaves must be in memory.
    pub(crate) fn stage_entries(&mut self, slot: u32, generation: u32, entries: Vec<(u64, MapEntry)>) -> Result<()> {
        let map = &mut self.replicas.staging_mut(slot)?.map;
        // A block that was sent twice waits for a checkpoint, because a stored leaf may name its first copy.
        self.alloc.free_after_checkpoint(map.set_in_generation(generation, entries));
        self.budget.charge(map.take_growth());
        self.checkpoints.request_if(self.budget.wants_checkpoint());
        self.checkpoints.stage_flush();
        self.checkpoints.note_change();
        Ok(())
    }

    /// Whether slot `new` can replace `old` now. An error means that it never can.
    pub(crate) fn can_swap(&mut self, old: u32, new: u32, at: LogMark) -> Result<bool> {
        self.check()?;
        self.replicas.staging_mut(new)?;
        let rs = self.replicas.live(old)?;
        if let Some(newer) = [rs.last(), rs.applied].into_iter().flatten().find(|mark| mark.index > at.index) {
            let (at, newer) = (at.index, newer.index);
            return Err(PoolError::invalid(format!(
                "a full rebuild to entry {at} is older than entry {newer} and is dropped"
            )));
        }
        Ok(!rs.bulk_apply && rs.log.back().is_none_or(|entry| entry.seq != PENDING))
    }

    /// Makes `new` the live replica, with the caller's state `blob`. `stored` has the blocks of its stored
    /// leaves. A checkpoint must follow.
    pub(crate) fn swap(&mut self, old: u32, new: u32, at: LogMark, blob: Bytes, stored: &Bitmap) -> Result<()> {
        // From now on checkpoints count the new blocks as used.
        self.alloc.bitmap.count(stored);
        for leaf in self.replicas.staging_mut(new)?.map.resident_versions() {
            leaf.present().for_each(|(_, entry)| self.alloc.bitmap.clear_volatile(entry.addr()));
        }
        let rs = self.replicas.live_mut(old)?;
        let (hard_state, first_slot, keep_after) = (rs.hard_state.clone(), rs.first_slot, rs.changes.keep_after);
        let lost_tail = rs.integrity.lost_tail;
        let subscribers = std::mem::replace(&mut rs.checkpointed, watch::Sender::new(None));
        let mut frees = Vec::new();
        self.replicas.delete(old, &mut frees);
        self.alloc.free_after_checkpoint(frees);

        let rs = self.replicas.set_kind(new, Kind::Live).ok_or(PoolError::Closed)?;
        rs.first_slot = first_slot;
        rs.installing = Some(old);
        rs.hard_state = hard_state;
        rs.integrity.lost_tail = lost_tail;
        rs.checkpointed = subscribers;
        rs.restart_log(at, blob);
        rs.changes = Changes { keep_after, ..Changes::unknown_until(at.index) };
        self.checkpoints.note_change();
        Ok(())
    }
}
