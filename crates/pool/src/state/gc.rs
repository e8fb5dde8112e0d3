//! The results of garbage collection and teardown. Each stages its changes to the store and frees its
//! blocks for the same checkpoint.

use super::{Kind, State};
use crate::blockmap::gc::{Compaction, Job, Work};
use crate::blockmap::teardown::{Floor, Teardown};
use crate::blockmap::{BlockMap, LeafCache};
use crate::format::dead::{DeadBlock, DeadPiece};
use crate::format::leaf::Leaf;
use crate::format::root::chunk_key;
use crate::meta::{Change, Compacted};

/// Garbage collection and compaction.
impl State {
    /// Adds changes that free no blocks to the next checkpoint.
    pub(crate) fn stage(&mut self, changes: impl IntoIterator<Item = Change>) {
        self.checkpoints.stage(changes);
    }

    /// Returns the slots that take a step. Garbage that arises from now on needs another round.
    pub(crate) fn begin_gc_round(&mut self) -> Vec<(u32, Kind)> {
        self.checkpoints.begin_gc();
        self.replicas.values().map(|rs| (rs.slot(), rs.kind())).collect()
    }

    /// Makes a checkpoint with garbage collection due.
    pub(crate) fn request_gc(&mut self) {
        self.checkpoints.request_gc();
    }

    pub(crate) fn begin_gc_step(&mut self, slot: u32) -> Work {
        let Some(rs) = self.replicas.get_mut(slot) else { return Work::Nothing };
        let purged = rs.purged_index();
        rs.map_mut().begin_gc_step(self.checkpoints.count(), purged)
    }

    /// Frees the blocks of a dead list piece that no snapshot needs.
    pub(crate) fn collect_piece(&mut self, slot: u32, job: &mut Job, key: Vec<u8>, piece: DeadPiece) {
        let Some(rs) = self.replicas.get_mut(slot) else { return };
        let logged = rs.log().indices();
        let (change, freed) = rs.map_mut().collect_piece(job, (key, piece), logged);
        self.checkpoints.stage(change);
        self.alloc.free_after_checkpoint(freed);
    }

    pub(crate) fn end_gc_step(&mut self, slot: u32, job: Job) {
        if let Some(rs) = self.replicas.get_mut(slot) {
            let logged = rs.log().indices();
            rs.map_mut().end_gc_step(job, logged);
        }
    }

    /// All slots have had their step. `unfinished`: the next checkpoint will free more metadata.
    pub(crate) fn end_gc_round(&mut self, unfinished: bool, compacted: Compacted) {
        self.budget.end_gc_round(unfinished, compacted);
    }

    /// Drops the compaction candidates of a map that has too few snapshots for deltas.
    pub(crate) fn begin_compaction(&mut self, slot: u32) {
        if let Some(rs) = self.replicas.get_mut(slot).filter(|rs| !rs.map().has_deltas()) {
            rs.map_mut().clear_compaction();
        }
    }

    /// Takes back the candidates that a step has skipped. Returns whether none is left.
    pub(crate) fn end_compaction(&mut self, slot: u32, deferred: Vec<(u64, u32)>) -> bool {
        let Some(rs) = self.replicas.get_mut(slot) else { return true };
        deferred.into_iter().for_each(|(leaf, new)| rs.map_mut().defer_compaction(leaf, new));
        !rs.map().has_compaction_candidates()
    }

    pub(crate) fn next_compaction(&mut self, slot: u32) -> Option<Compaction> {
        self.replicas.get_mut(slot)?.map_mut().next_compaction()
    }

    /// Records the result of a scan, and where the next one starts.
    pub(crate) fn add_compaction_candidates(
        &mut self,
        slot: u32,
        leaves: impl Iterator<Item = u64>,
        next: Option<u64>,
    ) {
        if let Some(rs) = self.replicas.get_mut(slot) {
            rs.map_mut().add_compaction_candidates(leaves, next);
        }
    }
}

/// Teardown of a deleted or abandoned replica.
impl State {
    /// What can be freed, and the leaf number at which to resume.
    pub(crate) fn plan_teardown(&self, slot: u32) -> (Teardown, u64) {
        let Some(rs) = self.replicas.get(slot) else { return (Teardown::Finished, 0) };
        (rs.map().plan_teardown(rs.has_allocated_blocks()), rs.map().teardown_cursor())
    }

    /// The leaves before number `next` are torn down.
    pub(crate) fn advance_teardown(&mut self, slot: u32, next: u64) {
        if let Some(rs) = self.replicas.get_mut(slot) {
            rs.map_mut().set_teardown_cursor(next);
        }
    }

    fn tear_down(&mut self, slot: u32, remove: impl FnOnce(&mut BlockMap, &mut LeafCache) -> Vec<u64>) {
        if let Some(rs) = self.replicas.get_mut(slot) {
            self.alloc.free_after_checkpoint(remove(rs.map_mut(), &mut self.leaves));
        }
    }

    /// Removes a leaf's versions by `changes`, and frees the blocks of its `newest` one, if that is known.
    pub(crate) fn tear_down_leaf(
        &mut self,
        slot: u32,
        floor: Floor,
        number: u64,
        newest: Option<&Leaf>,
        changes: Vec<Change>,
    ) {
        self.checkpoints.stage(changes);
        if let Some(leaf) = newest {
            self.tear_down(slot, |map, cache| map.tear_down_leaf(cache, floor, number, leaf));
        }
    }

    /// Drops a leaf from memory without freeing its blocks.
    pub(crate) fn evict_leaf(&mut self, slot: u32, number: u64) {
        if let Some(rs) = self.replicas.get_mut(slot) {
            self.leaves.remove(rs.map_mut(), number);
        }
    }

    /// Removes the leaves and dead blocks that exist only in memory.
    pub(crate) fn tear_down_unstored(&mut self, slot: u32, floor: Floor) {
        self.tear_down(slot, |map, cache| map.tear_down_unstored(cache, floor));
    }

    /// Removes the dead list piece at `key`, which lists `blocks`.
    pub(crate) fn tear_down_piece(&mut self, slot: u32, floor: Floor, key: Vec<u8>, blocks: &[DeadBlock]) {
        self.checkpoints.stage([Change::Delete(key)]);
        self.tear_down(slot, |map, _| map.tear_down_dead(floor, blocks));
    }

    /// Makes the next checkpoint remove the slot, if nothing of its map remains.
    pub(crate) fn finish_teardown(&mut self, slot: u32, floor: Floor) {
        if let Some(rs) = self.replicas.get_mut(slot)
            && rs.map_mut().finish_teardown(floor)
        {
            self.checkpoints.stage(rs.checkpoint().stored_chunks().map(|chunk| Change::Delete(chunk_key(slot, chunk))));
            self.checkpoints.stage_removal(slot);
        }
    }
}
