//! Runs one step of garbage collection before each checkpoint, which then stores the result.
//!
//! The decisions are in [`crate::blockmap::gc`]; this module does the store reads. Nothing else changes
//! stored leaf versions meanwhile.

use std::collections::BTreeSet;

use super::compaction::Compactor;
use super::{Engine, teardown};
use crate::blockmap::gc::{Job, STEP_LEAVES, Work, decode_piece};
use crate::blockmap::versions::{self, Run};
use crate::error::{Result, unless_damaged};

/// Takes a step for every slot. Returns whether work remains for the next checkpoint.
pub(super) fn step(engine: &Engine) -> Result<bool> {
    let slots = engine.state().begin_gc_round();
    // Simulations have small volumes, and need small steps to see the states in between.
    let mut budget =
        if engine.is_manual() { 1 << (engine.state().checkpoints().count() % 14) } else { teardown::LEAVES };
    let (mut more, mut awaits_checkpoint, mut to_compact) = (false, false, Vec::new());
    for (slot, kind) in slots {
        let work = engine.state().begin_gc_step(slot);
        let mut changed = BTreeSet::new();
        match work {
            Work::Job(job) => {
                changed = collect(engine, slot, job)?;
                more = true;
            }
            Work::AfterCheckpoint => awaits_checkpoint = true,
            Work::Nothing if kind.is_gone() => more |= !teardown::step(engine, slot, &mut budget)?,
            Work::Nothing => {}
        }
        if !kind.is_gone() {
            to_compact.push((slot, changed));
        }
    }
    // A rewind window may always have points to collect, so compaction cannot wait for that to end.
    let mut compactor = Compactor::new(engine);
    for (slot, changed) in to_compact {
        more |= !compactor.compact(slot, &changed)?;
    }
    engine.state().end_gc_round(more, compactor.finish());
    Ok(more || awaits_checkpoint)
}

/// Returns the leaves whose versions it has changed.
fn collect(engine: &Engine, slot: u32, mut job: Job) -> Result<BTreeSet<u64>> {
    let meta = &*engine.meta;
    let stored_pieces = engine.state().replicas().get(slot).map_or(0, |rs| rs.map().lineage().pieces);
    job.measure(meta, stored_pieces)?;
    // Decided first: the lists are not dropped in a step that has changed the same pieces.
    let is_finishing = job.is_finishing();
    for (key, value) in job.read_pieces(meta)? {
        let Some(piece) = unless_damaged(decode_piece(slot, &value))? else { continue };
        engine.state().collect_piece(slot, &mut job, key, piece);
    }
    let changed = drop_unused_versions(engine, slot, &mut job)?;
    if is_finishing {
        let changes = job.drop_lists(meta)?;
        engine.state().stage(changes);
    }
    engine.state().end_gc_step(slot, job);
    Ok(changed)
}

fn drop_unused_versions(engine: &Engine, slot: u32, job: &mut Job) -> Result<BTreeSet<u64>> {
    let mut changed = BTreeSet::new();
    let pace = engine.meta.pace();
    let begun = pace.begin();
    for _ in 0..STEP_LEAVES {
        if !engine.is_manual() && pace.worked_since(begun) > engine.state().budget().gc_time() {
            break;
        }
        let Some(number) = job.next_leaf() else { break };
        pace.pause();
        let Some((oldest, newest)) = job.deleted() else { break };
        let (volume, floor) = {
            let state = engine.state();
            let Some(rs) = state.replicas().get(slot) else { break };
            (rs.volume(), rs.map().lineage().last_before(oldest).map(|snapshot| snapshot.generation))
        };
        let run = Run::after_deletion(&*engine.meta, (volume, slot, number), floor, newest);
        let Some(run) = unless_damaged(run)? else {
            // Otherwise a rewind window would add versions of this leaf until the store is full.
            let all = versions::version_keys(&*engine.meta, slot, number)?;
            let mut state = engine.state();
            let Some(rs) = state.replicas().get(slot) else { break };
            let changes = versions::prune(&all, |version, next| rs.map().lineage().shows(version, next));
            changed.insert(number);
            state.stage(changes);
            continue;
        };
        let all = &run.versions;
        let keep: Vec<bool> = {
            let state = engine.state();
            let Some(rs) = state.replicas().get(slot) else { break };
            let is_shown =
                |at: usize| all.get(at + 1).is_none_or(|next| rs.map().lineage().shows(all[at].version, next.version));
            // A delta before the run may refer to the floor's version, even if that snapshot has just gone.
            (0..all.len()).map(|at| Some(all[at].version) <= floor || is_shown(at)).collect()
        };
        if floor.is_some() {
            all.iter().zip(&keep).filter(|(_, keep)| !**keep).for_each(|(gone, _)| job.unlist(gone.version, number));
        }
        let changes = run.relink(slot, number, |at| keep[at]);
        if !changes.is_empty() {
            changed.insert(number);
            engine.state().stage(changes);
        }
    }
    Ok(changed)
}

