//! Limits the cost of a damaged map leaf to the blocks that it describes.
//!
//! A leaf that is still in memory is stored again. Otherwise reads of its range fail. When an entry must
//! change it, the head gets a new leaf of *lost blocks*, which fail their checksums until they are
//! overwritten. Snapshots keep the damaged version. The blocks that it mapped stay allocated.
//!
//! Other replicas may have those blocks, so the replica counts as diverged until [`super::leaf_repair`] has fetched
//! them. If it is the only one, its member accepts the loss.

use std::sync::Arc;

use crate::blockmap::HEAD;
use crate::blockmap::versions::newest_version;
use crate::engine::{Engine, backpressure, paging};
use crate::error::{PoolError, Result};
use crate::format::root::{leaf_of_key, slot_of_leaf_key};
use crate::state::{Head, State};

/// The most damaged views that are looked for in one leaf. Each costs a failed read.
const MAX_VIEWS: usize = 16;

/// Has the next checkpoint rewrite the leaves with these keys, which a scrub found damaged in the store. Returns
/// how many were in memory. The others are recorded as damaged if a view shows them.
pub(crate) fn restore_from_memory(engine: &Engine, keys: &[Vec<u8>]) -> Result<u64> {
    let mut restored = 0;
    for (slot, (number, version)) in keys.iter().filter_map(|key| slot_of_leaf_key(key).zip(leaf_of_key(key))) {
        if engine.state().store_leaf_again(slot, number, version) {
            tracing::warn!(slot, leaf = number, "a damaged map leaf is repaired from memory");
            engine.signals.checkpointer.notify_all();
            restored += 1;
        } else {
            let heirs = engine.state().replicas().heirs_of(slot);
            heirs.into_iter().try_for_each(|(heir, _)| damaged_views(engine, heir, number).map(drop))?;
        }
    }
    Ok(restored)
}

/// The generations of the newest views in which a leaf is damaged.
pub(crate) fn damaged_views(engine: &Engine, slot: u32, number: u64) -> Result<Vec<u32>> {
    let generations: Vec<u32> = match engine.state().replicas().live(slot) {
        Ok(rs) => rs.map().lineage().snapshots.iter().map(|s| s.generation).chain([HEAD]).collect(),
        Err(_) => Vec::new(),
    };
    let (mut damaged, mut intact_from) = (Vec::new(), None);
    for generation in generations.into_iter().rev() {
        if intact_from.is_some_and(|version| generation >= version) {
            continue;
        }
        match paging::view_leaf(engine, slot, generation, number) {
            Ok((version, _)) => intact_from = Some(version),
            Err(PoolError::BadMetadata { .. }) => damaged.push(generation),
            Err(PoolError::Closed) => break,
            Err(error) => return Err(error),
        }
        if damaged.len() == MAX_VIEWS {
            break;
        }
    }
    Ok(damaged)
}

/// Brings leaves of the head into memory for the next entry.
pub(crate) async fn load_all(engine: &Arc<Engine>, slot: u32, leaves: Vec<u64>) -> Result<()> {
    engine.blocking(move |engine| leaves.iter().try_for_each(|number| load(engine, slot, *number))).await
}

/// Like [`paging::load_leaf`], but a damaged leaf is replaced with lost blocks.
pub(crate) fn load(engine: &Engine, slot: u32, number: u64) -> Result<()> {
    match paging::load_leaf(engine, slot, number) {
        Err(error @ PoolError::BadMetadata { .. }) => {
            tracing::error!(%error, "the blocks of this leaf are lost in this replica");
            let head = Head::Damaged(newest_version(&*engine.meta, slot, number)?);
            lose(engine, slot, number, head, &mut Vec::new()).map(drop)
        }
        result => result,
    }
}

/// Rolls a leaf back to a snapshot in which it is damaged.
pub(crate) fn restore_damaged(engine: &Engine, slot: u32, number: u64, frees: &mut Vec<u64>) -> Result<()> {
    loop {
        load(engine, slot, number)?;
        if lose(engine, slot, number, Head::Intact, frees)? {
            return Ok(());
        }
    }
}

fn lose(engine: &Engine, slot: u32, number: u64, head: Head, frees: &mut Vec<u64>) -> Result<bool> {
    let blocks = engine.state().replicas().live(slot)?.blocks_in_leaf(number);
    let mut state = backpressure::wait_for_space(engine, blocks, State::unpromised_availability)?;
    let is_replaced = state.lose_leaf(slot, number, head, frees)?;
    drop(state);
    engine.signals.checkpointer.notify_all();
    Ok(is_replaced)
}

#[cfg(test)]
mod tests;
