//! Applies the log to the map, loading leaves as needed.
//!
//! A large unmap or a rollback is a *bulk apply*. It changes one leaf at a time while checkpoints
//! continue, and starts again after a crash.

use std::sync::Arc;

use bytes::Bytes;

use super::damaged_leaves;
use crate::engine::{Engine, backpressure, checkpoint, paging};
use crate::error::{PoolError, Result};
use crate::format::leaf::LEAF_BLOCKS;
use crate::format::lineage::Snapshot;
use crate::state::{Applied, LeafChange};
use crate::types::LogMark;

/// Entries applied each time the lock is held.
const APPLY_AT_ONCE: u64 = 256;

/// Applies entries up to `upto`, which must be durable.
pub(crate) async fn apply(engine: &Arc<Engine>, slot: u32, upto: u64, skip: &[u64], blob: Option<Bytes>) -> Result<()> {
    let mut has_waited = false;
    loop {
        let step = 'locked: {
            let mut state = engine.state();
            state.check()?;
            if !std::mem::replace(&mut has_waited, true) && state.leaves().is_full() {
                break 'locked None;
            }
            let rs = state.replicas().live(slot)?;
            if rs.applied_index() > Some(upto) {
                return Err(PoolError::invalid(format!("apply up to {upto}, but {:?} is applied", rs.applied_index())));
            }
            let stop = upto.min(rs.next_to_apply().saturating_add(APPLY_AT_ONCE));
            let step = state.apply(slot, stop, skip)?;
            if stop == upto && matches!(step, Applied::All) {
                return blob.map_or(Ok(()), |blob| state.save_blob(slot, blob));
            }
            Some(step)
        };
        let Some(step) = step else {
            checkpoint::run_and_wait(engine).await?;
            continue;
        };
        match step {
            Applied::All => {}
            Applied::Missing(leaves) => damaged_leaves::load_all(engine, slot, leaves).await?,
            Applied::LargeUnmap { mark, lba, count } => {
                let work = move |engine: &Engine| {
                    bulk_apply(engine, slot, mark, |frees| unmap(engine, slot, lba, count, frees))
                };
                engine.blocking(work).await?;
            }
            Applied::Rollback { mark, snapshot } => {
                let work = move |engine: &Engine| {
                    bulk_apply(engine, slot, mark, |frees| roll_back(engine, slot, &snapshot, frees))
                };
                engine.blocking(work).await?;
            }
        }
    }
}

/// Waits for a bulk apply of this replica to end. Returns whether there was one.
pub(crate) async fn wait_for_bulk_apply(engine: &Engine, slot: u32) -> bool {
    let Some(waiter) = engine.state().await_bulk_apply(slot) else { return false };
    let _ = waiter.await;
    true
}

/// The freed blocks are held back until the end: only this entry's Applied record allows their reuse.
fn bulk_apply(
    engine: &Engine,
    slot: u32,
    mark: LogMark,
    change: impl FnOnce(&mut Vec<u64>) -> Result<()>,
) -> Result<()> {
    if !engine.state().begin_bulk_apply(slot, mark)? {
        return Ok(());
    }
    let mut frees = Vec::new();
    if let Err(error) = change(&mut frees) {
        // A retry finds the changed leaves as they are now, and would not free these blocks. So a checkpoint
        // must free them before anything else happens to this replica.
        engine.state().free_half_applied(frees);
        let _ = checkpoint::run(engine);
        engine.state().abort_bulk_apply(slot);
        return Err(error);
    }
    engine.state().finish_bulk_apply(slot, mark, frees)
}

fn unmap(engine: &Engine, slot: u32, lba: u64, count: u64, frees: &mut Vec<u64>) -> Result<()> {
    for number in paging::leaves_of_view(engine, slot, lba / LEAF_BLOCKS..(lba + count).div_ceil(LEAF_BLOCKS))? {
        backpressure::wait_for_clean_leaves(engine)?;
        change_leaf(engine, slot, number, LeafChange::Unmap { lba, count }, frees)?;
    }
    Ok(())
}

