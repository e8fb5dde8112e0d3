//! Changes to the allocator outside the log: waits for space, pins, rebuilds, preallocation and holes.

use std::ops::Range;

use super::State;
use crate::alloc::Run;
use crate::error::{PoolError, Result};
use crate::format::Extent;

impl State {
    /// A caller is about to wait for `blocks`. Starts the batch or the checkpoint that frees some.
    pub(crate) fn begin_space_wait(&mut self, blocks: u64, needs_checkpoint: bool) {
        self.alloc.raise_demand(blocks);
        if self.alloc.awaits_batch() {
            self.queue.set_urgent(true);
        }
        if needs_checkpoint {
            self.checkpoints.demand();
        }
    }

    pub(crate) fn end_space_wait(&mut self) {
        self.alloc.clear_demand();
    }

    /// Allocates blocks that a rebuild writes outside the journal. The next checkpoint flushes them.
    pub(crate) fn allocate_unlogged(&mut self, count: u64) -> Result<Vec<Extent>> {
        self.checkpoints.stage_flush();
        let extents = self.alloc.bitmap.allocate(count, self.journal.next_device());
        self.health.check_invariants()?;
        extents.ok_or_else(|| PoolError::no_space(count, self.alloc.bitmap.free()))
    }

    /// Returns blocks of [`Self::allocate_unlogged`] that were never mapped.
    pub(crate) fn release_unlogged(&mut self, blocks: impl Iterator<Item = u64>) {
        blocks.for_each(|addr| self.alloc.bitmap.release(addr));
    }

    /// Keeps blocks from being reallocated until [`Self::unpin`].
    pub(crate) fn pin(&mut self, blocks: &[u64]) {
        blocks.iter().for_each(|addr| self.alloc.bitmap.pin(*addr));
    }

    pub(crate) fn unpin(&mut self, blocks: &[u64]) {
        blocks.iter().for_each(|addr| self.alloc.bitmap.unpin(*addr));
    }

    /// Makes the blocks of a new device available.
    pub(crate) fn add_device(&mut self, first_block: u64, blocks: u64, preallocated: u64) {
        self.alloc.add_device(first_block, blocks, preallocated);
    }

    /// The file system under a sparse file has space for `blocks` more.
    pub(crate) fn limit_growth(&mut self, device: usize, blocks: u64) {
        self.alloc.bitmap.set_growth(device, blocks);
    }

    /// A device is durably preallocated up to block `end` of its extent area.
    pub(crate) fn extend_preallocation(&mut self, device: usize, end: u64) {
        self.alloc.bitmap.set_preallocated(device, end);
    }

    /// See [`Bitmap::preallocate_with_holes`](crate::alloc::Bitmap::preallocate_with_holes).
    pub(crate) fn preallocate_with_holes(&mut self, device: usize, end: u64) -> Vec<Run> {
        self.alloc.bitmap.preallocate_with_holes(device, end)
    }

    /// See [`Bitmap::scan_idle`](crate::alloc::Bitmap::scan_idle).
    pub(crate) fn scan_idle(&mut self, device: usize, regions: Range<u32>) -> Vec<Run> {
        self.alloc.bitmap.scan_idle(device, regions)
    }

    /// Makes every free piece of a device a candidate for discard.
    pub(crate) fn forget_discards(&mut self, device: usize) {
        self.alloc.bitmap.forget_discards(device);
    }

    /// Withdraws the free pieces of a run from the allocator, and returns them.
    pub(crate) fn make_holes(&mut self, run: Run) -> Run {
        self.alloc.bitmap.make_holes(run)
    }

    /// Returns the holes of a run to the allocator.
    pub(crate) fn fill_holes(&mut self, run: Run) {
        self.alloc.bitmap.fill_holes(run);
    }
}
