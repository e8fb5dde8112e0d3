//! Block allocation: which blocks are in use, when a freed block may be reused, and admission.
//!
//! A freed block is reused only after its *cause* is durable, so that recovery never finds it with
//! two owners. The cause is either a journal batch or a checkpoint.

mod bitmap;
mod threshold;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

#[cfg(feature = "sim")]
pub(crate) use bitmap::REGION_BLOCKS;
pub(crate) use bitmap::{
    Bitmap, CHUNK_BLOCKS, Fit, LONG_RUN, RegionImage, Run, Unallocated, decode_region, encode_region,
};
pub(crate) use threshold::Threshold;

use crate::error::{PoolError, Result};
use crate::invariant::{Invariant, Monitor};

/// Sparse files are preallocated in chunks of 64 MiB, and at least one chunk is kept ready.
pub(crate) const PREALLOCATION_BLOCKS: u64 = 16384;

/// When requested blocks can be allocated.
pub(crate) enum Availability {
    Now,
    /// After a batch, a checkpoint or a preallocation.
    Later {
        needs_checkpoint: bool,
    },
}

/// The allocator's part of a checkpoint.
pub(crate) struct FrozenAllocations {
    /// Device, region number and contents of each changed region.
    pub(crate) regions: Vec<(u8, u32, RegionImage)>,
    frees: Vec<u64>,
}

/// Blocks that are promised to a write, until this is dropped. That takes no lock.
#[derive(Debug)]
pub(crate) struct Promise {
    admitted: Arc<AtomicU64>,
    blocks: u64,
}

impl Drop for Promise {
    fn drop(&mut self) {
        self.admitted.fetch_sub(self.blocks, Ordering::Relaxed);
    }
}

/// The bitmap, the blocks that are about to be free, and the blocks that are promised.
#[derive(Debug)]
pub(crate) struct Allocator {
    pub(crate) bitmap: Bitmap,
    /// Freed by applying entries. Their cause is the Applied record that starts the next batch.
    freed_by_apply: Vec<u64>,
    /// Counts all freed blocks whose cause is a batch.
    awaiting_batch: u64,
    awaiting_checkpoint: Vec<u64>,
    /// Counts the blocks that the checkpoint in progress frees.
    in_checkpoint: usize,
    /// Kept free for the operations that free space.
    reserve: u64,
    admitted: Arc<AtomicU64>,
    /// The largest request that is waiting.
    demand: u64,
    monitor: Monitor,
    #[cfg(feature = "sim")]
    early_reuse: bool,
}

impl Allocator {
    pub(crate) fn new(bitmap: Bitmap) -> Self {
        Self {
            reserve: reserve_for(&bitmap),
            bitmap,
            freed_by_apply: Vec::new(),
            awaiting_batch: 0,
            awaiting_checkpoint: Vec::new(),
            in_checkpoint: 0,
            admitted: Arc::default(),
            demand: 0,
            monitor: Monitor::default(),
            #[cfg(feature = "sim")]
            early_reuse: false,
        }
    }

    /// Starts to check invariants.
    pub(crate) fn attach(&mut self, monitor: &Monitor) {
        self.monitor = monitor.clone();
        self.bitmap.attach(monitor);
    }

    pub(crate) fn add_device(&mut self, first_block: u64, blocks: u64, preallocated: u64) {
        self.bitmap.add_device(first_block, blocks, preallocated);
        self.reserve = reserve_for(&self.bitmap);
    }

    /// Fails if the blocks will not become available by waiting.
    pub(crate) fn availability(&self, blocks: u64) -> Result<Availability> {
        let free = self.bitmap.free();
        let after_checkpoint = free + self.pending_frees();
        let suffices = |total: u64| total.saturating_sub(self.reserve) >= blocks;
        if suffices(free) && self.bitmap.free_preallocated() >= blocks {
            Ok(Availability::Now)
        } else if suffices(free + self.awaiting_batch) {
            Ok(Availability::Later { needs_checkpoint: false })
        } else if suffices(after_checkpoint) {
            Ok(Availability::Later { needs_checkpoint: true })
        } else {
            Err(PoolError::no_space(blocks, after_checkpoint.saturating_sub(self.reserve)))
        }
    }

    /// Fails unless `blocks` fit in addition to those that are admitted.
    pub(crate) fn check_unpromised(&self, blocks: u64) -> Result<()> {
        let admitted = self.admitted();
        match self.availability(blocks + admitted) {
            Err(PoolError::NoSpace { free, .. }) => Err(PoolError::no_space(blocks, free.saturating_sub(admitted))),
            other => other.map(drop),
        }
    }