fn roll_back(engine: &Engine, slot: u32, to: &Snapshot, frees: &mut Vec<u64>) -> Result<()> {
    let changed = match paging::leaves_since(engine, slot, to.generation) {
        // A list of changed leaves is damaged, so any of them may have changed.
        Err(PoolError::BadMetadata { .. }) => paging::leaves_of_view(engine, slot, 0..u64::MAX)?,
        changed => changed?,
    };
    for number in changed {
        backpressure::wait_for_clean_leaves(engine)?;
        match paging::view_leaf(engine, slot, to.generation, number) {
            Err(PoolError::BadMetadata { .. }) => damaged_leaves::restore_damaged(engine, slot, number, frees)?,
            then => change_leaf(engine, slot, number, LeafChange::Restore(&then?.1), frees)?,
        }
    }
    engine.state().finish_rollback(slot, to)
}

fn change_leaf(engine: &Engine, slot: u32, number: u64, change: LeafChange<'_>, frees: &mut Vec<u64>) -> Result<()> {
    loop {
        damaged_leaves::load(engine, slot, number)?;
        if engine.state().change_leaf(slot, number, change, frees)? {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use ballast_api::{SnapshotId, VolumeId};

    use super::*;
    use crate::LogOp;
    use crate::engine::commit;
    use crate::testing::{pool, records, replica, run, wait, writes};

    /// Interrupts a rollback halfway, as a crash would, and then deletes the volume.
    /// With `is_repeated`, an earlier rollback has gone to the same snapshot, which is newer than the
    /// one that a clone needs.
    fn delete_after_interrupted_rollback(is_repeated: bool) {
        let (_disks, pool) = pool();
        let (one, other) = (replica(&pool, 1, 3), replica(&pool, 3, 3));
        let (volume, clone) = (one.volume(), VolumeId::from_bytes([2; 16]));
        let [first, second, third] = [(); 3].map(|()| SnapshotId::random());
        run(&pool, &one, writes(3, 1));
        run(&pool, &one, [LogOp::Snapshot(first)]);
        run(&pool, &one, writes(3, 2));
        run(&pool, &one, [LogOp::Snapshot(second)]);
        wait(pool.clone_replica(volume, second, clone, one.config())).unwrap();
        run(&pool, &one, [LogOp::Rollback(first)]);
        run(&pool, &one, writes(3, 3));
        let (to, generation) = if is_repeated { (third, 3) } else { (first, 0) };
        if is_repeated {
            run(&pool, &one, [LogOp::Snapshot(third)]);
            run(&pool, &one, writes(3, 4));
            run(&pool, &one, [LogOp::Rollback(third)]);
            run(&pool, &one, writes(3, 5));
        }
        let rollback = records(&one, [LogOp::Rollback(to)]);
        one.append(rollback, Box::new(|result| result.unwrap())).unwrap();
        let engine = pool.engine();
        commit::drive(engine).unwrap();
        let (_, then) = paging::view_leaf(engine, one.slot(), generation, 0).unwrap();
        let (restored, mut frees) = (then.entries[0].addr(), Vec::new());
        change_leaf(engine, one.slot(), 0, LeafChange::Restore(&then), &mut frees).unwrap();
        engine.state().free_half_applied(frees);
        wait(pool.checkpoint()).unwrap();
        assert_eq!(pool.check(true).unwrap(), Vec::<String>::new());
        drop(one);
        wait(pool.delete_replica(volume)).unwrap();
        for content in 6..40 {
            if content == 20 {
                wait(pool.delete_replica(clone)).unwrap();
            }
            // The next write gets the block as soon as it is free.
            engine.state().offer_block(restored);
            run(&pool, &other, writes(3, content));
            assert_eq!(pool.check(true).unwrap(), Vec::<String>::new());
        }
        wait(pool.delete_replica(other.volume())).unwrap();
        (0..9).for_each(|_| wait(pool.checkpoint()).unwrap());
        assert_eq!(pool.stats().allocated_bytes, 0);
    }

    #[test]
    fn blocks_restored_by_an_interrupted_rollback_are_freed_once() {
        delete_after_interrupted_rollback(false);
    }

    #[test]
    fn blocks_restored_by_an_interrupted_repeat_of_a_rollback_are_freed_once() {
        delete_after_interrupted_rollback(true);
    }
}
