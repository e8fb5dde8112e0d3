//! Replays the journal onto the last checkpoint.
//!
//! A replica whose map is unreadable is given up, so that the others can be served; its group rebuilds
//! it. The blocks that it freed since the checkpoint are then unknown, and others may have reused them.
//! So the bitmap is recomputed from the remaining replicas.

use ballast_api::VolumeId;

use super::ownership::owned;
use crate::blockmap::HEAD;
use crate::blockmap::gc::leaves_changed;
use crate::blockmap::view::{LeafListing, leaf_of};
use crate::device::DeviceSet;
use crate::error::{PoolError, Result};
use crate::format::batch::{Batch, Record, StoredEntry, StoredOp};
use crate::format::integrity::LostTail;
use crate::format::leaf::LEAF_BLOCKS;
use crate::format::lineage::{Snapshot, Standing};
use crate::journal::Tail;
use crate::meta::MetaStore;
use crate::state::{Applied, Entry, Kind, ReplicaState, State};

/// A log that was never purged starts at index 0 or 1.
const FIRST: u64 = 1;
/// Bitmap corrections in one pass.
const CORRECTIONS: usize = 1 << 16;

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
            self.record(record, batch.head.seq)?;
            self.frees.drain(..).for_each(|addr| self.state.alloc.bitmap.release(addr));
        }
        Ok(())
    }

    /// Drops the entries whose payload is damaged, and records what each replica may have lost.
    pub(super) fn cut_tail(&mut self, tail: &Tail) {
        for (slot, index) in &tail.damaged_from {
            let Ok(rs) = self.state.replicas.live_mut(*slot) else { continue };
            let Some(last) = rs.last().filter(|_| rs.entry(*index).is_some()) else { continue };
            tracing::warn!(volume = %rs.volume, from = index, to = last.index, "log entries of the last batch are torn or corrupt");
            rs.truncate(index.checked_sub(1), &mut self.frees);
            if rs.committed.is_some_and(|mark| mark.index >= *index) {
                rs.committed = rs.last();
            }
            rs.lose_tail(LostTail::Upto(last));
        }
        self.frees.drain(..).for_each(|addr| self.state.alloc.bitmap.release(addr));
        if tail.is_unknown {
            tracing::warn!(
                "the last batch of the journal is torn or corrupt; every replica must check its log with its group"
            );
            self.state.lose_all_tails(if tail.was_flushed { LostTail::Flushed } else { LostTail::Unknown });
        }
    }

    /// The checkpoint may already include a record's effect, or a later deletion of its replica.
    fn record(&mut self, record: Record, seq: u64) -> Result<()> {
        let replicas = &mut self.state.replicas;
        match record {
            Record::Create { slot, .. } | Record::Clone { slot, .. } if slot < replicas.next_slot() => {}
            Record::Create { slot, volume, blocks, user } => {
                replicas.insert(ReplicaState::new(slot, Kind::Live, volume, blocks, user));
            }
            Record::Clone { slot, volume, blocks, user, source, snapshot } => {
                replicas.claim(slot);
                if replicas.insert_clone(slot, volume, (blocks, user), (source, snapshot)).is_none() {
                    let why = format!("its origin, {snapshot}, is missing");
                    if !self.has_lost() {
                        return Err(PoolError::metadata(format!("volume {volume}"), why));
                    }
                    self.report_lost(volume, &why);
                }
            }
            Record::Delete { slot } => {
                if replicas.live(slot).is_ok() {
                    replicas.delete(slot, &mut self.frees);
                }
            }
            Record::Append { slot, entry } => self.append(slot, entry, seq)?,
            Record::Truncate { slot, after } => {
                if let Some(rs) = replicas.get_mut(slot) {
                    rs.truncate(after, &mut self.frees);
                    rs.dirty = true;
                    if after.is_none() {
                        // From here on the journal has every entry.
                        rs.truncating = 0;
                    }
                }
            }
            Record::Purge { slot, upto } => {
                if let Some(rs) = replicas.get_mut(slot) {
                    rs.purge(upto, &mut self.frees);
                }
            }
            Record::HardState { slot, state } => {
                // If it was saved during a swap, it belongs to the new slot.
                let current = replicas.get(slot).and_then(|rs| replicas.slot_of(rs.volume).ok());
                if let Some(rs) = replicas.get_mut(current.unwrap_or(slot)) {
                    rs.hard_state = Some(state);
                    rs.dirty = true;
                }
            }
            Record::Committed { slot, mark } => {
                if let Some(rs) = replicas.get_mut(slot) {
                    rs.committed = Some(mark);
                    rs.dirty = true;
                }
            }
            Record::Applied { slot, upto, skips } => {
                if replicas.live(slot).is_ok_and(|rs| rs.applied_index() < Some(upto)) {
                    match self.apply(slot, upto, &skips) {
                        Err(error @ PoolError::BadMetadata { .. }) => self.give_up(slot, &error),
                        applied => applied?,
                    }
                }
            }
        }
        Ok(())
    }

    fn append(&mut self, slot: u32, entry: StoredEntry, seq: u64) -> Result<()> {
        let has_lost = self.has_lost();
        let Ok(rs) = self.state.replicas.live_mut(slot) else { return Ok(()) };
        let next = rs.check_next(entry.mark.index);
        if rs.truncating > 0 && (next.is_err() || rs.last().is_none() && entry.mark.index > FIRST) {
            return Ok(());
        }
        let damaged = |why: String| PoolError::metadata(format!("batch {seq}"), why);
        next.map_err(|error| damaged(error.to_string()))?;
        if let StoredOp::Write { extents, .. } = &entry.op {
            for addr in extents.blocks() {
                if !self.state.alloc.bitmap.claim(addr) && !has_lost {
                    return Err(damaged(format!("block {addr:#x} is used twice")));
                }
            }
        }
        rs.durable = Some(entry.mark.index);
        rs.push(Entry::new(entry, seq, None));
        Ok(())
    }

    fn apply(&mut self, slot: u32, upto: u64, skips: &[u64]) -> Result<()> {
        loop {
            let mark = match self.state.apply_resident(slot, upto, skips, &mut self.frees)? {
                Applied::All => break,
                Applied::Missing(leaves) => {
                    leaves.into_iter().try_for_each(|number| self.load_leaf(slot, number))?;
                    continue;
                }
                Applied::LargeUnmap { mark, lba, count } => self.unmap(slot, lba, count).map(|()| mark)?,
                Applied::Rollback { mark, snapshot } => self.roll_back(slot, &snapshot).map(|()| mark)?,
            };
            self.state.replicas.live_mut(slot)?.applied = Some(mark);
        }
        let rs = self.state.replicas.live_mut(slot)?;
        rs.skips.clear();
        rs.needs_applied = false;
        rs.dirty = true;
        Ok(())
    }

    fn unmap(&mut self, slot: u32, lba: u64, count: u64) -> Result<()> {
        let range = lba / LEAF_BLOCKS..(lba + count).div_ceil(LEAF_BLOCKS);
        for number in LeafListing::from_memory(&self.state.replicas, slot, range).with_stored(self.meta)? {
            self.load_leaf(slot, number)?;
            self.state.replicas.live_mut(slot)?.unmap_in_leaf(number, lba, count, &mut self.frees);
        }
        Ok(())
    }

    fn roll_back(&mut self, slot: u32, to: &Snapshot) -> Result<()> {
        let mut leaves = self.state.replicas.live(slot)?.map.recently_changed(to.generation);
        leaves.extend(leaves_changed(self.meta, slot, to.generation)?);
        for number in leaves {
            let read = |generation| leaf_of(&self.state.replicas, self.meta, (slot, generation), number);
            let (_, then) = read(to.generation)?;
            // Checkpoints have already stored most of the result, and a replay evicts nothing.
            if read(HEAD)?.1 != then {
                self.load_leaf(slot, number)?;
                self.state.replicas.live_mut(slot)?.restore_leaf(number, &then, &mut self.frees);
            }
        }
        self.state.replicas.live_mut(slot)?.map.finish_rollback(to);
        Ok(())
    }

    fn load_leaf(&mut self, slot: u32, number: u64) -> Result<()> {
        let replicas = &mut self.state.replicas;
        if !replicas.live(slot)?.map.has_leaf(number) {
            let version = leaf_of(replicas, self.meta, (slot, HEAD), number)?;
            replicas.live_mut(slot)?.map.insert_untracked(number, version);
        }
        Ok(())
    }

    fn has_lost(&self) -> bool {
        !self.state.health.lost_replicas().is_empty()
    }

    fn report_lost(&mut self, volume: VolumeId, why: &str) {
        let message = format!("the replica of volume {volume} in this pool is lost and must be rebuilt: {why}");
        tracing::error!("{message}");
        self.state.health.add_lost_replica(message);
    }

    /// Gives up a replica and the clones that read its map.
    fn give_up(&mut self, slot: u32, why: &PoolError) {
        let mut slots = vec![slot];
        while let Some(slot) = slots.pop() {
            let is_clone = |rs: &&ReplicaState| rs.map.lineage().origin.is_some_and(|origin| origin.slot == slot);
            slots.extend(self.state.replicas.values().filter(is_clone).map(|rs| rs.slot));
            if let Ok(rs) = self.state.replicas.live(slot) {
                self.report_lost(rs.volume, &why.to_string());
            }
            let Some(rs) = self.state.replicas.set_kind(slot, Kind::Abandoned) else { continue };
            rs.staged_here = false;
            rs.drop_log(&mut Vec::new());
            rs.map.discard();
        }
        self.state.checkpoints.request();
    }

    /// Turns the result into the state of a running pool.
    pub(super) fn finish(self, devices: &DeviceSet) -> Result<()> {
        let has_lost = self.has_lost();
        let state = self.state;
        let is_half_full = state.budget.is_half_full();
        for rs in state.replicas.values_mut() {
            state.leaves.track(&rs.map);
            rs.needs_applied = false;
            rs.tail_from = rs.last().map_or(0, |mark| mark.index + 1);
            // A checkpoint comes before any new write, so this need not be charged.
            rs.map.take_growth();
            if is_half_full {
                rs.map.compact_all();
            }
            let (was_truncating, lineage) = (std::mem::take(&mut rs.truncating) > 0, rs.map.lineage());
            // The clones that needed a hidden snapshot may be gone by now.
            rs.dirty |= was_truncating || lineage.snapshots.iter().any(|s| s.standing == Standing::Hidden);
            state.checkpoints.request_if(was_truncating || rs.kind != Kind::Live || !lineage.dropped.is_empty());
        }
        if is_half_full {
            state.budget.checkpoint_durable(state.budget.room(), true);
            state.checkpoints.request();
        }
        if has_lost { recompute_bitmap(state, self.meta, devices) } else { Ok(()) }
    }
}

