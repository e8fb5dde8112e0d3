//! Applies log entries to the map, as far as that needs no I/O.

use bytes::Bytes;
use tokio::sync::oneshot;

use super::{Applied, LeafChange, State};
use crate::error::{PoolError, Result};
use crate::format::lineage::Snapshot;
use crate::types::LogMark;

impl State {
    /// Applies entries up to `upto`, those in `skip` without effect.
    pub(crate) fn apply(&mut self, slot: u32, upto: u64, skip: &[u64]) -> Result<Applied> {
        let mut frees = Vec::new();
        let applied = self.replicas.live_mut(slot)?.apply_resident(upto, skip, &mut frees, &mut self.checkpoints);
        self.free_applied(slot, frees);
        self.publish(slot);
        self.health.check_invariants()?;
        applied
    }

    /// Keeps the caller's state as of the applied entry, for the next checkpoint.
    pub(crate) fn save_blob(&mut self, slot: u32, blob: Bytes) -> Result<()> {
        self.replicas.live_mut(slot).map(|rs| rs.save_blob(blob))
    }

    /// Accounts for applied entries. The freed blocks are reusable after the next batch.
    fn free_applied(&mut self, slot: u32, frees: Vec<u64>) {
        self.checkpoints.note_change();
        if let Some(rs) = self.replicas.get_mut(slot) {
            self.budget.charge(rs.map_mut().take_growth());
        }
        self.queue_applied_if_needed(slot);
        self.alloc.free_after_apply(frees);
    }

    pub(super) fn queue_applied_if_needed(&mut self, slot: u32) {
        if self.replicas.get(slot).is_some_and(|rs| rs.needs_applied_record()) {
            self.queue.note_applied(slot);
        }
    }

    /// Makes the next batch start with the replica's Applied record.
    pub(super) fn queue_applied(&mut self, slot: u32) {
        if let Some(rs) = self.replicas.get_mut(slot) {
            rs.require_applied_record();
            self.queue.note_applied(slot);
        }
    }

    /// Starts the bulk apply of the entry at `mark`. Returns `false` if it is applied already.
    pub(crate) fn begin_bulk_apply(&mut self, slot: u32, mark: LogMark) -> Result<bool> {
        self.replicas.live_mut(slot)?.begin_bulk_apply(mark)
    }

    /// Changes one leaf for a bulk apply, and adds the freed blocks to `frees`. Returns `false` if the leaf
    /// is not in memory.
    pub(crate) fn change_leaf(
        &mut self,
        slot: u32,
        number: u64,
        change: LeafChange<'_>,
        frees: &mut Vec<u64>,
    ) -> Result<bool> {
        self.check()?;
        let rs = self.replicas.get_mut(slot).ok_or(PoolError::Closed)?;
        if !rs.map().has_leaf(number) {
            return Ok(false);
        }
        let before = frees.len();
        rs.change_leaf(number, change, frees);
        // A checkpoint that stores the changed leaf must store these as free.
        self.alloc.exclude_from_checkpoints(&frees[before..]);
        Ok(true)
    }

    /// All leaves are restored to their contents in snapshot `to`.
    pub(crate) fn finish_rollback(&mut self, slot: u32, to: &Snapshot) -> Result<()> {
        self.replicas.live_mut(slot).map(|rs| rs.map_mut().finish_rollback(to))
    }

    /// Completes a bulk apply that has freed `frees`, and runs the purge that has waited for it.
    pub(crate) fn finish_bulk_apply(&mut self, slot: u32, mark: LogMark, frees: Vec<u64>) -> Result<()> {
        let purge = self.replicas.get_mut(slot).and_then(|rs| rs.finish_bulk_apply(mark));
        self.free_applied(slot, frees);
        purge.map_or(Ok(()), |upto| self.purge(slot, upto))
    }

    /// Hands the blocks that a failed bulk apply has freed to the next checkpoint.
    pub(crate) fn free_half_applied(&mut self, frees: Vec<u64>) {
        self.alloc.free_after_checkpoint(frees);
    }

    pub(crate) fn abort_bulk_apply(&mut self, slot: u32) {
        if let Some(rs) = self.replicas.get_mut(slot) {
            rs.abort_bulk_apply();
        }
    }

    /// A receiver that is closed when the replica's bulk apply ends. `None` if there is no bulk apply.
    pub(crate) fn await_bulk_apply(&mut self, slot: u32) -> Option<oneshot::Receiver<()>> {
        self.replicas.get_mut(slot)?.await_bulk_apply()
    }
}
