//! The steps that the caller of a manual pool runs in place of the pool's threads.

use std::sync::Arc;

use super::Pool;
use crate::background::resilver;
use crate::engine::{Engine, commit};
use crate::error::{PoolError, Result};

impl Pool {
    fn manual_engine(&self, method: &str) -> Result<&Arc<Engine>> {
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
        self.engine().state().checkpoints.is_requested()
    }

    /// Writes one batch of a manual pool, including lazy records. Returns `false` if there was nothing to write.
    pub fn write_batch(&self) -> Result<bool, PoolError> {
        commit::write_batch(self.manual_engine("write_batch")?, true)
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
        crate::engine::checkpoint::run_around(self.engine(), work)
    }

    /// Reuses freed blocks before their cause is durable. A crash test must notice.
    #[cfg(feature = "sim")]
    pub fn break_reuse_rule(&self) {
        self.engine().state().alloc.break_reuse_rule();
    }
}
