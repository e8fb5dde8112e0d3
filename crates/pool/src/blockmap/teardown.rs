//! Decides what to free of a deleted or abandoned map.
//!
//! If clones use its snapshots, the map is reduced to what the last of those snapshots shows. It is
//! reduced further when the clones are deleted.

use std::sync::Arc;

use super::{BlockMap, LeafCache};
use crate::format::dead::DeadBlock;
use crate::format::leaf::Leaf;
use crate::format::lineage::Visibility;

/// What remains after a teardown.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Floor {
    /// Versions up to this generation stay. With `None`, nothing does.
    pub(crate) generation: Option<u32>,
    /// Blocks up to this birth stay.
    birth: Option<u64>,
    /// Whether the map's blocks are allocated. Those of a rebuild that a crash ended were never in a
    /// durable bitmap, and may belong to other replicas by now.
    allocated: bool,
}

impl Floor {
    pub(crate) fn is_above(&self, version: u32) -> bool {
        self.generation.is_none_or(|generation| version > generation)
    }

    fn frees(&self, birth: u64) -> bool {
        self.allocated && self.birth.is_none_or(|floor| birth > floor)
    }
}

pub(crate) enum Teardown {
    /// Nothing can be freed until a clone or a hold goes away.
    Finished,
    AfterCheckpoint,
    To(Floor),
}

impl BlockMap {
    /// The generation of a snapshot that must stay, even across a restart, until the teardown to it is
    /// complete. Meanwhile only some leaves match it. Also, blocks that an interrupted rollback restored
    /// are freed with the snapshot, and must not be freed with the head as well.
    pub(crate) fn teardown_target(&self) -> Option<u32> {
        let last = self.lineage.snapshots.iter().rfind(|s| !self.lineage.is_aside(s.generation))?.generation;
        (self.gc.torn_down_to != Some(last)).then_some(last)
    }

    pub(crate) fn plan_teardown(&self, allocated: bool) -> Teardown {
        let lineage = &self.lineage;
        if !lineage.past.is_empty() || self.leaves.values().any(|cached| !cached.is_stored()) {
            // The checkpoint could store them where the teardown has already passed.
            return Teardown::AfterCheckpoint;
        }
        let last = lineage.snapshots.last();
        // Releasing a hold requests a checkpoint. After a rollback, births cannot tell what is shared.
        if last.is_some_and(|s| s.visibility == Visibility::Held || self.gc.torn_down_to == Some(s.generation))
            || !lineage.is_linear()
        {
            return Teardown::Finished;
        }
        let birth = last.map(|s| s.birth).or(lineage.origin.map(|_| lineage.base - 1));
        Teardown::To(Floor { generation: last.map(|s| s.generation), birth, allocated })
    }

    /// The leaf number at which the teardown resumes.
    pub(crate) fn teardown_cursor(&self) -> u64 {
        self.gc.cursor
    }

    pub(crate) fn set_teardown_cursor(&mut self, number: u64) {
        self.gc.cursor = number;
    }

    /// A leaf of the head that is in memory and above the floor.
    pub(crate) fn leaf_above(&self, floor: Floor, number: u64) -> Option<Arc<Leaf>> {
        self.leaves.get(&number).filter(|cached| floor.is_above(cached.version)).map(|cached| Arc::clone(&cached.leaf))
    }

    /// Removes the newest version of a leaf. Returns the freed blocks.
    pub(crate) fn tear_down_leaf(&mut self, cache: &mut LeafCache, floor: Floor, number: u64, leaf: &Leaf) -> Vec<u64> {
        self.dirty = true;
        self.mapped = self.mapped.saturating_sub(leaf.present().count() as u64);
        cache.remove(self, number);
        leaf.present().filter(|(_, entry)| floor.frees(entry.birth())).map(|(_, entry)| entry.addr()).collect()
    }

    /// Removes dead blocks. Those that the floor shows are alive again; returns the others.
    pub(crate) fn tear_down_dead(&mut self, floor: Floor, blocks: &[DeadBlock]) -> Vec<u64> {
        self.lineage.held -= blocks.len() as u64;
        self.dirty = true;
        blocks.iter().filter(|block| floor.frees(block.birth)).map(|block| block.addr).collect()
    }

    /// Removes the leaves and dead blocks that exist only in memory. Returns the freed blocks.
    pub(crate) fn tear_down_unstored(&mut self, cache: &mut LeafCache, floor: Floor) -> Vec<u64> {
        let leaves: Vec<(u64, Arc<Leaf>)> =
            self.resident().filter_map(|number| Some((number, self.leaf_above(floor, number)?))).collect();
        self.lineage.past.retain(|(_, version), _| !floor.is_above(*version));
        let dead = self.lineage.dead.extract_if(.., |(generation, _)| floor.is_above(*generation));
        let dead: Vec<DeadBlock> = dead.map(|(_, block)| block).collect();
        let mut freed: Vec<u64> =
            leaves.iter().flat_map(|(number, leaf)| self.tear_down_leaf(cache, floor, *number, leaf)).collect();
        freed.extend(self.tear_down_dead(floor, &dead));
        freed
    }

    /// Returns whether nothing of the map remains.
    pub(crate) fn finish_teardown(&mut self, floor: Floor) -> bool {
        self.gc.cursor = 0;
        self.gc.torn_down_to = floor.generation;
        self.dirty = true;
        let Some(last) = self.lineage.snapshots.last() else { return true };
        self.mapped = last.mapped;
        self.lineage.inherited = last.inherited;
        false
    }
}
