//! Repairs a damaged map leaf in place, with the blocks that another replica shows in the same view.
//!
//! A *gap* is a version of a leaf that cannot be read, or that has lost blocks. Gaps are filled oldest first, because an old
//! version may be a delta against the next one. A lost block gets its data where it is. An unreadable version gets new blocks,
//! unless a neighbouring version provably shares them. They are born with the first view that shows them, which is never earlier
//! than the truth. Their originals stay allocated, as do the new blocks of a version that only snapshots show.
//!
//! Nothing is journalled. After a crash, the gap is found and filled again.

use std::sync::Arc;

use ballast_api::{BLOCK_SIZE, SnapshotId};
use bytes::Bytes;

use super::read;
use super::repair::{Pinned, is_good};
use crate::blockmap::HEAD;
use crate::blockmap::versions::{version_at, version_keys};
use crate::device::{AlignedBuf, Purpose};
use crate::engine::{Engine, checkpoint, paging};
use crate::error::{PoolError, Result};
use crate::format::checksum::content_hash;
use crate::format::leaf::{LEAF_BLOCKS, Leaf, MapEntry};
use crate::format::lineage::Visibility;
use crate::format::root::{delta_key, leaf_key};
use crate::format::{BLOCK, split_block};
use crate::meta::Change;
use crate::state::{ReplicaState, State};

/// The most gaps that one search returns. It prefers the newest.
const MAX_GAPS: usize = 64;

/// The blocks of one leaf, as a view of a replica shows them.
#[derive(Clone, Debug)]
pub struct LeafCopy {
    /// The last entry that the replica had applied.
    pub applied: u64,
    /// One for each block of the leaf; `None` if it is not mapped.
    pub blocks: Vec<Option<Bytes>>,
}

/// A version of a leaf that cannot be read, or that has lost blocks.
#[derive(Clone, Debug)]
pub struct LeafGap {
    /// A snapshot that shows it; `None` if only the volume does.
    pub snapshot: Option<SnapshotId>,
    /// The volume has had what is missing since this entry.
    since: u64,
    slot: u32,
    number: u64,
    version: u32,
    is_head: bool,
    /// The newest birth in the first view that shows it.
    birth: u64,
    rolled_back: u64,
    /// `None` if it cannot be read.
    seen: Option<Arc<Leaf>>,
}

/// The version that the last repair has given new blocks. The next version may share them.
#[derive(Debug, Default)]
pub struct FilledLeaf(Option<(u32, Arc<Leaf>)>);

/// Whether the map is exactly that of the applied entry, in a history that the group shares.
fn is_exact(rs: &ReplicaState) -> bool {
    let lineage = rs.map().lineage();
    let newest = rs.changes().newest.max(lineage.youngest.saturating_sub(lineage.base));
    !(rs.is_rebuilding() || rs.is_installing() || rs.is_bulk_applying() || rs.differs_from_group())
        && newest <= rs.applied_index().unwrap_or(0)
}

/// A leaf of a snapshot or of the volume, for another replica. `None` unless all its blocks are intact here.
pub(crate) fn copy(engine: &Engine, slot: u32, number: u64, snapshot: Option<SnapshotId>) -> Result<Option<LeafCopy>> {
    let generation_of = |rs: &ReplicaState| match snapshot {
        Some(id) => rs.map().lineage().find(id).map(|found| found.generation),
        None => Some(HEAD),
    };
    let Some(generation) = generation_of(engine.state().replicas().live(slot)?) else { return Ok(None) };
    let stored = match generation {
        HEAD => paging::load_leaf(engine, slot, number).map(|()| None)?,
        _ => Some(paging::view_leaf(engine, slot, generation, number)?.1),
    };
    let (leaf, applied, _pinned) = {
        let mut state = engine.state();
        let rs = state.replicas().live(slot)?;
        let leaf = stored.or_else(|| rs.map().leaf(number).cloned());
        let Some(leaf) = leaf.filter(|_| is_exact(rs) && generation_of(rs) == Some(generation)) else {
            return Ok(None);
        };
        let applied = rs.applied_index().unwrap_or(0);
        let pinned = Pinned::new(engine, &mut state, leaf.present().map(|(_, entry)| entry.addr()));
        (leaf, applied, pinned)
    };
    let data = read::scan_unchecked(engine, &Vec::from_iter(leaf.present().map(|(_, entry)| entry.addr())))?;
    let mut blocks = vec![None; LEAF_BLOCKS as usize];
    for ((at, entry), block) in leaf.present().zip(data.as_chunks::<BLOCK_SIZE>().0) {
        if !entry.matches(block) {
            return Ok(None);
        }
        blocks[at] = Some(data.slice_ref(block));
    }
    Ok(Some(LeafCopy { applied, blocks }))
}

