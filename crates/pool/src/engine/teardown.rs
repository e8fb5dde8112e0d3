//! Frees a deleted or abandoned replica, one step per checkpoint.
//!
//! The decisions are in [`crate::blockmap::teardown`]; this module does the store reads.

use super::Engine;
use crate::blockmap::gc::{STEP_PIECES, decode_piece, generation_of, pieces_after};
use crate::blockmap::teardown::{Floor, Teardown};
use crate::blockmap::versions::{all_versions, relink, whole_version, whole_versions};
use crate::blockmap::{BlockMap, LeafCache};
use crate::error::{Result, unless_damaged};
use crate::format::root::{chunk_key, delta_key, leaf_key};
use crate::meta::Change;
use crate::state::Kind;

/// Leaf versions in one step, for all slots together.
pub(super) const LEAVES: usize = 2048;

/// Takes leaf versions from `budget`. Returns whether nothing more can be freed.
pub(super) fn step(engine: &Engine, slot: u32, budget: &mut usize) -> Result<bool> {
    let (floor, mut from) = {
        let state = engine.state();
        let Some(rs) = state.replicas.get(slot) else { return Ok(true) };
        match rs.map.plan_teardown(rs.kind == Kind::Deleted || rs.staged_here) {
            Teardown::Finished => return Ok(true),
            Teardown::AfterCheckpoint => return Ok(false),
            Teardown::To(floor) => (floor, rs.map.teardown_cursor()),
        }
    };
    while *budget > 0 {
        let mut versions = whole_versions(&*engine.meta, slot, from, u64::MAX, *budget)?;
        *budget -= versions.len();
        let Some((last, _)) = versions.last().copied() else { return finish(engine, slot, floor) };
        if *budget == 0 {
            // The limit may have cut off some versions of the last leaf.
            versions.retain(|(number, _)| *number != last);
            versions.extend(whole_versions(&*engine.meta, slot, last, last + 1, usize::MAX)?);
        }
        for leaf in versions.chunk_by(|a, b| a.0 == b.0) {
            engine.meta.pace().rest();
            remove_leaf(engine, slot, floor, leaf)?;
        }
        from = last + 1;
        if let Some(rs) = engine.state().replicas.get_mut(slot) {
            rs.map.set_teardown_cursor(from);
        }
    }
    Ok(false)
}

/// Stages `changes` and frees the blocks that `remove` returns, for the same checkpoint.
fn stage(
    engine: &Engine,
    slot: u32,
    changes: Vec<Change>,
    remove: impl FnOnce(&mut BlockMap, &mut LeafCache) -> Vec<u64>,
) {
    let state = &mut *engine.state();
    state.checkpoints.stage(changes);
    if let Some(rs) = state.replicas.get_mut(slot) {
        state.alloc.free_after_checkpoint(remove(&mut rs.map, &mut state.leaves));
    }
}

/// `versions` are the number and version of one leaf's whole versions.
fn remove_leaf(engine: &Engine, slot: u32, floor: Floor, versions: &[(u64, u32)]) -> Result<()> {
    let meta = &*engine.meta;
    let Some((number, newest)) = versions.last().copied() else { return Ok(()) };
    let found = engine.state().replicas.get(slot).map(|rs| (rs.map.leaf_above(floor, number), rs.volume));
    let Some((mut leaf, volume)) = found else { return Ok(()) };
    if leaf.is_none() && floor.is_above(newest) {
        // The blocks of a damaged leaf are unknown, and stay allocated.
        leaf = unless_damaged(whole_version(meta, volume, slot, number, newest))?;
    }
    let mut changes = Vec::new();
    if floor.generation.is_none() {
        // The deltas are deleted at the end.
        changes.extend(versions.iter().map(|(_, version)| Change::Delete(leaf_key(slot, number, *version))));
    } else if floor.is_above(newest) {
        let Some(all) = unless_damaged(all_versions(meta, volume, slot, number))? else {
            // The leaf stays in the store, so freeing its blocks now would free them twice.
            stage(engine, slot, changes, |map, cache| {
                cache.remove(map, number);
                Vec::new()
            });
            return Ok(());
        };
        changes = relink(slot, number, &all, |at| !floor.is_above(all[at].version));
    }
    stage(engine, slot, changes, |map, cache| {
        leaf.map_or_else(Vec::new, |leaf| map.tear_down_leaf(cache, floor, number, &leaf))
    });
    Ok(())
}

/// Removes what was never stored, the deltas, the dead lists, and finally the slot.
fn finish(engine: &Engine, slot: u32, floor: Floor) -> Result<bool> {
    stage(engine, slot, Vec::new(), |map, cache| map.tear_down_unstored(cache, floor));
    if floor.generation.is_none() {
        let deltas = engine.meta.keys(&delta_key(slot, 0, 0), &delta_key(slot + 1, 0, 0), LEAVES)?;
        let has_more = deltas.len() == LEAVES;
        engine.state().checkpoints.stage(deltas.into_iter().map(Change::Delete));
        if has_more {
            return Ok(false);
        }
    }
    let (from, to) = pieces_after(slot, floor.generation);
    let pieces = engine.meta.scan(&from, &to, STEP_PIECES)?;
    let has_more = pieces.len() == STEP_PIECES;
    for (key, value) in pieces {
        debug_assert!(floor.is_above(generation_of(&key)));
        let piece = unless_damaged(decode_piece(slot, &value))?.unwrap_or_default();
        stage(engine, slot, vec![Change::Delete(key)], |map, _| map.tear_down_dead(floor, &piece.blocks));
    }
    if has_more {
        return Ok(false);
    }
    let state = &mut *engine.state();
    if let Some(rs) = state.replicas.get_mut(slot)
        && rs.map.finish_teardown(floor)
    {
        let chunks = rs.stored_chunks.into_iter().flat_map(|(low, high)| low..=high);
        state.checkpoints.stage(chunks.map(|chunk| Change::Delete(chunk_key(slot, chunk))));
        state.checkpoints.stage_removal(slot);
    }
    Ok(true)
}
