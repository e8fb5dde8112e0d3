//! Reads map leaves from the store while the pool runs. These functions block, unless they are async.
//!
//! The lock is not held during a store read, so a checkpoint can make the result stale. Readers detect
//! that by the checkpoint count and try again.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use super::Engine;
use crate::blockmap::gc::leaves_changed;
use crate::blockmap::view::{self, Descent, LeafListing, Resident};
use crate::blockmap::{HEAD, Version};
use crate::error::{PoolError, Result};
use crate::format::leaf::{LEAF_BLOCKS, Leaf, MapEntry};
use crate::meta::MetaRead;
use crate::state::{Kind, State};

fn resident(engine: &Engine, slot: u32, generation: u32, number: u64) -> Result<Resident> {
    let state = engine.state();
    state.check()?;
    view::resident(state.replicas(), slot, generation, number)
}

/// The leaf that a view shows. It is not cached.
pub(crate) fn view_leaf(engine: &Engine, slot: u32, generation: u32, number: u64) -> Result<Version> {
    let memory = |slot, generation| resident(engine, slot, generation, number);
    view::leaf(&*engine.meta, (slot, generation), number, memory).inspect_err(note_damage(engine, slot, number))
}

/// Every reader records a damaged leaf, so that the status shows it.
fn note_damage(engine: &Engine, slot: u32, number: u64) -> impl Fn(&PoolError) {
    move |error| {
        if matches!(error, PoolError::BadMetadata { .. }) {
            engine.state().note_damaged_leaf(slot, number, error);
            engine.signals.checkpointer.notify_all();
        }
    }
}

/// Like [`view_leaf`], for ever older generations.
pub(crate) fn descend(engine: &Engine, slot: u32, number: u64) -> impl FnMut(u32) -> Result<Version> {
    let mut descent = Descent::default();
    let memory = move |slot, generation| resident(engine, slot, generation, number);
    move |generation| {
        let found = descent.leaf(&*engine.meta, (slot, generation), number, memory);
        found.cloned().inspect_err(note_damage(engine, slot, number))
    }
}

/// The entries of the leaves that [`with_views`] gives, without those that repeat the previous view's.
pub(crate) fn distinct_entries(views: &[(u32, Arc<Leaf>)]) -> impl Iterator<Item = (usize, &MapEntry)> {
    let previous = std::iter::once(None).chain(views.iter().map(|(_, leaf)| Some(leaf)));
    let changed =
        views.iter().zip(previous).filter(|((_, leaf), other)| other.is_none_or(|other| !Arc::ptr_eq(leaf, other)));
    changed.flat_map(|((_, leaf), other)| {
        leaf.present().filter(move |(at, entry)| other.is_none_or(|other| !other.entries[*at].is_identical(entry)))
    })
}

/// The leaves in a range that any view of a slot may use.
pub(crate) fn leaves_of_view(engine: &Engine, slot: u32, range: Range<u64>) -> Result<BTreeSet<u64>> {
    let listing = LeafListing::from_memory(engine.state().replicas(), slot, range);
    listing.with_stored(&*engine.meta)
}

/// The leaves that changed after a generation. A snapshot of that generation must exist.
pub(crate) fn leaves_since(engine: &Engine, slot: u32, generation: u32) -> Result<BTreeSet<u64>> {
    leaves_between(engine, slot, generation, HEAD)
}

/// Like [`leaves_since`], up to the view of generation `until`, which must exist too.
pub(crate) fn leaves_between(engine: &Engine, slot: u32, generation: u32, until: u32) -> Result<BTreeSet<u64>> {
    // Memory first, because a checkpoint moves the lists from there to the store.
    let mut leaves = engine.state().replicas().live(slot)?.map().recently_changed(generation + 1..=until);
    leaves.extend(leaves_changed(&*engine.meta, slot, generation + 1..=until)?);
    Ok(leaves)
}

/// Brings a leaf of the head into memory. It may be evicted again before the caller takes the lock.
pub(crate) fn load_leaf(engine: &Engine, slot: u32, number: u64) -> Result<()> {
    loop {
        let checkpoints = {
            let state = engine.state();
            state.check()?;
            if state.replicas().get(slot).ok_or(PoolError::Closed)?.map().has_leaf(number) {
                return Ok(());
            }
            state.checkpoints().count()
        };
        let found = view_leaf(engine, slot, HEAD, number)?;
        if engine.state().insert_leaf(slot, number, found, checkpoints)? {
            return Ok(());
        }
    }
}

