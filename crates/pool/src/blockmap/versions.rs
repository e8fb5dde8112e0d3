//! The versions of a leaf in the metadata store.
//!
//! If every version were stored whole, a snapshot of a volume with scattered writes would need as much
//! metadata as the volume. So an old version is stored as a delta against the next one
//! (`format/delta.rs`). Deltas have their own key range, which keeps the path to whole versions short.
//!
//! Invariant: a delta refers to the next stored version, and that version never changes. The newest
//! version may still change, so the two newest are whole. When a version is deleted, its predecessor is
//! rewritten in the same checkpoint. One version in 32 stays whole, to bound the length of a chain.
//!
//! New versions are stored whole, and later checkpoints compact the third newest. The candidates are not
//! stored: after a restart a leaf waits for its next version, unless metadata space is short.
//!
//! A leaf may have thousands of versions, so compaction and garbage collection read only a [`Run`] of them.

use std::cmp::Reverse;
use std::sync::Arc;

use ballast_api::VolumeId;

use crate::error::{PoolError, Result};
use crate::format::delta::Delta;
use crate::format::leaf::{LEAF_BLOCKS, Leaf};
use crate::format::root::{delta_key, key_after_leaf, leaf_key, leaf_of_key, slot_of_leaf_key};
use crate::meta::{Change, MetaRead, MetaStore, Pair, stored_bytes_for};

/// The number of newest versions that stay whole.
pub(crate) const WHOLE: usize = 2;
/// Compaction also considers this many whole versions before the new ones. That is more than
/// [`WHOLE`], to include those that a restart has left behind.
const LOOK_BACK: usize = 4;

/// Whether a version is never a delta. A hash selects one in 32, so that no regular snapshot schedule
/// avoids them.
fn stays_whole(version: u32) -> bool {
    version.wrapping_mul(0x9e37_79b1) >> 27 == 0
}

pub(crate) fn damaged(volume: VolumeId, leaf: u64) -> PoolError {
    PoolError::metadata(format!("volume {volume}"), format!("the map leaf of block {} is damaged", leaf * LEAF_BLOCKS))
}

/// A stored version and its decoded leaf.
pub(crate) struct Stored {
    pub(crate) version: u32,
    is_delta: bool,
    /// The size of the stored value.
    bytes: usize,
    pub(crate) leaf: Arc<Leaf>,
}

impl Stored {
    fn key(&self, slot: u32, number: u64) -> Vec<u8> {
        let key = if self.is_delta { delta_key } else { leaf_key };
        key(slot, number, self.version)
    }
}

fn version_of(pair: &Pair) -> Option<u32> {
    leaf_of_key(&pair.0).map(|(_, version)| version)
}

/// Decodes the stored values of a leaf, oldest first. Returns `None` if one is damaged, or if no whole
/// version follows a delta.
fn assemble(whole: Vec<Pair>, deltas: Vec<Pair>) -> Option<Vec<Stored>> {
    let whole = whole.into_iter().map(|pair| (pair, false));
    let mut pairs: Vec<(Pair, bool)> = whole.chain(deltas.into_iter().map(|pair| (pair, true))).collect();
    pairs.sort_by_key(|(pair, _)| Reverse(version_of(pair)));
    let mut all: Vec<Stored> = Vec::with_capacity(pairs.len());
    for (pair, is_delta) in pairs {
        let leaf = match is_delta {
            true => Delta::decode(&pair.1)?.before(&all.last()?.leaf),
            false => Leaf::decode(&pair.1)?,
        };
        all.push(Stored { version: version_of(&pair)?, is_delta, bytes: pair.1.len(), leaf: Arc::new(leaf) });
    }
    all.reverse();
    Some(all)
}

/// The leaf number and version of each whole version of the leaves `from..to`, in that order. They
/// include the newest version of every leaf.
pub(crate) fn whole_versions(
    meta: &dyn MetaStore,
    slot: u32,
    from: u64,
    to: u64,
    limit: usize,
) -> Result<Vec<(u64, u32)>> {
    let keys = meta.keys(&leaf_key(slot, from, 0), &leaf_key(slot, to, 0), limit)?;
    Ok(keys.iter().filter_map(|key| leaf_of_key(key)).collect())
}

/// The newest stored version of a leaf, or 0 if there is none. Its value may be damaged.
pub(crate) fn newest_version(meta: &dyn MetaStore, slot: u32, number: u64) -> Result<u32> {
    Ok(whole_versions(meta, slot, number, number + 1, usize::MAX)?.last().map_or(0, |(_, version)| *version))
}

