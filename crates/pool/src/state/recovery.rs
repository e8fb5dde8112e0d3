//! The transitions that open a pool: loading a checkpoint, and replaying journal records onto it.
//!
//! Everything that a replay finds is durable, so freed blocks are released at once.

use std::collections::BTreeMap;

use ballast_api::{PoolId, VolumeId};

use super::{Applied, Kind, LeafChange, ReplicaState, State};
use crate::alloc::Bitmap;
use crate::blockmap::Version;
use crate::error::{PoolError, Result};
use crate::format::batch::{Record, StoredEntry, StoredOp};
use crate::format::integrity::{LostTail, Stamp};
use crate::format::openings::Openings;
use crate::format::root::ReplicaRecord;
use crate::journal::{Journal, Tail};
use crate::types::LogMark;

/// Bitmap corrections in one pass.
const CORRECTIONS: usize = 1 << 16;

/// An Applied record that is ahead of its replica. Replaying it may need leaves from the store.
pub(crate) struct AppliedRecord {
    pub(crate) slot: u32,
    pub(crate) upto: u64,
    pub(crate) skips: Vec<u64>,
}

/// What recovery does with a log from its first entry whose payload may be torn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DamagedTails {
    Cut,
    /// The entries stay in the log, in doubt.
    Keep,
}

impl State {
    pub(crate) fn restore_stamps(&mut self, peers: BTreeMap<PoolId, Stamp>, openings: Openings) {
        self.stamps.load(peers, openings);
    }

    /// Adds a replica from its record and the decoded chunks of its log; `None` for a damaged chunk.
    pub(crate) fn restore_replica(
        &mut self,
        slot: u32,
        record: ReplicaRecord,
        chunks: impl Iterator<Item = Option<Vec<StoredEntry>>>,
    ) -> Result<()> {
        let rs = ReplicaState::restore(slot, record, chunks, self.checkpoints.count())?;
        if rs.kind() == Kind::Live && self.replicas.of(rs.volume()).is_some() {
            return Err(PoolError::metadata(format!("volume {}", rs.volume()), "two replicas claim it"));
        }
        self.replicas.insert(rs);
        Ok(())
    }

    /// Replays a record of batch `seq`, or returns it if the caller must apply entries for it. The checkpoint
    /// may already include the record's effect, or a later deletion of its replica.
    pub(crate) fn replay(&mut self, record: Record, seq: u64, frees: &mut Vec<u64>) -> Result<Option<AppliedRecord>> {
        let replicas = &mut self.replicas;
        match record {
            Record::Create { slot, .. } | Record::Clone { slot, .. } if slot < replicas.next_slot() => {}
            Record::Create { slot, volume, blocks, user } => {
                replicas.insert(ReplicaState::new(slot, volume, blocks, user))
            }
            Record::Clone { slot, volume, blocks, user, source, snapshot } => {
                replicas.claim(slot);
                if replicas.insert_clone(slot, volume, (blocks, user), (source, snapshot)).is_none() {
                    let why = format!("its origin, {snapshot}, is missing");
                    if !self.has_lost_replicas() {
                        return Err(PoolError::metadata(format!("volume {volume}"), why));
                    }
                    self.report_lost(volume, &why);
                }
            }
            Record::Delete { slot } => {
                if replicas.live(slot).is_ok() {
                    replicas.delete(slot, frees);
                }
            }
            Record::Append { slot, entry } => self.replay_append(slot, entry, seq)?,
            Record::Truncate { slot, after } => {
                if let Some(rs) = replicas.get_mut(slot) {
                    rs.replay_truncate(after, frees);
                }
            }
            Record::Purge { slot, upto } => {
                if let Some(rs) = replicas.get_mut(slot) {
                    rs.replay_purge(upto, frees);
                }
            }
            Record::HardState { slot, state } => {
                // If it was saved during a swap, it belongs to the new slot.
                let current = replicas.get(slot).and_then(|rs| replicas.slot_of(rs.volume()).ok());
                if let Some(rs) = replicas.get_mut(current.unwrap_or(slot)) {
                    rs.save_hard_state(state);
                }
            }
            Record::Committed { slot, mark } => {
                if let Some(rs) = replicas.get_mut(slot) {
                    rs.replay_commit(mark);
                }
            }
            Record::Applied { slot, upto, skips } => {
                let is_ahead = replicas.live(slot).is_ok_and(|rs| rs.applied_index() < Some(upto));
                return Ok(is_ahead.then_some(AppliedRecord { slot, upto, skips }));
            }
        }
        Ok(None)
    }