pub(crate) async fn load_leaves(engine: &Arc<Engine>, slot: u32, leaves: Vec<u64>) -> Result<()> {
    engine.blocking(move |engine| leaves.iter().try_for_each(|leaf| load_leaf(engine, slot, *leaf))).await
}

/// Records a read's miss. Returns whether it should [`peek`] rather than load the leaf.
pub(crate) fn should_peek(engine: &Engine, slot: u32, lba: u64, count: u64) -> bool {
    lba % LEAF_BLOCKS + count <= LEAF_BLOCKS && !engine.state().missed_again(slot, lba / LEAF_BLOCKS)
}

/// Reads entries of one leaf without caching it. `None` if the leaf changed or is unreadable, or if the
/// read would block and `may_block` is false; the device has then started that read.
pub(crate) fn peek(engine: &Engine, slot: u32, lba: u64, count: u64, may_block: bool) -> Option<Vec<MapEntry>> {
    let (number, first) = (lba / LEAF_BLOCKS, (lba % LEAF_BLOCKS) as usize);
    let checkpoints = engine.state().checkpoints().count();
    let mut entries = None;
    let mut read = |meta: &dyn MetaRead| {
        let memory = |slot, generation| resident(engine, slot, generation, number);
        entries = view::entries(meta, slot, number, first..first + count as usize, memory).ok();
    };
    if may_block {
        read(&*engine.meta);
    } else {
        engine.meta.read_nonblocking(&mut read);
    }
    let (entries, state) = (entries?, engine.state());
    let is_current = state.checkpoints().count() == checkpoints && !state.replicas().get(slot)?.map().has_leaf(number);
    is_current.then_some(entries)
}

/// Calls `inspect`, under the lock, with the generation and the leaf of the head (first) and of each
/// snapshot. Views that show the same version share its `Arc`. During the call their blocks belong to
/// this slot or its origin. The head of a deleted replica is omitted, because some of its blocks may be
/// free. Returns `None` if the slot does not exist.
pub(crate) fn with_views<T>(
    engine: &Engine,
    slot: u32,
    number: u64,
    inspect: impl FnOnce(&mut State, &[(u32, Arc<Leaf>)]) -> T,
) -> Result<Option<T>> {
    // The snapshots of a live replica never change, so a retry reads only the new ones and the head.
    // Reading thousands again would never finish between two writes.
    let (mut known, mut was_live) = (BTreeMap::<u32, Version>::new(), false);
    loop {
        let (checkpoints, generations) = {
            let state = engine.state();
            state.check()?;
            let Some(rs) = state.replicas().get(slot) else { return Ok(None) };
            let is_live = rs.kind() == Kind::Live;
            if !(std::mem::replace(&mut was_live, is_live) && is_live) {
                known.clear();
            }
            let snapshots = rs.map().lineage().snapshots.iter().rev().map(|s| s.generation);
            let head = (rs.kind() != Kind::Deleted).then_some(HEAD);
            (state.checkpoints().count(), head.into_iter().chain(snapshots).collect::<Vec<_>>())
        };
        let (mut leaves, mut shown) = (Vec::new(), None::<Version>);
        let mut read = descend(engine, slot, number);
        for generation in generations {
            // All generations back to a leaf's version show the same leaf.
            let same = shown.take().filter(|(version, _)| generation >= *version);
            let found = match same.or_else(|| known.get(&generation).cloned()) {
                Some(found) => found,
                None => read(generation)?,
            };
            known.extend((generation != HEAD).then(|| (generation, found.clone())));
            leaves.push((generation, Arc::clone(&found.1)));
            shown = Some(found);
        }
        let mut state = engine.state();
        let Some(rs) = state.replicas().get(slot) else { return Ok(None) };
        let is_same = |(now, (_, read)): (&Arc<Leaf>, &(u32, Arc<Leaf>))| {
            now.entries.iter().zip(&read.entries).all(|(now, read)| now.is_identical(read))
        };
        let is_current = rs.kind() == Kind::Deleted || rs.map().leaf(number).zip(leaves.first()).is_none_or(is_same);
        if is_current && state.checkpoints().count() == checkpoints {
            return Ok(Some(inspect(&mut state, &leaves)));
        }
    }
}