/// The version and key of each stored value of a leaf, oldest first. No value is read.
pub(crate) fn version_keys(meta: &dyn MetaStore, slot: u32, number: u64) -> Result<Vec<(u32, Vec<u8>)>> {
    let mut keys = meta.keys(&leaf_key(slot, number, 0), &leaf_key(slot, number + 1, 0), usize::MAX)?;
    keys.extend(meta.keys(&delta_key(slot, number, 0), &delta_key(slot, number + 1, 0), usize::MAX)?);
    let mut all: Vec<_> = keys.into_iter().filter_map(|key| Some((leaf_of_key(&key)?.1, key))).collect();
    all.sort_unstable();
    Ok(all)
}

/// For a leaf with a damaged version, which cannot be relinked: deletes the versions that no view shows and no
/// delta depends on. `is_shown` gets a version and the next one.
pub(crate) fn prune(all: &[(u32, Vec<u8>)], is_shown: impl Fn(u32, u32) -> bool) -> Vec<Change> {
    let (mut changes, mut follows_delta) = (Vec::new(), false);
    for ((version, key), (next, _)) in all.iter().zip(all.iter().skip(1)) {
        if follows_delta || is_shown(*version, *next) {
            follows_delta = slot_of_leaf_key(key).is_none();
        } else {
            changes.push(Change::Delete(key.clone()));
        }
    }
    changes
}

/// Reads a version that is stored whole.
pub(crate) fn whole_version(
    meta: &dyn MetaStore,
    volume: VolumeId,
    slot: u32,
    number: u64,
    version: u32,
) -> Result<Arc<Leaf>> {
    let bytes = meta.get(&leaf_key(slot, number, version))?;
    bytes.and_then(|bytes| Leaf::decode(&bytes)).map(Arc::new).ok_or_else(|| damaged(volume, number))
}

/// All versions of a leaf, the oldest first.
pub(crate) fn all_versions(meta: &dyn MetaStore, volume: VolumeId, slot: u32, number: u64) -> Result<Vec<Stored>> {
    let (mut whole, mut deltas) = (Vec::new(), Vec::new());
    meta.read_consistent(&mut |meta| {
        whole = meta.scan(&leaf_key(slot, number, 0), &leaf_key(slot, number + 1, 0), usize::MAX)?;
        deltas = meta.scan(&delta_key(slot, number, 0), &delta_key(slot, number + 1, 0), usize::MAX)?;
        Ok(())
    })?;
    assemble(whole, deltas).ok_or_else(|| damaged(volume, number))
}

/// Consecutive versions of a leaf, oldest first. The last one is whole.
#[derive(Default)]
pub(crate) struct Run {
    pub(crate) versions: Vec<Stored>,
    /// Whether the leaf has newer versions.
    has_newer: bool,
}

impl Run {
    /// The versions from `first` to the first whole one after `last`, or else to the newest.
    fn read(meta: &dyn MetaStore, volume: VolumeId, slot: u32, number: u64, first: u32, last: u32) -> Result<Self> {
        let later = meta.keys(&key_after_leaf(slot, number, last), &leaf_key(slot, number + 1, 0), WHOLE)?;
        let end = later.first().and_then(|key| leaf_of_key(key)).map_or(u32::MAX, |(_, version)| version);
        let whole = meta.scan(&leaf_key(slot, number, first), &key_after_leaf(slot, number, end), usize::MAX)?;
        let deltas = meta.scan(&delta_key(slot, number, first), &delta_key(slot, number, end), usize::MAX)?;
        let versions = assemble(whole, deltas).ok_or_else(|| damaged(volume, number))?;
        Ok(Self { versions, has_newer: later.len() > 1 })
    }

    /// [`relink`] for this run.
    pub(crate) fn relink(&self, slot: u32, number: u64, keep: impl Fn(usize) -> bool) -> Vec<Change> {
        relink_before(slot, number, &self.versions, usize::from(self.has_newer), keep)
    }

    /// The changes that turn whole versions into deltas, and about how much of the store they free.
    pub(crate) fn compact(&self, slot: u32, number: u64) -> (Vec<Change>, u64) {
        let changes = self.relink(slot, number, |_| true);
        let saving = |change: &Change| {
            let Change::Put(key, delta) = change else { return None };
            let at = self.versions.binary_search_by_key(&leaf_of_key(key)?.1, |stored| stored.version).ok()?;
            stored_bytes_for(self.versions[at].bytes).checked_sub(stored_bytes_for(delta.len()))
        };
        let saved = changes.iter().filter_map(saving).sum();
        (changes, saved)
    }