#[cfg(test)]
mod tests {
    use ballast_api::{SnapshotId, VolumeId};

    use super::*;
    use crate::admin::ownership::Problem;
    use crate::blockmap::versions::whole_versions;
    use crate::engine::checkpoint;
    use crate::format::root::leaf_key;
    use crate::meta::Change;
    use crate::sim::SimDisks;
    use crate::testing::{open, pool, replica, run, wait, writes};
    use crate::{LogOp, Pool, inspect_on};

    /// Counts the stored leaf versions and dead list pieces.
    fn stored(disks: &SimDisks) -> (u64, u64) {
        let report = inspect_on(disks.devices(), false).unwrap();
        assert_eq!(report.problems, Vec::<String>::new());
        let count = |key| report.metadata.iter().find(|kind| kind.key == key).unwrap().count;
        (count('L') + count('O'), count('D'))
    }

    /// Does what an idle pool does: only the checkpoints that are due.
    fn settle(pool: &Pool) {
        for _ in 0..100 {
            if !pool.engine().state().checkpoints().is_due() {
                return;
            }
            wait(pool.checkpoint()).unwrap();
        }
        panic!("the checkpoints do not end");
    }

    /// Runs `change` after a checkpoint's step of garbage collection, and before its freeze.
    fn after_the_step(pool: &Pool, change: impl FnOnce()) {
        settle(pool);
        assert!(!step(pool.engine()).unwrap(), "the step itself requests another checkpoint");
        change();
        checkpoint::write(pool.engine()).unwrap();
        settle(pool);
    }

    #[test]
    fn a_replica_deleted_during_a_checkpoint_is_freed_in_an_idle_pool() {
        let (_disks, pool) = pool();
        let one = replica(&pool, 1, 3);
        run(&pool, &one, writes(3, 1));
        after_the_step(&pool, || wait(pool.delete_replica(one.volume())).unwrap());
        assert_eq!(pool.stats().allocated_bytes, 0);
    }

    #[test]
    fn a_snapshot_deleted_during_a_checkpoint_is_freed_in_an_idle_pool() {
        let (_disks, pool) = pool();
        let (one, snapshot) = (replica(&pool, 1, 3), SnapshotId::random());
        run(&pool, &one, writes(3, 1));
        run(&pool, &one, [LogOp::Snapshot(snapshot)]);
        run(&pool, &one, writes(3, 2));
        assert_ne!(pool.stats().snapshot_bytes, 0);
        after_the_step(&pool, || assert!(one.discard_snapshots(&[snapshot])));
        assert_eq!(pool.stats().snapshot_bytes, 0);
    }

