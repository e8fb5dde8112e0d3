//! The block map, which translates a volume's block addresses to pool addresses.
//!
//! A map is a set of *leaves* of 512 entries. They live in the metadata store and are paged in on
//! demand. Changed leaves stay in memory until a checkpoint has written them.
//!
//! | module | job |
//! |---|---|
//! | [`lineage`] | snapshots, clones, and who owns an overwritten block |
//! | [`versions`] | the stored versions of a leaf |
//! | [`view`] | finding the version that the head or a snapshot shows |
//! | [`gc`], [`teardown`] | what to free after a snapshot or a replica is deleted |
//! | [`leaf_cache`], [`write_cache`] | what stays in memory |
//!
//! Other layers can read a map's [`Lineage`], but only [`BlockMap`] changes it.

mod freeze;
pub(crate) mod gc;
mod leaf_cache;
mod lineage;
mod snapshots;
mod spares;
pub(crate) mod teardown;
pub(crate) mod versions;
pub(crate) mod view;
mod write_cache;

pub(crate) use freeze::FrozenLeaf;
pub(crate) use leaf_cache::LeafCache;
pub(crate) use lineage::Lineage;
pub(crate) use view::{HEAD, Version};
pub(crate) use write_cache::WriteCache;

use std::collections::HashMap;
use std::sync::Arc;

use ballast_api::VolumeId;

use crate::format::leaf::{LEAF_BLOCKS, Leaf, MapEntry};
use crate::format::lineage::{LineageRecord, Origin, Snapshot};
use crate::meta::stored_bytes_for;

/// The maps of a pool, by slot.
pub(crate) trait Maps {
    fn map(&self, slot: u32) -> Option<&BlockMap>;
    fn map_mut(&mut self, slot: u32) -> Option<&mut BlockMap>;
}

/// A leaf of the head that is in memory.
#[derive(Debug)]
struct CachedLeaf {
    leaf: Arc<Leaf>,
    /// The generation that last changed it.
    version: u32,
    /// Changed since the last checkpoint began.
    dirty: bool,
    /// Being written by the checkpoint in progress.
    frozen: bool,
    /// Used since eviction last considered it.
    hot: bool,
}

impl CachedLeaf {
    fn is_stored(&self) -> bool {
        !self.dirty && !self.frozen
    }
}

/// The map of one replica.
#[derive(Debug)]
pub(crate) struct BlockMap {
    slot: u32,
    volume: VolumeId,
    leaves: HashMap<u64, CachedLeaf>,
    /// Blocks that the head maps.
    mapped: u64,
    lineage: Lineage,
    gc: gc::Progress,
    /// Bytes that leaf versions and dead lists add to the next checkpoint, not yet charged.
    growth: u64,
    /// The next checkpoint must store it.
    dirty: bool,
}

impl BlockMap {
    pub(crate) fn new(slot: u32, volume: VolumeId) -> Self {
        let (lineage, gc) = (Lineage::default(), gc::Progress::default());
        Self { slot, volume, leaves: HashMap::new(), mapped: 0, lineage, gc, growth: 0, dirty: false }
    }

    /// Restores an empty map from a checkpoint. `checkpoints` counts the completed ones.
    pub(crate) fn load(&mut self, mapped: u64, record: LineageRecord, checkpoints: u64) {
        self.mapped = mapped;
        self.lineage = Lineage::new(record, checkpoints);
    }

    /// Makes an empty map a clone of a snapshot in slot `source`.
    pub(crate) fn set_origin(&mut self, source: u32, snapshot: &Snapshot) {
        self.lineage.origin = Some(Origin { slot: source, generation: snapshot.generation });
        self.lineage.base = snapshot.birth + 1;
        self.lineage.inherited = snapshot.mapped;
        self.mapped = snapshot.mapped;
    }

    /// Gives an empty map the base of the replica that it will be rebuilt from. Without an origin,
    /// it owns all of its blocks.
    pub(crate) fn set_base(&mut self, base: u64) {
        self.lineage.base = base;
    }

    /// For a map whose leaves were written directly to the store.
    #[cfg(feature = "sim")]
    pub(crate) fn set_mapped(&mut self, blocks: u64) {
        self.mapped = blocks;
    }

    pub(crate) fn mapped(&self) -> u64 {
        self.mapped
    }

    pub(crate) fn lineage(&self) -> &Lineage {
        &self.lineage
    }

    pub(crate) fn is_dirty(&self) -> bool {
        self.dirty
    }

    pub(crate) fn take_growth(&mut self) -> u64 {
        std::mem::take(&mut self.growth)
    }

    /// A leaf of the head, if it is in memory.
    pub(crate) fn leaf(&self, number: u64) -> Option<&Arc<Leaf>> {
        self.leaves.get(&number).map(|cached| &cached.leaf)
    }

    /// Like [`Self::leaf`], and marks the leaf as recently used.
    pub(crate) fn use_leaf(&mut self, number: u64) -> Option<&Leaf> {
        let cached = self.leaves.get_mut(&number)?;
        cached.hot = true;
        Some(&cached.leaf)
    }

    pub(crate) fn has_leaf(&self, number: u64) -> bool {
        self.leaves.contains_key(&number)
    }

    /// The numbers of the head's leaves that are in memory.
    pub(crate) fn resident(&self) -> impl Iterator<Item = u64> {
        self.leaves.keys().copied()
    }

