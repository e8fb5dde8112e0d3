//! Admission control, which combines the allocator, the metadata budget and the usage threshold.

use super::{Replicas, State};
use crate::alloc::{Allocator, Availability, Promise};
use crate::error::{PoolError, Result};
use crate::types::SpaceLimit;

/// 1 MiB, the most that an initiator usually writes at once.
const LARGE_WRITE_BLOCKS: u64 = 256;

/// Used blocks that are not freed automatically.
///
/// Blocks kept for followers are freed by new writes, so they must not block those. A replica under
/// full rebuild exists twice for a while, which is no reason to refuse writes to other volumes.
fn lasting_blocks(replicas: &Replicas, alloc: &Allocator) -> u64 {
    let transient: u64 = replicas.values().map(|rs| rs.kept_for_followers() + rs.transient_blocks()).sum();
    alloc.bitmap.used().saturating_sub(transient + alloc.pending_frees())
}

impl State {
    /// When an append of `blocks` can proceed.
    pub(crate) fn availability(&self, blocks: u64) -> Result<Availability> {
        if self.budget.needs_checkpoint() {
            return Ok(Availability::Later { needs_checkpoint: true });
        }
        if blocks == 0 { Ok(Availability::Now) } else { self.alloc.availability(blocks) }
    }

    /// Like [`Self::availability`] for blocks that were not admitted, and so must fit beside those that were.
    pub(crate) fn unpromised_availability(&self, blocks: u64) -> Result<Availability> {
        if blocks == 0 {
            return Ok(Availability::Now);
        }
        self.budget.check_write(blocks, self.alloc.bitmap.free())?;
        // Checked even if a checkpoint is due: the log can wait for that, but not for missing blocks.
        self.alloc.check_unpromised(blocks)?;
        self.availability(blocks)
    }

    /// Promises `blocks` to a write.
    pub(crate) fn admit(&mut self, blocks: u64) -> Result<Promise> {
        self.check()?;
        self.unpromised_availability(blocks)?;
        Ok(self.alloc.admit(blocks))
    }

    /// Checks and charges the metadata of a new replica.
    pub(super) fn admit_replica(&mut self, user_bytes: usize) -> Result<()> {
        self.budget.check_new_replica(self.replicas.len(), self.alloc.bitmap.free())?;
        self.budget.charge_record(user_bytes);
        Ok(())
    }

    /// Checks and charges the metadata of a volume's description.
    pub(crate) fn admit_description(&mut self, bytes: usize) -> Result<()> {
        self.budget.check_value(bytes, self.alloc.bitmap.free())?;
        self.budget.charge_record(bytes);
        Ok(())
    }

    /// Whether a large write finds no blocks. That precedes the threshold if the threshold is high, or if a sparse
    /// file's file system leaves the pool little more than its reserve.
    pub(crate) fn is_out_of_blocks(&self) -> bool {
        self.alloc.availability(LARGE_WRITE_BLOCKS).is_err()
    }

    pub(crate) fn is_near_threshold(&mut self) -> bool {
        self.threshold.is_near(&self.alloc.bitmap, || lasting_blocks(&self.replicas, &self.alloc))
    }

    pub(crate) fn is_short_of_space(&self) -> bool {
        let is_collecting = || self.replicas.values().any(|rs| rs.map().gc_progress(rs.purged_index()).is_some());
        self.budget.must_yield(is_collecting)
            || self.threshold.is_short(&self.alloc.bitmap, || lasting_blocks(&self.replicas, &self.alloc))
    }

    fn blocks_until(&self, percent: u8) -> u64 {
        let (bitmap, lasting) = (&self.alloc.bitmap, lasting_blocks(&self.replicas, &self.alloc));
        // A sparse file's file system may have less.
        let free = bitmap.free() + (bitmap.used() - lasting);
        (bitmap.capacity() * u64::from(percent) / 100).saturating_sub(lasting).min(free)
    }

    pub(crate) fn spare_blocks(&self) -> u64 {
        self.blocks_until(self.threshold.short_percent())
    }

    pub(crate) fn writable_blocks(&mut self) -> u64 {
        if self.exceeded_limit().is_some() { 0 } else { self.blocks_until(self.threshold.percent()) }
    }

    pub(super) fn is_over_threshold(&mut self) -> bool {
        self.threshold.is_exceeded(&self.alloc.bitmap, || lasting_blocks(&self.replicas, &self.alloc))
    }

    /// The limit that makes the pool refuse new writes, if any. Logs each change.
    pub(crate) fn exceeded_limit(&mut self) -> Option<SpaceLimit> {
        let is_short = self.budget.is_short() && self.replicas.values().all(|rs| rs.transient_blocks() == 0);
        self.budget.report_short(&self.options.name, is_short);
        let threshold = self.is_over_threshold().then_some(SpaceLimit::Threshold(self.threshold.percent()));
        is_short.then_some(SpaceLimit::Metadata).or(threshold)
    }

    pub(crate) fn check_new_write(&mut self, blocks: u64) -> Result<()> {
        match self.exceeded_limit().filter(|_| blocks > 0) {
            Some(limit) => Err(PoolError::NoSpace { needed: blocks, free: self.alloc.bitmap.free(), limit }),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::sim::SimDisks;
    use crate::{OpenOptions, Pool, PoolConfig, PoolError};

    #[test]
    fn admission_checks_free_blocks_even_when_a_checkpoint_is_due() {
        let disks = SimDisks::new(&[64 << 20]);
        Pool::create_on(&disks.devices(), &PoolConfig { name: String::from("test"), ..PoolConfig::default() }).unwrap();
        let options = OpenOptions { manual: true, ..OpenOptions::default() };
        let pool = Pool::open_on(disks.devices(), options).unwrap();
        pool.engine().state().budget.charge_record(1 << 40);
        assert!(pool.engine().state().budget.needs_checkpoint());
        assert!(matches!(pool.admit(1 << 30), Err(PoolError::NoSpace { .. })));
    }
}
