//! Frees a deleted or abandoned replica, one step per checkpoint.
//!
//! The decisions are in [`crate::blockmap::teardown`]; this module does the store reads.

use super::Engine;
use crate::blockmap::gc::{STEP_PIECES, decode_piece, generation_of, pieces_after};
use crate::blockmap::teardown::{Floor, Teardown};
use crate::blockmap::versions::{all_versions, relink, whole_version, whole_versions};
use crate::error::{Result, unless_damaged};
use crate::format::root::{delta_key, leaf_key};
use crate::meta::Change;

/// Leaf versions in one step, for all slots together.
pub(super) const LEAVES: usize = 2048;

/// Takes leaf versions from `budget`. Returns whether nothing more can be freed.
pub(super) fn step(engine: &Engine, slot: u32, budget: &mut usize) -> Result<bool> {
    let (plan, mut from) = engine.state().plan_teardown(slot);
    let floor = match plan {
        Teardown::Finished => return Ok(true),
        Teardown::AfterCheckpoint => return Ok(false),
        Teardown::To(floor) => floor,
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
            engine.meta.pace().pause();
            remove_leaf(engine, slot, floor, leaf)?;
        }
        from = last + 1;
        engine.state().advance_teardown(slot, from);
    }
    Ok(false)
}

/// `versions` are the number and version of one leaf's whole versions.
fn remove_leaf(engine: &Engine, slot: u32, floor: Floor, versions: &[(u64, u32)]) -> Result<()> {
    let meta = &*engine.meta;
    let Some((number, newest)) = versions.last().copied() else { return Ok(()) };
    let found = engine.state().replicas().get(slot).map(|rs| (rs.map().leaf_above(floor, number), rs.volume()));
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
            engine.state().evict_leaf(slot, number);
            return Ok(());
        };
        changes = relink(slot, number, &all, |at| !floor.is_above(all[at].version));
    }
    engine.state().tear_down_leaf(slot, floor, number, leaf.as_deref(), changes);
    Ok(())
}

/// Removes what was never stored, the deltas, the dead lists, and finally the slot.
fn finish(engine: &Engine, slot: u32, floor: Floor) -> Result<bool> {
    engine.state().tear_down_unstored(slot, floor);
    if floor.generation.is_none() {
        let deltas = engine.meta.keys(&delta_key(slot, 0, 0), &delta_key(slot + 1, 0, 0), LEAVES)?;
        let has_more = deltas.len() == LEAVES;
        engine.state().stage(deltas.into_iter().map(Change::Delete));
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
        engine.state().tear_down_piece(slot, floor, key, &piece.blocks);
    }
    if has_more {
        return Ok(false);
    }
    engine.state().finish_teardown(slot, floor);
    Ok(true)
}