    /// Every leaf version that is in memory.
    pub(crate) fn resident_versions(&self) -> impl Iterator<Item = &Arc<Leaf>> {
        self.leaves.values().map(|cached| &cached.leaf).chain(self.lineage.past.values())
    }

    /// The head's entry for a block, if its leaf is in memory.
    pub(crate) fn entry(&self, lba: u64) -> Option<MapEntry> {
        self.leaf(lba / LEAF_BLOCKS).map(|leaf| leaf.entries[(lba % LEAF_BLOCKS) as usize])
    }

    /// Adds a leaf without accounting for it. Only a replay does this, before [`LeafCache::track`].
    pub(crate) fn insert_untracked(&mut self, number: u64, (version, leaf): Version) {
        self.leaves.insert(number, CachedLeaf { leaf, version, dirty: false, frozen: false, hot: true });
    }

    /// Changes an entry whose leaf is in memory. Returns the old entry if neither a snapshot nor the
    /// origin keeps its block.
    pub(crate) fn set(&mut self, lba: u64, new: MapEntry) -> Option<MapEntry> {
        let cached = self.leaf_to_change(lba / LEAF_BLOCKS)?;
        let old = std::mem::replace(&mut Arc::make_mut(&mut cached.leaf).entries[(lba % LEAF_BLOCKS) as usize], new);
        self.mapped += u64::from(new.is_some());
        if !old.is_some() {
            return None;
        }
        self.mapped -= 1;
        (!self.lineage.keep(old, &mut self.growth)).then_some(old)
    }

    /// Starts a new version of the leaf if a snapshot shows the current one.
    fn leaf_to_change(&mut self, number: u64) -> Option<&mut CachedLeaf> {
        let lineage = &mut self.lineage;
        let cached = self.leaves.get_mut(&number)?;
        let cost = |leaf: &Leaf| stored_bytes_for(128 + 14 * leaf.present().count());
        if lineage.shows(cached.version, lineage.generation) {
            if !cached.is_stored() {
                lineage.past.insert((number, cached.version), Arc::clone(&cached.leaf));
            }
            self.growth += cost(&cached.leaf);
            cached.version = lineage.generation;
            lineage.touched.push((lineage.generation, number));
        } else if lineage.origin.is_some()
            && cached.is_stored()
            && cached.leaf.present().all(|(_, entry)| entry.birth() < lineage.base)
        {
            // The clone's first own copy of this leaf.
            self.growth += cost(&cached.leaf);
        }
        cached.dirty = true;
        cached.hot = true;
        self.dirty = true;
        Some(cached)
    }

    /// Makes the next checkpoint store a version of a leaf again. Returns `false` if it is not in memory.
    pub(crate) fn store_again(&mut self, number: u64, version: u32) -> bool {
        let Some(cached) = self.leaves.get_mut(&number).filter(|cached| cached.version == version) else {
            return self.lineage.past.contains_key(&(number, version));
        };
        cached.dirty = true;
        self.dirty = true;
        true
    }

    /// The versions of a leaf that are in memory. The store may lack them, or have them in an older state.
    pub(crate) fn versions_in_memory(&self, number: u64) -> impl Iterator<Item = u32> {
        let past = self.lineage.past.range((number, 0)..=(number, HEAD)).map(|((_, version), _)| *version);
        past.chain(self.leaves.get(&number).map(|cached| cached.version))
    }

    /// Replaces a lost block with what it stood for, in every view that shares the head's leaf. Returns its address
    /// if it is now unmapped and nothing else keeps it.
    pub(crate) fn fill_lost(&mut self, (number, at): (u64, usize), lost: MapEntry, found: MapEntry) -> Option<u64> {
        let cached = self.leaves.get_mut(&number).filter(|cached| cached.leaf.entries[at] == lost)?;
        let birth = std::mem::replace(&mut Arc::make_mut(&mut cached.leaf).entries[at], found).birth();
        (cached.dirty, self.dirty) = (true, true);
        if found.is_some() {
            return None;
        }
        self.mapped -= 1;
        let is_inherited = self.lineage.is_inherited(birth);
        self.lineage.inherited -= u64::from(is_inherited);
        (!is_inherited && !self.lineage.needs(birth, self.lineage.generation)).then_some(lost.addr())
    }

    /// Drops everything in memory, when a replay finds the map unreadable.
    pub(crate) fn discard(&mut self) {
        self.leaves.clear();
        let lineage = &mut self.lineage;
        lineage.snapshots.clear();
        lineage.past.clear();
        lineage.dead.clear();
        lineage.touched.clear();
        lineage.dropped.clear();
        lineage.revived.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_change_of_an_inherited_leaf_makes_the_metadata_grow() {
        let mut map = BlockMap::new(2, VolumeId::from_bytes([2; 16]));
        map.lineage.origin = Some(Origin { slot: 1, generation: 0 });
        map.lineage.base = 100;
        let mut leaf = Leaf::default();
        leaf.entries[..300].fill(MapEntry::new(7, 50, 0));
        map.insert_untracked(0, (0, Arc::new(leaf)));
        let cached = map.leaf_to_change(0).unwrap();
        Arc::make_mut(&mut cached.leaf).entries[0] = MapEntry::new(8, 101, 0);
        let growth = map.take_growth();
        assert!(growth > 300 * 14, "{growth}");
        // The clone now has its own copy, even after that is stored.
        map.leaf_to_change(0).unwrap().dirty = false;
        map.leaf_to_change(0).unwrap();
        assert_eq!(map.take_growth(), 0);
    }
}