/// A stored version; `None` if it is damaged.
fn stored(engine: &Engine, slot: u32, number: u64, version: u32) -> Result<Option<Arc<Leaf>>> {
    let volume = engine.state().replicas().live(slot)?.volume();
    match version_at(&*engine.meta, volume, slot, number, version) {
        Err(PoolError::BadMetadata { .. }) => Ok(None),
        found => Ok(Some(found?.map(|(_, leaf)| leaf).unwrap_or_default())),
    }
}

/// The gaps in a leaf that a view shows, oldest first.
pub(crate) fn gaps(engine: &Engine, slot: u32, number: u64) -> Result<Vec<LeafGap>> {
    // Afterwards, memory has no version that the store lacks, unless the leaf is being written.
    if engine.state().replicas().live(slot)?.map().has_leaf(number) {
        checkpoint::run(engine)?;
    }
    match paging::load_leaf(engine, slot, number) {
        Ok(()) | Err(PoolError::BadMetadata { .. }) => {}
        Err(error) => return Err(error),
    }
    let _exclusive = engine.exclude_checkpoints();
    let mut versions =
        Vec::from_iter(version_keys(&*engine.meta, slot, number)?.into_iter().map(|(version, _)| version));
    let (snapshots, head, since, birth, rolled_back) = {
        let state = engine.state();
        let rs = state.replicas().live(slot)?;
        if !is_exact(rs) {
            return Ok(Vec::new());
        }
        versions.extend(rs.map().versions_in_memory(number));
        let (lineage, applied) = (rs.map().lineage(), rs.applied_index().unwrap_or(0));
        let head = rs.map().leaf(number).cloned();
        let has_lost_blocks = head.as_ref().is_some_and(|leaf| leaf.entries.iter().any(MapEntry::is_lost));
        // A replica that has applied nothing is empty, even if the volume is a clone.
        let since = rs.leaf_unchanged_since(number, has_lost_blocks).min(applied).max(1);
        (lineage.snapshots.clone(), head, since, lineage.base + applied, rs.changes().rolled_back)
    };
    versions.sort_unstable();
    versions.dedup();
    let (mut found, mut next) = (Vec::new(), HEAD);
    for version in versions.into_iter().rev() {
        let (is_head, shown) = (next == HEAD, version..std::mem::replace(&mut next, version));
        let mut views = snapshots.iter().filter(|snapshot| shown.contains(&snapshot.generation));
        let birth = views.clone().next().map_or(birth, |first| first.birth);
        let snapshot = views.find(|snapshot| snapshot.visibility == Visibility::Visible).map(|snapshot| snapshot.id);
        if !is_head && snapshot.is_none() {
            continue;
        }
        let seen = match head.clone().filter(|_| is_head) {
            Some(head) => Some(head),
            None => stored(engine, slot, number, version)?,
        };
        if seen.as_ref().is_none_or(|leaf| leaf.entries.iter().any(MapEntry::is_lost)) {
            found.push(LeafGap { snapshot, since, slot, number, version, is_head, birth, rolled_back, seen });
        }
        if found.len() == MAX_GAPS {
            break;
        }
    }
    found.reverse();
    Ok(found)
}

impl LeafGap {
    /// Whether `copy` shows what the gap should. A copy of the volume's leaf does if it was made after the leaf's last
    /// change before the discovery of the gap, and not later than now, for every block that has not been written since.
    fn is_filled_by(&self, copy: &LeafCopy, state: &State) -> bool {
        state.replicas().live(self.slot).is_ok_and(|rs| {
            let is_same_view = match self.snapshot {
                Some(id) => rs.map().lineage().find(id).is_some(),
                None => self.since <= copy.applied && Some(copy.applied) <= rs.applied_index(),
            };
            is_same_view && is_exact(rs) && rs.changes().rolled_back == self.rolled_back
        })
    }

