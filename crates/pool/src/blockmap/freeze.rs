//! The map's part of a checkpoint.

use std::sync::Arc;

use super::BlockMap;
use crate::format::dead::{DeadPiece, PIECE};
use crate::format::leaf::{Births, Leaf};
use crate::format::lineage::{LineageRecord, Visibility};
use crate::format::root::{dead_key, leaf_key};
use crate::meta::Change;

/// A leaf version that the checkpoint in progress stores.
pub(crate) struct FrozenLeaf {
    pub(crate) slot: u32,
    number: u64,
    version: u32,
    leaf: Arc<Leaf>,
    births: Arc<Births>,
    /// It hides an older version or the origin's, so it must be stored even if it is empty.
    covers: bool,
}

impl FrozenLeaf {
    pub(crate) fn change(&self) -> Change {
        let key = leaf_key(self.slot, self.number, self.version);
        if self.leaf.is_empty() && !self.covers {
            return Change::Delete(key);
        }
        Change::PutLeaf(key, Arc::clone(&self.leaf), Arc::clone(&self.births))
    }
}

impl BlockMap {
    /// Adds the new dead lists to `changes`, and returns the record. It omits the snapshots of the
    /// generations in `retiring`.
    pub(crate) fn freeze_lineage(&mut self, retiring: &[u32], changes: &mut Vec<Change>) -> LineageRecord {
        self.dirty = false;
        for (generation, piece) in self.take_dead_lists() {
            changes.push(Change::Put(dead_key(self.slot, generation, self.lineage.pieces), piece.encode()));
            self.lineage.pieces += 1;
        }
        let lineage = &mut self.lineage;
        let snapshots = &lineage.snapshots;
        let holds = snapshots.iter().filter(|s| s.visibility == Visibility::Held).map(|s| s.generation);
        let mut dropped: Vec<u32> = lineage.dropped.keys().chain(retiring).copied().chain(holds).collect();
        dropped.sort_unstable();
        let stored = snapshots.iter().filter(|s| s.visibility != Visibility::Held && !retiring.contains(&s.generation));
        lineage.aside.retain(|(from, to)| snapshots.iter().any(|s| *from < s.generation && s.generation <= *to));
        LineageRecord {
            base: lineage.base,
            generation: lineage.generation,
            pieces: lineage.pieces,
            held: lineage.held,
            inherited: lineage.inherited,
            origin: lineage.origin,
            snapshots: stored.copied().collect(),
            dropped,
            revived: lineage.revived.clone(),
            aside: (0, 0),
        }
        .with_aside(&lineage.aside)
    }

    fn take_dead_lists(&mut self) -> Vec<(u32, DeadPiece)> {
        let mut dead = std::mem::take(&mut self.lineage.dead);
        let mut touched = std::mem::take(&mut self.lineage.touched);
        dead.sort_by_key(|(generation, _)| *generation);
        touched.sort_unstable();
        touched.dedup();
        touched.iter().for_each(|(generation, leaf)| _ = self.gc.outdated.entry(*leaf).or_insert(*generation));
        let mut pieces: Vec<(u32, DeadPiece)> = Vec::new();
        for chunk in dead.chunk_by(|a, b| a.0 == b.0).flat_map(|generation| generation.chunks(PIECE)) {
            let blocks = chunk.iter().map(|(_, block)| *block).collect();
            pieces.push((chunk[0].0, DeadPiece { leaves: Vec::new(), blocks }));
        }
        for chunk in touched.chunk_by(|a, b| a.0 == b.0).flat_map(|generation| generation.chunks(PIECE)) {
            let leaves: Vec<u64> = chunk.iter().map(|(_, leaf)| *leaf).collect();
            match pieces.iter_mut().find(|(generation, piece)| *generation == chunk[0].0 && piece.leaves.is_empty()) {
                Some((_, piece)) => piece.leaves = leaves,
                None => pieces.push((chunk[0].0, DeadPiece { leaves, blocks: Vec::new() })),
            }
        }
        self.lineage.storing = touched;
        pieces
    }

    /// Adds every unstored leaf version to `out`, by reference.
    pub(crate) fn freeze_leaves(&mut self, births: Births, out: &mut Vec<FrozenLeaf>) {
        let (slot, births, is_clone) = (self.slot, Arc::new(births), self.lineage.origin.is_some());
        let mut take = |number: u64, version: u32, leaf: &Arc<Leaf>| {
            let (leaf, births) = (Arc::clone(leaf), Arc::clone(&births));
            out.push(FrozenLeaf { slot, number, version, leaf, births, covers: version > 0 || is_clone });
        };
        self.lineage.past.iter().for_each(|((number, version), leaf)| take(*number, *version, leaf));
        for (number, cached) in self.leaves.iter_mut().filter(|(_, cached)| cached.dirty) {
            cached.dirty = false;
            cached.frozen = true;
            take(*number, cached.version, &cached.leaf);
        }
    }

    /// The checkpoint has stored the dead lists.
    pub(crate) fn lineage_stored(&mut self) {
        self.lineage.storing = Vec::new();
    }

    /// The checkpoint has stored a leaf, so it may be evicted.
    pub(crate) fn leaf_stored(&mut self, frozen: FrozenLeaf) {
        let key = (frozen.number, frozen.version);
        // The leaf may have been changed and then snapshotted meanwhile. That copy is not stored.
        if self.lineage.past.get(&key).is_some_and(|now| Arc::ptr_eq(now, &frozen.leaf)) {
            self.lineage.past.remove(&key);
        }
        if let Some(cached) = self.leaves.get_mut(&frozen.number) {
            cached.frozen = false;
        }
    }
}
