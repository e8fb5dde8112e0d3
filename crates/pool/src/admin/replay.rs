//! Replays the journal onto the last checkpoint.
//!
//! A damaged leaf that a record needs is replaced with lost blocks ([`crate::replica::damaged_leaves`]). The
//! blocks that it has freed since the checkpoint are then unknown, and later records may reuse them.
//!
//! If the pool has no space even for that, the replica is given up, so that the others can be served. The
//! bitmap is then recomputed from the remaining replicas.

use super::ownership::owned;
use crate::blockmap::HEAD;
use crate::blockmap::gc::leaves_changed;
use crate::blockmap::versions::newest_version;
use crate::blockmap::view::{LeafListing, leaf_of};
use crate::device::DeviceSet;
use crate::error::{PoolError, Result};
use crate::format::batch::Batch;
use crate::format::leaf::{LEAF_BLOCKS, MapEntry};
use crate::format::lineage::Snapshot;
use crate::journal::Tail;
use crate::meta::MetaStore;
use crate::state::{Applied, AppliedRecord, DamagedTails, Head, Kind, LeafChange, State};

pub(super) struct Replay<'a> {
    state: &'a mut State,
    meta: &'a dyn MetaStore,
    /// Blocks that the current record frees.
    frees: Vec<u64>,
    /// Lists the blocks that the whole journal writes. It reads the journal again, so only damage calls it.
    list_written: &'a dyn Fn() -> Result<Vec<u64>>,
    written: Option<Vec<u64>>,
}

impl<'a> Replay<'a> {
    pub(super) fn new(
        state: &'a mut State,
        meta: &'a dyn MetaStore,
        list_written: &'a dyn Fn() -> Result<Vec<u64>>,
    ) -> Self {
        Self { state, meta, frees: Vec::new(), list_written, written: None }
    }

    pub(super) fn batch(&mut self, batch: Batch) -> Result<()> {
        for record in batch.records {
            if let Some(applied) = self.state.replay(record, batch.head.seq, &mut self.frees)? {
                match self.apply(&applied) {
                    Err(error @ PoolError::NoSpace { .. }) => self.state.give_up(applied.slot, &error),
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
        leaves.extend(match leaves_changed(self.meta, slot, later) {
            Err(PoolError::BadMetadata { .. }) => {
                LeafListing::from_memory(self.state.replicas(), slot, 0..u64::MAX).with_stored(self.meta)?
            }
            changed => changed?,
        });
        for number in leaves {
            let read = |generation| leaf_of(self.state.replicas(), self.meta, (slot, generation), number);
            let then = match read(to.generation) {
                Err(error @ PoolError::BadMetadata { .. }) => {
                    self.load_leaf(slot, number)?;
                    self.lose_leaf(slot, number, Head::Intact, &error)?;
                    continue;
                }
                then => then?.1,
            };
            // Checkpoints have already stored most of the result, and a replay evicts nothing.
            if !read(HEAD).is_ok_and(|(_, now)| now == then) {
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
        match leaf_of(self.state.replicas(), self.meta, (slot, HEAD), number) {
            Err(error @ PoolError::BadMetadata { .. }) => {
                self.lose_leaf(slot, number, Head::Damaged(newest_version(self.meta, slot, number)?), &error)
            }
            leaf => self.state.replay_load_leaf(slot, number, leaf?),
        }
    }

    fn lose_leaf(&mut self, slot: u32, number: u64, head: Head, error: &PoolError) -> Result<()> {
        tracing::error!(%error, "the blocks of this leaf are lost in this replica");
        let written = match &mut self.written {
            Some(written) => written,
            unlisted => unlisted.insert((self.list_written)()?),
        };
        self.state.replay_lose_leaf((slot, number), head, written, &mut self.frees)
    }

    /// Adds the entries to `tail` that an earlier recovery kept in doubt. Only their replica's lost tail is stored, so
    /// this reads its unapplied payload. Returns whether there are any.
    pub(super) fn find_doubts_again(
        &self,
        tail: &mut Tail,
        may_be_written: impl Fn(MapEntry) -> Result<bool>,
    ) -> Result<bool> {
        let mut has_found = false;
        let live = self.state.replicas().values().filter(|rs| rs.kind() == Kind::Live);
        for rs in live.filter(|rs| rs.integrity().lost_tail.is_some()) {
            let unapplied = rs.log().entries().filter(|entry| Some(entry.index()) > rs.applied_index());
            let blocks = unapplied.flat_map(|entry| entry.stored().op.blocks(0).map(|block| (entry.index(), block)));
            for (index, (lba, block)) in blocks {
                if !rs.integrity().damaged.contains(&(lba, block.crc)) && !may_be_written(block)? {
                    let first = tail.damaged_from.entry(rs.slot()).or_insert(index);
                    *first = index.min(*first);
                    has_found = true;
                    break;
                }
            }
        }
        Ok(has_found)
    }

    /// Turns the result into the state of a running pool. If a replica was lost, this reads all maps.
    pub(super) fn finish(self, tail: &Tail, tails: DamagedTails, devices: &DeviceSet) -> Result<()> {
        self.state.record_tail(tail, tails);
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
