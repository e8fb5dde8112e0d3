//! The transitions of a replica that a full or a delta rebuild makes.

use std::collections::HashSet;

use bytes::Bytes;

use super::{ApplyState, Kind, RebuildState, ReplicaState};
use crate::error::{PoolError, Result};
use crate::format::changes::Segment;
use crate::format::checksum::NO_HASH;
use crate::format::leaf::MapEntry;
use crate::format::lineage::Visibility;
use crate::types::{History, LogMark, SnapshotInfo};

/// Full rebuild.
impl ReplicaState {
    /// An empty staging slot that will replace this replica. `base` is that of the source's map.
    pub(in crate::state) fn new_staging(&self, slot: u32, base: u64) -> Self {
        let mut new = Self::new(slot, self.volume, self.capacity, self.user.clone());
        (new.kind, new.log_capacity, new.rebuild) = (Kind::Staging, self.log_capacity, RebuildState::staging());
        new.map.set_base(base);
        new
    }

    pub(in crate::state) fn abandon_staging(&mut self) {
        self.kind = Kind::Abandoned;
        self.map.forget_snapshots();
    }

    /// Makes this staging slot the live replica in place of `old`, as of entry `at`. The caller deletes
    /// `old`, and a checkpoint must follow.
    pub(in crate::state) fn replace(&mut self, old: &mut Self, at: LogMark, blob: Bytes) {
        (self.kind, self.first_slot) = (Kind::Live, old.first_slot);
        self.log.save_hard_state(old.log.hard_state().cloned());
        self.damage.inherit_lost_tail(&old.damage);
        self.checkpoint.take_subscribers(&mut old.checkpoint);
        self.rebuild.finish_full(&old.rebuild, at.index);
        self.install(old.slot, at, blob);
    }

    /// Restarts the empty log after `at`. That is not durable until [`Self::end_install`].
    fn install(&mut self, old: u32, at: LogMark, blob: Bytes) {
        self.rebuild.begin_install(old, &self.monitor);
        self.log.restart(at, &self.monitor);
        self.apply.restart(at, blob);
        self.checkpoint.log_restarted(at.index);
        self.validate();
    }

    /// The checkpoint that follows a rebuild is durable, or has faulted the pool.
    pub(in crate::state) fn end_install(&mut self) {
        self.rebuild.end_install();
        self.validate();
    }

    /// Makes an empty log look purged and applied up to `at`, for a map that was fabricated.
    #[cfg(feature = "sim")]
    pub(in crate::state) fn fabricate_log(&mut self, at: LogMark) {
        self.log = super::Log::restore(Some(at), self.log.committed(), self.log.hard_state().cloned(), false);
        self.apply.advance(at, &self.monitor);
        self.checkpoint.log_restarted(at.index);
    }
}

/// Delta rebuild.
impl ReplicaState {
    /// Stops the log and starts a pass that keeps `segments`. Returns the number of the pass.
    pub(in crate::state) fn begin_pass(&mut self, segments: Vec<Segment>, newest: u64) -> u64 {
        let number = self.rebuild.begin_pass(segments, newest, &self.monitor);
        self.mark_dirty();
        self.validate();
        number
    }

    pub(in crate::state) fn is_current_pass(&self, number: u64) -> bool {
        self.rebuild.is_current_pass(number)
    }

    /// Whether an earlier pass has durably stopped and purged the log.
    pub(crate) fn continues_rebuild(&self) -> bool {
        self.rebuild.is_adopted()
    }

    /// Takes over the source's size and history, and deletes the snapshots that it no longer has.
    pub(in crate::state) fn adopt_source(&mut self, capacity: u64, rolled_back: u64, history: &History) {
        self.grow(capacity);
        self.rebuild.adopt_source(rolled_back);
        let offered: HashSet<_> = history.snapshots.iter().map(|info| (info.mark.index, info.mark.tag)).collect();
        for held in self.map.lineage().visible() {
            if !offered.contains(&(held.mark.index, held.mark.tag)) {
                self.map.hide_snapshot(held.id);
            }
        }
    }

    /// Moves the replica to a new slot with an empty map. The unapplied entries move along, because the
    /// replica's votes depend on them. The caller deletes this slot, and a checkpoint must follow.
    pub(in crate::state) fn move_to_empty(&mut self, slot: u32, base: u64) -> Result<Self> {
        if self.log.is_truncating() {
            return Err(PoolError::invalid("the log is being truncated"));
        }
        let mut new = Self {
            first_slot: self.first_slot,
            log: self.log.successor(),
            apply: ApplyState::at(self.applied(), self.blob().cloned()),
            checkpoint: self.checkpoint.successor(),
            rebuild: self.rebuild.successor(),
            monitor: self.monitor.clone(),
            ..Self::new(slot, self.volume, self.capacity, self.user.clone())
        };
        new.rebuild.begin_install(self.slot, &new.monitor);
        new.damage.inherit_lost_tail(&self.damage);
        new.map.set_base(base);
        self.log.drain().for_each(|entry| new.push(entry));
        new.validate();
        Ok(new)
    }

    pub(in crate::state) fn begin_piece(&mut self, newest: u64, exact_after: u64) {
        self.rebuild.begin_piece(newest, exact_after);
    }

    /// Maps received blocks and holes. Their leaves must be in memory.
    pub(in crate::state) fn map_rebuilt(&mut self, entries: &[(u64, MapEntry)], frees: &mut Vec<u64>) {
        self.map_written(entries.iter().copied(), frees);
        // Only a placeholder arrives without a hash.
        let lost = entries.iter().filter(|(_, entry)| entry.is_some() && entry.hash == NO_HASH);
        lost.for_each(|(lba, entry)| self.damage.note_damaged(*lba, entry.crc));
        self.apply.waive_record();
        self.checkpoint.blocks_rebuilt(entries.len() as u64);
    }

    /// Records a piece as done, and takes the snapshot that it completes.
    pub(in crate::state) fn finish_piece(&mut self, done: Segment, snapshot: Option<&SnapshotInfo>) {
        self.rebuild.finish_piece(done);
        if let Some(info) = snapshot {
            self.map.take_snapshot(info.id, info.mark, info.blocks.0, Visibility::Visible);
        }
    }

    /// Ends a rebuild whose last pass started at `at`, and drops the log. A checkpoint must follow.
    pub(in crate::state) fn finish_rebuild(&mut self, at: LogMark, blob: Bytes, frees: &mut Vec<u64>) -> Result<()> {
        let complete = [Segment { end: u64::MAX, index: at.index }];
        if self.changes().rebuild.as_deref() != Some(&complete) || self.log.is_truncating() {
            return Err(PoolError::invalid(format!("the rebuild has not reached entry {}", at.index)));
        }
        self.drop_log(frees);
        self.rebuild.finish_delta();
        // Until the checkpoint, a replay finds only the old log.
        self.apply.waive_record();
        self.install(self.slot, at, blob);
        Ok(())
    }
}