    pub(crate) fn admitted(&self) -> u64 {
        self.admitted.load(Ordering::Relaxed)
    }

    pub(crate) fn admit(&mut self, blocks: u64) -> Promise {
        self.admitted.fetch_add(blocks, Ordering::Relaxed);
        Promise { admitted: Arc::clone(&self.admitted), blocks }
    }

    /// Records that a request is waiting for this many blocks.
    pub(crate) fn raise_demand(&mut self, blocks: u64) {
        self.demand = self.demand.max(blocks);
    }

    pub(crate) fn clear_demand(&mut self) {
        self.demand = 0;
    }

    /// Free blocks to keep preallocated on each device; a request may take all of its blocks from one.
    pub(crate) fn preallocation_target(&self) -> u64 {
        PREALLOCATION_BLOCKS.max(self.demand)
    }

    /// Whether preallocation on a device is far enough ahead to run slowly.
    pub(crate) fn has_headroom(&self, device: usize) -> bool {
        self.bitmap.free_in_chunks_on(device) >= self.demand + PREALLOCATION_BLOCKS / 2
    }

    /// Blocks that are freed but not reusable yet.
    pub(crate) fn pending_frees(&self) -> u64 {
        self.awaiting_batch + (self.awaiting_checkpoint.len() + self.in_checkpoint) as u64
    }

    /// Frees blocks that the caller passes to [`Self::batch_durable`] later.
    pub(crate) fn free_after_batch(&mut self, blocks: &[u64]) {
        self.exclude_from_checkpoints(blocks);
        self.awaiting_batch += blocks.len() as u64;
    }

    /// Frees blocks that applying entries released.
    pub(crate) fn free_after_apply(&mut self, blocks: Vec<u64>) {
        self.free_after_batch(&blocks);
        #[cfg(feature = "sim")]
        if self.early_reuse {
            blocks.iter().for_each(|addr| self.bitmap.release_and_offer(*addr));
            self.awaiting_batch -= blocks.len() as u64;
            return;
        }
        self.freed_by_apply.extend(blocks);
    }

    /// Frees blocks that nothing in the next checkpoint refers to.
    pub(crate) fn free_after_checkpoint(&mut self, blocks: Vec<u64>) {
        self.exclude_from_checkpoints(&blocks);
        self.awaiting_checkpoint.extend(blocks);
    }

    /// Makes checkpoints store these blocks as free, although they cannot be reused yet.
    pub(crate) fn exclude_from_checkpoints(&mut self, blocks: &[u64]) {
        blocks.iter().for_each(|addr| self.bitmap.set_volatile(*addr));
    }

    pub(crate) fn awaits_batch(&self) -> bool {
        self.awaiting_batch > 0
    }

    pub(crate) fn has_applied_frees(&self) -> bool {
        !self.freed_by_apply.is_empty()
    }

    /// The blocks to pass to [`Self::batch_durable`] after the batch that is being built.
    pub(crate) fn take_applied_frees(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.freed_by_apply)
    }

    pub(crate) fn batch_durable(&mut self, freed: &[u64]) {
        freed.iter().for_each(|addr| self.bitmap.release(*addr));
        self.monitor.subtract(&mut self.awaiting_batch, freed.len() as u64, Invariant::AllocatorCounters);
        let (counted, listed) = (self.awaiting_batch, self.freed_by_apply.len() as u64);
        let details = || format!("{counted} blocks await a batch, but applies have freed {listed}");
        self.monitor.check(listed <= counted, Invariant::AllocatorCounters, details);
    }

    pub(crate) fn freeze(&mut self) -> FrozenAllocations {
        if cfg!(debug_assertions) {
            self.bitmap.audit();
        }
        let frees = std::mem::take(&mut self.awaiting_checkpoint);
        self.in_checkpoint = frees.len();
        FrozenAllocations { regions: self.bitmap.take_dirty(), frees }
    }

    pub(crate) fn checkpoint_durable(&mut self, frozen: FrozenAllocations) {
        let (counted, listed) = (self.in_checkpoint, frozen.frees.len());
        let details = || format!("a checkpoint frees {listed} blocks, but {counted} await it");
        self.monitor.check(listed == counted, Invariant::AllocatorCounters, details);
        frozen.frees.into_iter().for_each(|addr| self.bitmap.release(addr));
        self.in_checkpoint = 0;
    }

    /// Plants a bug for the crash tests to find: freed blocks are reused immediately.
    #[cfg(feature = "sim")]
    pub(crate) fn break_reuse_rule(&mut self) {
        self.early_reuse = true;
    }
}

fn reserve_for(bitmap: &Bitmap) -> u64 {
    (bitmap.capacity() / 128).clamp(16, 16384)
}
