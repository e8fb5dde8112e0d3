//! Replays the journal onto the last checkpoint.
//!
//! A replica whose map is unreadable is given up, so that the others can be served; its group rebuilds
//! it. The blocks that it freed since the checkpoint are then unknown, and others may have reused them.
//! So the bitmap is recomputed from the remaining replicas.

use super::ownership::owned;
use crate::blockmap::HEAD;
use crate::blockmap::gc::leaves_changed;
use crate::blockmap::view::{LeafListing, leaf_of};
use crate::device::DeviceSet;
use crate::error::{PoolError, Result};
use crate::format::batch::Batch;
use crate::format::leaf::LEAF_BLOCKS;
use crate::format::lineage::Snapshot;
use crate::journal::Tail;
use crate::meta::MetaStore;
use crate::state::{Applied, AppliedRecord, LeafChange, State};

pub(super) struct Replay<'a> {
    state: &'a mut State,
    meta: &'a dyn MetaStore,
    /// Blocks that the current record frees.
    frees: Vec<u64>,
}

impl<'a> Replay<'a> {
    pub(super) fn new(state: &'a mut State, meta: &'a dyn MetaStore) -> Self {
        Self { state, meta, frees: Vec::new() }
    }

    pub(super) fn batch(&mut self, batch: Batch) -> Result<()> {
        for record in batch.records {
            if let Some(applied) = self.state.replay(record, batch.head.seq, &mut self.frees)? {
                match self.apply(&applied) {
                    Err(error @ PoolError::BadMetadata { .. }) => self.state.give_up(applied.slot, &error),
                    result => result?,
                }
            }
            self.state.release_replayed(&mut self.frees);
        }
        Ok(())
    }

    fn apply(&mut self, record: &AppliedRecord) -> Result<()> {
        let slot = record.slot;
        loop {
            let mark = match self.state.replay_applied(record, &mut self.frees)? {
                Applied::All => return Ok(()),
                Applied::Missing(leaves) => {
                    leaves.into_iter().try_for_each(|number| self.load_leaf(slot, number))?;
                    continue;
                }
                Applied::LargeUnmap { mark, lba, count } => self.unmap(slot, lba, count).map(|()| mark)?,
                Applied::Rollback { mark, snapshot } => self.roll_back(slot, &snapshot).map(|()| mark)?,
            };
            self.state.bulk_apply_replayed(slot, mark)?;
        }
    }

    fn unmap(&mut self, slot: u32, lba: u64, count: u64) -> Result<()> {
        let range = lba / LEAF_BLOCKS..(lba + count).div_ceil(LEAF_BLOCKS);
        for number in LeafListing::from_memory(self.state.replicas(), slot, range).with_stored(self.meta)? {
            self.load_leaf(slot, number)?;
            self.state.replay_leaf_change(slot, number, LeafChange::Unmap { lba, count }, &mut self.frees)?;
        }
        Ok(())
    }

    fn roll_back(&mut self, slot: u32, to: &Snapshot) -> Result<()> {
        let later = to.generation + 1..=u32::MAX;
        let mut leaves = self.state.replicas().live(slot)?.map().recently_changed(later.clone());
        leaves.extend(leaves_changed(self.meta, slot, later)?);
        for number in leaves {
            let read = |generation| leaf_of(self.state.replicas(), self.meta, (slot, generation), number);
            let (_, then) = read(to.generation)?;
            // Checkpoints have already stored most of the result, and a replay evicts nothing.
            if read(HEAD)?.1 != then {
                self.load_leaf(slot, number)?;
                self.state.replay_leaf_change(slot, number, LeafChange::Restore(&then), &mut self.frees)?;
            }
        }
        self.state.finish_rollback(slot, to)
    }

    fn load_leaf(&mut self, slot: u32, number: u64) -> Result<()> {
        if self.state.replicas().live(slot)?.map().has_leaf(number) {
            return Ok(());
        }
        let leaf = leaf_of(self.state.replicas(), self.meta, (slot, HEAD), number)?;
        self.state.replay_load_leaf(slot, number, leaf)
    }

    /// Turns the result into the state of a running pool. If a replica was lost, this reads all maps.
    pub(super) fn finish(self, tail: &Tail, devices: &DeviceSet) -> Result<()> {
        self.state.cut_tail(tail);
        self.state.finish_replay();
        if !self.state.has_lost_replicas() {
            return Ok(());
        }
        match owned(self.state, self.meta, devices) {
            Err(error @ PoolError::BadMetadata { .. }) => {
                tracing::error!(%error, "the lost replica's blocks stay allocated permanently");
            }
            owned => self.state.correct_bitmap(&owned?),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use ballast_api::{BlockCount, Lba, SnapshotId, VolumeId};

    use crate::LogOp;
    use crate::admin::ownership::Problem;
    use crate::engine::commit;
    use crate::format::leaf::LEAF_BLOCKS;
    use crate::format::root::leaf_key;
    use crate::meta::Change;
    use crate::testing::{open, pool, records, replica, run, wait, writes};

    #[test]
    fn a_damaged_map_loses_only_its_replica_and_its_clones() {
        let (disks, pool) = pool();
        let (lost, other) = (replica(&pool, 1, 3), replica(&pool, 2, 3));
        let (volume, clone, snapshot) = (lost.volume(), VolumeId::from_bytes([3; 16]), SnapshotId::random());
        run(&pool, &lost, writes(3, 1));
        run(&pool, &lost, [LogOp::Snapshot(snapshot)]);
        wait(pool.clone_replica(volume, snapshot, clone, lost.config())).unwrap();
        run(&pool, &other, writes(3, 2));
        run(&pool, &lost, writes(3, 3));
        // The leaf is in memory, so the following writes succeed, and only the journal has them.
        let damaged = Change::Put(leaf_key(lost.slot(), 1, 1), vec![7; 99]);
        pool.engine().meta.commit(vec![damaged]).unwrap();
        for (content, replica) in [(4, &lost), (5, &other), (6, &lost), (7, &other)] {
            replica.append(records(replica, writes(3, content)), Box::new(|result| result.unwrap())).unwrap();
            commit::drive(pool.engine()).unwrap();
            wait(replica.apply(replica.log_state().last.unwrap().index, &[], None)).unwrap();
        }
        drop((lost, other, pool));
        let pool = open(&disks);
        assert_eq!(pool.replicas(), [VolumeId::from_bytes([2; 16])]);
        let other = pool.replica(VolumeId::from_bytes([2; 16])).unwrap();
        // The last entries were appended, but their Applied record was lost.
        wait(other.apply(other.log_state().last.unwrap().index, &[], None)).unwrap();
        let data = wait(other.read(Lba(LEAF_BLOCKS), BlockCount(1))).unwrap();
        assert_eq!(data.payload[0], 7);
        let problems = pool.problems(true).unwrap();
        assert!(matches!(problems[..], [Problem::LostReplica(_), Problem::LostReplica(_)]), "{problems:?}");
        // Create the same volume again.
        let recreated = replica(&pool, 1, 3);
        run(&pool, &recreated, writes(3, 20));
        (0..9).for_each(|_| wait(pool.checkpoint()).unwrap());
        pool.close().unwrap();
        assert_eq!(open(&disks).check(true).unwrap(), Vec::<String>::new());
    }
}