    #[test]
    fn gc_removes_all_unneeded_versions_after_a_crash_at_any_step() {
        const MANY: u64 = STEP_LEAVES as u64 + 500;
        let (disks, pool) = pool();
        let one = replica(&pool, 1, MANY);
        let snapshot = SnapshotId::random();
        run(&pool, &one, writes(MANY, 1));
        run(&pool, &one, [LogOp::Snapshot(snapshot)]);
        run(&pool, &one, writes(MANY, 2));
        assert_eq!(stored(&disks.copy()).0, 2 * MANY);
        run(&pool, &one, [LogOp::DropSnapshot(snapshot)]);
        let mut progress = vec![one.gc_progress().unwrap()];
        for _ in 0..7 {
            let crashed = disks.copy();
            let recovered = open(&crashed);
            (0..9).for_each(|_| wait(recovered.checkpoint()).unwrap());
            recovered.close().unwrap();
            assert_eq!(stored(&crashed), (MANY, 0));
            wait(pool.checkpoint()).unwrap();
            progress.extend(one.gc_progress());
        }
        assert_eq!(one.gc_progress(), None, "garbage collection has finished");
        assert!(
            progress.is_sorted() && progress[0] == 0 && progress[1..].iter().any(|done| *done > 50),
            "{progress:?}"
        );
    }

    /// A clone keeps part of its deleted origin. That part is freed once, when the clone is deleted
    /// too.
    #[test]
    fn a_damaged_old_version_frees_nothing_twice() {
        let (_disks, pool) = pool();
        let (origin, other) = (replica(&pool, 1, 3), replica(&pool, 3, 3));
        let (volume, clone, snapshot) = (origin.volume(), VolumeId::from_bytes([2; 16]), SnapshotId::random());
        run(&pool, &origin, writes(3, 1));
        run(&pool, &origin, [LogOp::Snapshot(snapshot)]);
        run(&pool, &origin, writes(3, 2));
        wait(pool.clone_replica(volume, snapshot, clone, origin.config())).unwrap();
        let meta = &pool.engine().meta;
        let (leaf, version) = whole_versions(&**meta, origin.slot(), 1, 2, 1).unwrap()[0];
        meta.commit(vec![Change::Put(leaf_key(origin.slot(), leaf, version), vec![7; 99])]).unwrap();
        wait(pool.delete_replica(volume)).unwrap();
        (0..9).for_each(|_| wait(pool.checkpoint()).unwrap());
        run(&pool, &other, writes(3, 3));
        wait(pool.delete_replica(clone)).unwrap();
        (0..9).for_each(|_| wait(pool.checkpoint()).unwrap());
        run(&pool, &other, writes(3, 4));
        // The blocks of the damaged leaf stay allocated.
        let is_unexpected = |problem: &Problem| !matches!(problem, Problem::Leaked { .. });
        assert_eq!(pool.problems(true).unwrap().into_iter().find(is_unexpected), None);
    }

    #[test]
    fn damaged_leaves_of_deleted_volumes_and_snapshots_do_not_fault_the_pool() {
        let (disks, pool) = pool();
        let (one, two, other) = (replica(&pool, 1, 3), replica(&pool, 2, 3), replica(&pool, 3, 3));
        let snapshot = SnapshotId::random();
        for replica in [&one, &two] {
            run(&pool, replica, writes(3, 1));
            run(&pool, replica, [LogOp::Snapshot(snapshot)]);
            run(&pool, replica, writes(3, 2));
        }
        for slot in [one.slot(), two.slot()] {
            let meta = &pool.engine().meta;
            for (leaf, version) in whole_versions(&**meta, slot, 1, 2, usize::MAX).unwrap() {
                meta.commit(vec![Change::Put(leaf_key(slot, leaf, version), vec![7; 99])]).unwrap();
            }
        }
        drop((one, two, other, pool));
        let pool = open(&disks);
        wait(pool.delete_replica(VolumeId::from_bytes([1; 16]))).unwrap();
        let two = pool.replica(VolumeId::from_bytes([2; 16])).unwrap();
        run(&pool, &two, [LogOp::DropSnapshot(snapshot)]);
        (0..9).for_each(|_| wait(pool.checkpoint()).unwrap());
        drop((two, pool));
        let pool = open(&disks);
        assert_eq!(pool.replicas().len(), 2);
        run(&pool, &pool.replica(VolumeId::from_bytes([3; 16])).unwrap(), writes(3, 3));
    }
}
