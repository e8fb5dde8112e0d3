//! The steps that the caller of a manual pool runs in place of the pool's threads.

use std::sync::Arc;

use super::Pool;
use crate::background::resilver;
use crate::background::sentinel::Sentinel;
use crate::engine::{Engine, checkpoint, commit};
use crate::error::{PoolError, Result};

impl Pool {
    pub(super) fn manual_engine(&self, method: &str) -> Result<&Arc<Engine>> {
        if self.is_manual() {
            Ok(self.engine())
        } else {
            Err(PoolError::invalid(format!("{method} is for manual pools")))
        }
    }

    /// Whether it was opened with [`OpenOptions::manual`](crate::OpenOptions::manual).
    pub fn is_manual(&self) -> bool {
        self.engine().is_manual()
    }

    /// Whether a checkpoint is due. The caller of a manual pool must make it.
    pub fn wants_checkpoint(&self) -> bool {
        self.engine().state().checkpoints().is_requested()
    }

    /// Writes one batch of a manual pool, including lazy records. Returns `false` if there was nothing to write.
    pub fn write_batch(&self) -> Result<bool, PoolError> {
        commit::write_batch(self.manual_engine("write_batch")?, true)
    }

    /// Writes the batch with which an idle pool seals its journal. Returns `false` if none was needed.
    pub fn seal_journal(&self) -> Result<bool, PoolError> {
        commit::write_idle(self.manual_engine("seal_journal")?)
    }

    /// Stores the stamps that a manual pool has seen of other pools, if they have changed.
    pub fn store_stamps(&self) -> Result<(), PoolError> {
        checkpoint::store_stamps(self.manual_engine("store_stamps")?)
    }

    /// Checks once that no device of a manual pool was wiped, deleted or reverted.
    pub fn verify_devices(&self) -> Result<(), PoolError> {
        Sentinel::default().step(self.manual_engine("verify_devices")?)
    }

    /// Makes a manual pool report this latency. With `is_stalled`, callers wait for [`Pool::write_batch`].
    #[cfg(feature = "sim")]
    pub fn simulate_disk(&self, latency: crate::DiskLatency, is_stalled: bool) {
        self.engine().latency.simulate(latency);
        self.engine().is_stalled.store(is_stalled, std::sync::atomic::Ordering::Relaxed);
    }

    /// Continues an earlier opening, as a machine does that is restored with its memory.
    #[cfg(feature = "sim")]
    pub fn resume_opening(&self, opening: u64) {
        self.engine().state().resume_opening(opening);
    }

    /// Makes the pool refuse new writes, as if it were over its threshold, or ends that.
    #[cfg(feature = "sim")]
    pub fn simulate_full(&self, is_full: bool) {
        let percent = if is_full { 0 } else { crate::OpenOptions::default().read_only_percent };
        self.engine().state().simulate_threshold(percent);
    }

    /// Makes the next allocation take the lowest free blocks, as it does after a wrap-around.
    #[cfg(feature = "sim")]
    pub fn rewind_allocator(&self) {
        let first = self.engine().devices.layout(0).extent_range().start;
        self.engine().state().offer_block(first);
    }

    /// The device and byte offset of each block that a replica's log holds, with the entry's index.
    #[cfg(feature = "sim")]
    pub fn logged_blocks(&self, volume: ballast_api::VolumeId) -> Vec<(u64, usize, u64)> {
        let state = self.engine().state();
        let entries =
            state.replicas().of(volume).into_iter().flat_map(|rs| rs.log().entries()).map(|entry| entry.stored());
        let blocks = entries.flat_map(|entry| entry.op.blocks(entry.mark.index)).map(|(_, block)| {
            let (device, at) = crate::format::split_block(block.addr());
            (block.birth(), device, at * crate::format::BLOCK)
        });
        blocks.collect()
    }

    /// Discards the space of a manual pool that has been free since the previous call. Returns the bytes.
    pub fn discard(&self) -> Result<u64, PoolError> {
        self.inner.background.discarder.discard_idle(self.manual_engine("discard")?)
    }

    /// Copies one piece to a mirror leg of a manual pool. Returns `false` if all legs are current.
    pub fn resilver_step(&self) -> Result<bool, PoolError> {
        resilver::step(self.manual_engine("resilver_step")?).map(|copied| copied.is_some())
    }

    /// Scrubs one leaf of a manual pool, or rechecks the last one's damage. Returns `false` if no scrub runs.
    pub fn scrub_step(&self) -> Result<bool, PoolError> {
        self.inner.background.scrub.on(self.manual_engine("scrub_step")?).step()
    }

    /// Checkpoints a manual pool, and runs `work` between taking the changes and storing them. The work
    /// must not need a checkpoint, roll back or clone.
    #[cfg(feature = "sim")]
    pub fn checkpoint_while(&self, work: impl FnOnce()) -> Result<(), PoolError> {
        checkpoint::run_around(self.engine(), work)
    }

    /// Reuses freed blocks before their cause is durable. A crash test must notice.
    #[cfg(feature = "sim")]
    pub fn break_reuse_rule(&self) {
        self.engine().state().break_reuse_rule();
    }
}