/// Reads all maps.
fn recompute_bitmap(state: &mut State, meta: &dyn MetaStore, devices: &DeviceSet) -> Result<()> {
    let owned = match owned(state, meta, devices) {
        Err(error @ PoolError::BadMetadata { .. }) => {
            tracing::error!(%error, "the lost replica's blocks stay allocated permanently");
            return Ok(());
        }
        owned => owned?,
    };
    let bitmap = &mut state.alloc.bitmap;
    loop {
        let wrong: Vec<(u64, bool)> = bitmap.differences(&owned).take(CORRECTIONS).collect();
        if wrong.is_empty() {
            return Ok(());
        }
        for (addr, is_used) in wrong {
            if is_used {
                bitmap.release(addr);
            } else {
                bitmap.claim(addr);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use ballast_api::{BlockCount, Lba, SnapshotId, VolumeId};

    use crate::LogOp;
    use crate::engine::commit;
    use crate::format::leaf::LEAF_BLOCKS;
    use crate::format::root::leaf_key;
    use crate::meta::Change;
    use crate::testing::{open, pool, records, replica, run, wait, writes};

    #[test]
    fn a_damaged_map_costs_one_replica_and_its_clones_and_not_the_pool() {
        let (disks, pool) = pool();
        let (lost, other) = (replica(&pool, 1, 3), replica(&pool, 2, 3));
        let (volume, clone, snapshot) = (lost.volume(), VolumeId::from_bytes([3; 16]), SnapshotId::random());
        run(&pool, &lost, writes(3, 1));
        run(&pool, &lost, [LogOp::Snapshot(snapshot)]);
        wait(pool.clone_replica(volume, snapshot, clone, lost.config())).unwrap();
        run(&pool, &other, writes(3, 2));
        run(&pool, &lost, writes(3, 3));
        // The leaf is in memory: what is written now is in the journal alone.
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
        // The last of it was appended, and nobody knows any more that it was applied.
        wait(other.apply(other.log_state().last.unwrap().index, &[], None)).unwrap();
        let data = wait(other.read(Lba(LEAF_BLOCKS), BlockCount(1))).unwrap();
        assert_eq!(data.payload[0], 7);
        let problems = pool.check(true).unwrap();
        assert!(problems.len() == 2 && problems.iter().all(|problem| problem.contains("is lost")), "{problems:?}");
        // Made anew, by the same name.
        let again = replica(&pool, 1, 3);
        run(&pool, &again, writes(3, 20));
        (0..9).for_each(|_| wait(pool.checkpoint()).unwrap());
        pool.close().unwrap();
        assert_eq!(open(&disks).check(true).unwrap(), Vec::<String>::new());
    }
}