    /// Returns `false` if the gap stays, because the copy does not fit, the leaf has changed, or the pool lacks space.
    pub(crate) fn fill(&self, engine: &Engine, copy: &LeafCopy, last: &mut FilledLeaf) -> Result<bool> {
        let is_block = |block: &Bytes| block.len() == BLOCK_SIZE;
        if copy.blocks.len() as u64 != LEAF_BLOCKS || !copy.blocks.iter().flatten().all(is_block) {
            return Err(PoolError::invalid("the copy of a map leaf has the wrong size"));
        }
        let is_filled = match &self.seen {
            Some(seen) => self.fill_lost_blocks(engine, seen, copy)?,
            None => self.replace(engine, copy, last)?,
        };
        if is_filled {
            engine.cache.evict(self.slot, self.number * LEAF_BLOCKS..(self.number + 1) * LEAF_BLOCKS);
            checkpoint::run(engine)?;
        }
        Ok(is_filled)
    }

    fn fill_lost_blocks(&self, engine: &Engine, seen: &Leaf, copy: &LeafCopy) -> Result<bool> {
        if self.is_head {
            paging::load_leaf(engine, self.slot, self.number)?;
        }
        let (lost, _pinned) = {
            let mut state = engine.state();
            let head = state.replicas().live(self.slot)?.map().leaf(self.number).cloned();
            if !self.is_filled_by(copy, &state) {
                return Ok(false);
            }
            // A snapshot keeps its blocks, but a write may have freed one of the volume's.
            let is_kept = |at: usize, entry: &MapEntry| {
                self.snapshot.is_some() || head.as_ref().is_some_and(|head| head.entries[at] == *entry)
            };
            let lost = seen.present().filter(|(at, entry)| entry.is_lost() && is_kept(*at, entry));
            let lost = Vec::from_iter(lost.map(|(at, entry)| (at, *entry)));
            let pinned = Pinned::new(engine, &mut state, lost.iter().map(|(_, entry)| entry.addr()));
            (lost, pinned)
        };
        // An older version may share the block, and have its data already.
        let data = lost.iter().filter_map(|(at, entry)| Some((entry.addr(), copy.blocks[*at].as_ref()?)));
        write(engine, data.filter(|(addr, block)| !is_good(engine, *addr, |stored| stored == &block[..])))?;
        let filled = Vec::from_iter(lost.into_iter().map(|(at, lost)| {
            let block = copy.blocks[at].as_ref();
            (at, lost, block.map(|block| entry_for(block, lost.addr(), lost.birth())).unwrap_or_default())
        }));
        if self.is_head {
            paging::load_leaf(engine, self.slot, self.number)?;
            return engine.state().fill_lost_blocks(self.slot, self.number, &filled);
        }
        let mut leaf = seen.clone();
        filled.into_iter().for_each(|(at, _, entry)| leaf.entries[at] = entry);
        self.store(engine, copy, Arc::new(leaf))
    }

    fn replace(&self, engine: &Engine, copy: &LeafCopy, last: &mut FilledLeaf) -> Result<bool> {
        let keys = version_keys(&*engine.meta, self.slot, self.number)?;
        let before = keys.iter().map(|(version, _)| *version).rfind(|version| *version < self.version);
        let older = last.0.take().filter(|(version, _)| Some(*version) == before).map(|(_, leaf)| leaf);
        let after = keys.iter().map(|(version, _)| *version).find(|version| *version > self.version);
        let newer = after.map(|version| stored(engine, self.slot, self.number, version)).transpose()?.flatten();
        let (mut leaf, mut missing) = (Leaf::default(), Vec::new());
        for (at, block) in copy.blocks.iter().enumerate().filter_map(|(at, block)| Some((at, block.as_ref()?))) {
            let mut neighbours = older.iter().chain(&newer).map(|neighbour| neighbour.entries[at]);
            match neighbours.find(|entry| entry.is_some() && entry.birth() <= self.birth && entry.matches(block)) {
                Some(shared) => leaf.entries[at] = shared,
                None => missing.push((at, block)),
            }
        }
        let Some(extents) = engine.state().allocate_repair(missing.len() as u64) else { return Ok(false) };
        let addresses =
            Vec::from_iter(extents.iter().flat_map(|extent| extent.addr..extent.addr + u64::from(extent.len)));
        for ((at, block), addr) in missing.iter().zip(&addresses) {
            leaf.entries[*at] = entry_for(block, *addr, self.birth);
        }
        // A failed write faults the pool, which forgets the allocation.
        write(engine, addresses.iter().copied().zip(missing.into_iter().map(|(_, block)| block)))?;
        let leaf = Arc::new(leaf);
        let is_filled = if self.is_head {
            self.install(engine, copy, leaf, &addresses)
        } else {
            // The allocation must be durable before a stored leaf refers to it.
            engine.state().keep_unlogged(&addresses);
            checkpoint::run(engine)?;
            self.store(engine, copy, Arc::clone(&leaf))
                .inspect(|is_stored| last.0 = is_stored.then_some((self.version, leaf)))
        }?;
        if !is_filled {
            engine.state().free_unlogged(addresses);
        }
        Ok(is_filled)
    }

