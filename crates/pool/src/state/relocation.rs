//! Points the map at copies of blocks.
//!
//! This is not journalled. The next checkpoint flushes the copies, stores the map, and only then frees the
//! originals. A replay from an earlier checkpoint finds the originals mapped and the copies free, which is
//! consistent with every later record: none names a copy, and none reuses an original.
//!
//! Only the head may refer to a block that moves. Its birth and checksums stay, so it is the same version
//! to rebuilds, backups and repairs.

use super::State;
use crate::alloc::{Availability, Fit};
use crate::error::Result;
use crate::format::Extent;
use crate::format::leaf::MapEntry;
use crate::meta::stored_bytes_for;
use crate::planted::PoolBug;

/// The most that an entry adds to its stored leaf.
const ENTRY_BYTES: usize = 14;

/// A block and the address of its copy.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Move {
    pub(crate) lba: u64,
    pub(crate) entry: MapEntry,
    pub(crate) to: u64,
}

impl State {
    /// Whether copies of `count` blocks would neither delay a write nor get one refused.
    pub(crate) fn can_relocate(&self, count: u64) -> bool {
        self.can_copy(count) && self.threshold.leaves_room(&self.alloc.bitmap, count + self.alloc.admitted())
    }

    fn can_copy(&self, count: u64) -> bool {
        matches!(self.alloc.availability(count + self.alloc.admitted()), Ok(Availability::Now))
            && !(self.budget.wants_checkpoint() || self.budget.is_nearly_short() || self.leaves.is_full())
    }

    /// Allocates runs of these lengths, or nothing. The caller passes each block to [`Self::relocate`] or
    /// [`Self::release_unlogged`].
    pub(crate) fn allocate_copies(&mut self, fit: Fit, runs: &[u64]) -> Option<Vec<Extent>> {
        self.can_relocate(runs.iter().sum()).then(|| self.allocate_runs(fit, runs)).flatten()
    }

    /// Allocates the blocks of a repaired leaf. Like an overwrite, that may use the space above the threshold.
    pub(crate) fn allocate_repair(&mut self, count: u64) -> Option<Vec<Extent>> {
        let run = (count > 0).then_some(count);
        self.can_copy(count).then(|| self.allocate_runs(Fit::Any, run.as_slice())).flatten()
    }

    fn allocate_runs(&mut self, fit: Fit, runs: &[u64]) -> Option<Vec<Extent>> {
        // Copies take turns on the devices, as batches do.
        self.copy_device += 1;
        let mut extents: Vec<Extent> = Vec::new();
        for run in runs {
            let Some(taken) = self.alloc.bitmap.allocate_in(fit, *run, self.copy_device) else {
                self.release_unlogged(extents.iter().flat_map(|e| e.addr..e.addr + u64::from(e.len)));
                return None;
            };
            extents.extend(taken);
        }
        Some(extents)
    }

    /// Maps the copies of the blocks that are still movable, and removes those from `moves`. The copies must
    /// be written, and the originals pinned since they were looked up.
    pub(crate) fn relocate(&mut self, slot: u32, moves: &mut Vec<Move>) -> Result<()> {
        self.check()?;
        let rs = self.replicas.live_mut(slot)?;
        let moved: Vec<Move> = moves.extract_if(.., |next| rs.relocate(next.lba, next.entry, next.to)).collect();
        self.budget.charge(rs.map_mut().take_growth() + stored_bytes_for(ENTRY_BYTES * moved.len()));
        moved.iter().for_each(|moved| self.alloc.bitmap.clear_volatile(moved.to));
        let originals: Vec<u64> = moved.iter().map(|moved| moved.entry.addr()).collect();
        if PoolBug::UnstoredRelocation.is_planted() {
            self.alloc.free_after_apply(originals);
        } else {
            self.alloc.free_after_checkpoint(originals);
        }
        if !PoolBug::UnflushedRelocation.is_planted() {
            self.checkpoints.stage_flush();
        }
        self.checkpoints.note_change();
        self.health.check_invariants()
    }

    /// See [`Bitmap::set_draining`](crate::alloc::Bitmap::set_draining).
    pub(crate) fn set_draining(&mut self, addr: u64, is_draining: bool) -> bool {
        self.alloc.bitmap.set_draining(addr, is_draining)
    }
}