    fn replay_append(&mut self, slot: u32, entry: StoredEntry, seq: u64) -> Result<()> {
        let has_unknown_frees = self.health.has_unknown_frees();
        let Ok(rs) = self.replicas.live_mut(slot) else { return Ok(()) };
        if rs.was_truncated_before(entry.mark.index) {
            return Ok(());
        }
        let damaged = |why: String| PoolError::metadata(format!("batch {seq}"), why);
        rs.check_next(entry.mark.index).map_err(|error| damaged(error.to_string()))?;
        if let StoredOp::Write { extents, .. } = &entry.op {
            for addr in extents.blocks() {
                if !self.alloc.bitmap.claim(addr) && !has_unknown_frees {
                    return Err(damaged(format!("block {addr:#x} is used twice")));
                }
            }
        }
        rs.replay_append(entry, seq);
        Ok(())
    }

    /// Applies a record's entries as far as that needs no I/O.
    pub(crate) fn replay_applied(&mut self, record: &AppliedRecord, frees: &mut Vec<u64>) -> Result<Applied> {
        let rs = self.replicas.live_mut(record.slot)?;
        let applied = rs.apply_resident(record.upto, &record.skips, frees, &mut self.checkpoints)?;
        if matches!(applied, Applied::All) {
            rs.applied_record_replayed();
        }
        Ok(applied)
    }

    /// Adds a leaf of the head. A replay evicts none.
    pub(crate) fn replay_load_leaf(&mut self, slot: u32, number: u64, leaf: Version) -> Result<()> {
        self.replicas.live_mut(slot).map(|rs| rs.map_mut().insert_untracked(number, leaf))
    }

    /// Changes a leaf, which must be in memory, for a bulk apply.
    pub(crate) fn replay_leaf_change(
        &mut self,
        slot: u32,
        number: u64,
        change: LeafChange<'_>,
        frees: &mut Vec<u64>,
    ) -> Result<()> {
        self.replicas.live_mut(slot).map(|rs| rs.change_leaf(number, change, frees))
    }

    pub(crate) fn bulk_apply_replayed(&mut self, slot: u32, mark: LogMark) -> Result<()> {
        self.replicas.live_mut(slot).map(|rs| rs.bulk_apply_replayed(mark))
    }

    /// Releases the blocks that a replayed record has freed, and empties `frees`.
    pub(crate) fn release_replayed(&mut self, frees: &mut Vec<u64>) {
        frees.drain(..).for_each(|addr| self.alloc.bitmap.release(addr));
    }

    /// Records what each replica may have lost.
    pub(crate) fn record_tail(&mut self, tail: &Tail, tails: DamagedTails) {
        let mut frees = Vec::new();
        for (slot, index) in &tail.damaged_from {
            if let Ok(rs) = self.replicas.live_mut(*slot) {
                rs.record_damaged_tail(*index, tails, &mut frees);
            }
        }
        self.release_replayed(&mut frees);
        if tail.is_unknown {
            tracing::warn!(
                "the last batch of the journal is torn or corrupt; every replica must check its log with its group"
            );
            self.lose_all_tails(if tail.was_flushed { LostTail::Flushed } else { LostTail::Unknown });
        }
    }

    pub(crate) fn has_lost_replicas(&self) -> bool {
        !self.health.lost_replicas().is_empty()
    }

    fn report_lost(&mut self, volume: VolumeId, why: &str) {
        let message = format!("the replica of volume {volume} in this pool is lost and must be rebuilt: {why}");
        tracing::error!("{message}");
        self.health.add_lost_replica(message);
    }

    /// Gives up a replica whose map is unreadable, and the clones that read that map.
    pub(crate) fn give_up(&mut self, slot: u32, why: &PoolError) {
        let mut slots = vec![slot];
        while let Some(slot) = slots.pop() {
            let is_clone = |rs: &&ReplicaState| rs.map().lineage().origin.is_some_and(|origin| origin.slot == slot);
            slots.extend(self.replicas.values().filter(is_clone).map(ReplicaState::slot));
            if let Ok(rs) = self.replicas.live(slot) {
                self.report_lost(rs.volume(), &why.to_string());
            }
            self.replicas.give_up(slot);
        }
        self.checkpoints.request();
    }

    /// Turns the result of the replay into the state of a running pool.
    pub(crate) fn finish_replay(&mut self) {
        let is_half_full = self.budget.is_half_full();
        for rs in self.replicas.values_mut() {
            self.leaves.track(rs.map());
            if is_half_full {
                rs.map_mut().compact_all();
            }
            self.checkpoints.request_if(rs.finish_replay());
        }
        if is_half_full {
            self.budget.checkpoint_durable(self.budget.usage(), 0, true);
            self.checkpoints.request();
        }
    }

    /// Makes exactly the `owned` blocks used.
    pub(crate) fn correct_bitmap(&mut self, owned: &Bitmap) {
        let bitmap = &mut self.alloc.bitmap;
        loop {
            let wrong: Vec<(u64, bool)> = bitmap.differences(owned).take(CORRECTIONS).collect();
            if wrong.is_empty() {
                return;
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

    /// Continues with the journal as the replay has left it.
    pub(crate) fn adopt_journal(&mut self, journal: Journal) {
        self.stamps.open_at(journal.durable().seq);
        if journal.live_batches() > 0 {
            self.checkpoints.note_change();
        }
        self.journal = journal;
    }
}