    /// Makes `leaf` the volume's, if that is still the unreadable one.
    fn install(&self, engine: &Engine, copy: &LeafCopy, leaf: Arc<Leaf>, addresses: &[u64]) -> Result<bool> {
        let _exclusive = engine.exclude_checkpoints();
        let keys = version_keys(&*engine.meta, self.slot, self.number)?;
        let is_same = keys.last().is_some_and(|(newest, _)| *newest == self.version)
            && keys.iter().rev().nth(1).is_none_or(|(older, key)| *key == leaf_key(self.slot, self.number, *older))
            && stored(engine, self.slot, self.number, self.version)?.is_none();
        let mut state = engine.state();
        state.keep_unlogged(addresses);
        Ok(is_same
            && self.is_filled_by(copy, &state)
            && state.install_leaf(self.slot, self.number, (self.version, leaf))?)
    }

    /// Replaces a version that only snapshots show.
    fn store(&self, engine: &Engine, copy: &LeafCopy, leaf: Arc<Leaf>) -> Result<bool> {
        let (_exclusive, slot, number) = (engine.exclude_checkpoints(), self.slot, self.number);
        let mut keys = version_keys(&*engine.meta, slot, number)?;
        keys.retain(|(version, _)| *version <= self.version);
        let is_in_memory =
            engine.state().replicas().live(slot)?.map().versions_in_memory(number).any(|it| it <= self.version);
        let is_same = stored(engine, slot, number, self.version)?.is_some() == self.seen.is_some();
        let Some((_, key)) = keys.pop().filter(|(version, _)| *version == self.version && is_same && !is_in_memory)
        else {
            return Ok(false);
        };
        let whole = |version: u32, key: Vec<u8>, leaf: Arc<Leaf>| {
            let stale = (key == delta_key(slot, number, version)).then_some(Change::Delete(key));
            stale.into_iter().chain([Change::PutLeaf(leaf_key(slot, number, version), leaf, Arc::default())])
        };
        let (mut changes, mut next) = (Vec::from_iter(whole(self.version, key, leaf)), self.version);
        // No delta may outlive the version that it refers to.
        while let Some((version, key)) = keys.pop().filter(|(version, key)| *key == delta_key(slot, number, *version)) {
            if let Some(older) = stored(engine, slot, number, version)? {
                changes.extend(whole(version, key, older));
                break;
            }
            if engine
                .state()
                .replicas()
                .live(slot)?
                .map()
                .lineage()
                .shows(version, std::mem::replace(&mut next, version))
            {
                return Ok(false);
            }
            changes.push(Change::Delete(key));
        }
        if !self.is_filled_by(copy, &engine.state()) {
            return Ok(false);
        }
        let committed = engine.meta.commit(changes);
        committed.inspect_err(|error| engine.fault(&format!("cannot store a repaired map leaf: {error}")))?;
        Ok(true)
    }
}

fn entry_for(block: &[u8], addr: u64, birth: u64) -> MapEntry {
    MapEntry::new(addr, birth, crc32fast::hash(block)).with_hash(content_hash(block))
}

/// Writes blocks to their addresses, durably.
fn write<'a>(engine: &Engine, blocks: impl Iterator<Item = (u64, &'a Bytes)>) -> Result<()> {
    let blocks = Vec::from_iter(blocks);
    let mut aligned = AlignedBuf::new(blocks.len().max(1) * BLOCK_SIZE);
    let mut writes = vec![Vec::new(); engine.devices.len()];
    for ((addr, block), copy) in blocks.into_iter().zip(aligned.as_mut_slice().as_chunks_mut::<BLOCK_SIZE>().0) {
        copy.copy_from_slice(block);
        let (device, at) = split_block(addr);
        writes[device].push((at * BLOCK, copy.as_slice()));
    }
    let mut used = engine.devices.iter().zip(&writes).filter(|(_, writes)| !writes.is_empty());
    let written = used.try_for_each(|(device, writes)| device.write_many(writes, |_| Purpose::Relocation));
    written.and_then(|()| engine.devices.flush()).inspect_err(|error| engine.fault(&error.to_string()))
}