    /// The versions that only deleted snapshots after generation `floor` and up to `last` may have shown,
    /// with their neighbours. No checkpoint may run meanwhile.
    pub(crate) fn after_deletion(
        meta: &dyn MetaStore,
        (volume, slot, number): (VolumeId, u32, u64),
        floor: Option<u32>,
        last: u32,
    ) -> Result<Self> {
        let mut first = 0;
        if let Some(floor) = floor {
            let whole = meta.last(&leaf_key(slot, number, 0), &key_after_leaf(slot, number, floor))?;
            let delta = meta.last(&delta_key(slot, number, 0), &delta_key(slot, number, floor + 1))?;
            first = whole.iter().chain(&delta).filter_map(version_of).max().unwrap_or(0);
        }
        Self::read(meta, volume, slot, number, first, last)
    }

    /// The versions that may become deltas, now that those from generation `new` on are stored. With 0,
    /// these are all. No checkpoint may run meanwhile.
    pub(crate) fn to_compact(
        meta: &dyn MetaStore,
        (volume, slot, number): (VolumeId, u32, u64),
        new: u32,
    ) -> Result<Self> {
        let mut first = new;
        if new > 0 {
            let delta = meta.last(&delta_key(slot, number, 0), &delta_key(slot, number, new))?;
            let floor = leaf_key(slot, number, delta.as_ref().and_then(version_of).map_or(0, |version| version + 1));
            for _ in 0..LOOK_BACK {
                let Some(older) = meta.last(&floor, &leaf_key(slot, number, first))? else { break };
                first = version_of(&older).unwrap_or(0);
            }
        }
        Self::read(meta, volume, slot, number, first, u32::MAX)
    }
}

/// The newest version of a leaf up to a generation.
pub(crate) fn version_at(
    meta: &dyn MetaRead,
    volume: VolumeId,
    slot: u32,
    number: u64,
    generation: u32,
) -> Result<Option<(u32, Arc<Leaf>)>> {
    let (mut whole, mut deltas) = (Vec::new(), Vec::new());
    meta.read_consistent(&mut |meta| {
        let newest = meta.last(&leaf_key(slot, number, 0), &key_after_leaf(slot, number, generation))?;
        let after = [delta_key(slot, number, generation), vec![0]].concat();
        let delta = meta.last(&delta_key(slot, number, 0), &after)?.as_ref().and_then(version_of);
        let Some(version) = delta.filter(|version| newest.as_ref().and_then(version_of) < Some(*version)) else {
            whole = newest.into_iter().collect();
            return Ok(());
        };
        whole = meta.scan(&leaf_key(slot, number, version), &leaf_key(slot, number + 1, 0), 1)?;
        let end = whole.first().and_then(version_of).ok_or_else(|| damaged(volume, number))?;
        deltas = meta.scan(&delta_key(slot, number, version), &delta_key(slot, number, end), usize::MAX)?;
        Ok(())
    })?;
    whole.first().map(|whole| oldest(whole, &deltas).ok_or_else(|| damaged(volume, number))).transpose()
}

/// Decodes the first of the `deltas` that precede a whole version, without a copy of each version between.
fn oldest(whole: &Pair, deltas: &[Pair]) -> Option<(u32, Arc<Leaf>)> {
    let mut leaf = Leaf::decode(&whole.1)?;
    for (_, delta) in deltas.iter().rev() {
        Delta::decode(delta)?.undo(&mut leaf);
    }
    Some((version_of(deltas.first().unwrap_or(whole))?, Arc::new(leaf)))
}

/// The versions up to a generation, oldest first, back to the last whole one. Decoding them together takes
/// little longer than [`version_at`].
pub(crate) fn versions_upto(
    meta: &dyn MetaRead,
    (volume, slot, number): (VolumeId, u32, u64),
    generation: u32,
) -> Result<Vec<(u32, Arc<Leaf>)>> {
    let (mut whole, mut deltas) = (Vec::new(), Vec::new());
    meta.read_consistent(&mut |meta| {
        let after = key_after_leaf(slot, number, generation);
        whole = Vec::from_iter(meta.last(&leaf_key(slot, number, 0), &after)?);
        let first = whole.first().and_then(version_of).unwrap_or(0);
        let next = meta.scan(&after, &leaf_key(slot, number + 1, 0), 1)?;
        let end = next.first().and_then(version_of).unwrap_or(u32::MAX);
        deltas = meta.scan(&delta_key(slot, number, first), &delta_key(slot, number, end), usize::MAX)?;
        if !deltas.is_empty() {
            whole.extend(next);
        }
        Ok(())
    })?;
    let found = assemble(whole, deltas).ok_or_else(|| damaged(volume, number))?.into_iter();
    Ok(found.filter(|stored| stored.version <= generation).map(|stored| (stored.version, stored.leaf)).collect())
}

/// The changes that delete the versions which `keep` rejects, and store each remaining one whole or as
/// a delta, as the invariant requires.
pub(crate) fn relink(slot: u32, number: u64, all: &[Stored], keep: impl Fn(usize) -> bool) -> Vec<Change> {
    relink_before(slot, number, all, 0, keep)
}

/// At least `newer` versions follow `all`.
fn relink_before(slot: u32, number: u64, all: &[Stored], newer: usize, keep: impl Fn(usize) -> bool) -> Vec<Change> {
    let mut changes = Vec::new();
    let mut kept: Vec<&Stored> = Vec::new();
    let mut next_is_deleted = false;
    for (at, stored) in all.iter().enumerate().rev() {
        let key = stored.key(slot, number);
        if !keep(at) {
            changes.push(Change::Delete(key));
            next_is_deleted = true;
            continue;
        }
        let next = kept.last().filter(|_| kept.len() + newer >= WHOLE && !stays_whole(stored.version));
        match next {
            Some(next) if !stored.is_delta || next_is_deleted => {
                let delta = Delta::between(&stored.leaf, &next.leaf).encode();
                if stored.is_delta {
                    changes.push(Change::Put(key, delta));
                } else if delta.len() < stored.bytes / 4 * 3 {
                    // A delta saves too little if most entries have changed.
                    changes.push(Change::Delete(key));
                    changes.push(Change::Put(delta_key(slot, number, stored.version), delta));
                }
            }
            None if stored.is_delta => {
                changes.push(Change::Delete(key));
                let key = leaf_key(slot, number, stored.version);
                changes.push(Change::PutLeaf(key, Arc::clone(&stored.leaf), Arc::default()));
            }
            _ => {}
        }
        next_is_deleted = false;
        kept.push(stored);
    }
    changes
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::format::leaf::{Births, MapEntry};

    fn leaf(version: u64) -> Arc<Leaf> {
        let mut leaf = Leaf::default();
        for at in 0..300_u64 {
            // Each version changes three blocks, and temporarily unmaps one.
            let newest = (1..=version).rev().find(|version| (at + version).is_multiple_of(100)).unwrap_or(0);
            if !(at + version).is_multiple_of(301) {
                leaf.entries[at as usize] = MapEntry::new(1 + at * 1000 + newest, newest, 5);
            }
        }
        Arc::new(leaf)
    }

    /// Stores versions 1 to 12, as checkpoints do, and deletes some of them.
    #[test]
    fn deleting_any_versions_preserves_the_others() {
        let read = |stored: &BTreeMap<Vec<u8>, Vec<u8>>| {
            let pairs = stored.iter().map(|(key, value)| (key.clone(), value.clone()));
            let (whole, deltas) = pairs.partition(|(key, _)| key[0] == b'L');
            assemble(whole, deltas).unwrap()
        };
        for seed in 0..200_u32 {
            let mut stored: BTreeMap<Vec<u8>, Vec<u8>> = BTreeMap::new();
            let mut alive = Vec::new();
            for version in 1..=12 {
                stored.insert(leaf_key(1, 9, version), leaf(u64::from(version)).encode(&Births::default()));
                alive.push(version);
                let gone = seed.wrapping_mul(2_654_435_761).rotate_left(version * 5) % 24;
                alive.retain(|other| *other != gone || *other == version);
                let all = read(&stored);
                for change in relink(1, 9, &all, |at| alive.contains(&all[at].version)) {
                    match change {
                        Change::Put(key, value) => drop(stored.insert(key, value)),
                        Change::PutLeaf(key, leaf, births) => drop(stored.insert(key, leaf.encode(&births))),
                        Change::Delete(key) => assert!(stored.remove(&key).is_some()),
                        Change::PutRegion(..) => unreachable!(),
                    }
                }
                let all = read(&stored);
                assert_eq!(all.iter().map(|stored| stored.version).collect::<Vec<_>>(), alive);
                assert!(all.iter().all(|stored| stored.leaf == leaf(u64::from(stored.version))), "seed {seed}");
                let whole = all.iter().rev().take_while(|stored| !stored.is_delta).count();
                assert!(whole >= all.len().min(WHOLE));
                let old = all.iter().rev().skip(WHOLE).filter(|stored| !stays_whole(stored.version));
                assert!(old.into_iter().all(|stored| stored.is_delta && stored.bytes < 200));
                assert!(relink(1, 9, &all, |_| true).is_empty(), "relinking is idempotent");
            }
        }
    }
}
