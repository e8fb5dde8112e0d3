//! Fabricates, in minutes, a pool that has had years of random writes, for measuring how it scales.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ballast_api::VolumeId;

use crate::alloc::REGION_BLOCKS;
use crate::engine::checkpoint;
use crate::error::{PoolError, Result};
use crate::format::leaf::{Births, LEAF_BLOCKS, Leaf, MapEntry};
use crate::format::root::leaf_key;
use crate::format::{BLOCK, pool_block, zero_crc};
use crate::meta::Change;

/// Leaves in one commit.
const COMMIT_LEAVES: u64 = 4096;
/// Odd primes, so that one of them has no factor in common with any number of blocks.
const STEPS: [u64; 3] = [2_654_435_761, 2_246_822_519, 3_266_489_917];

impl super::Pool {
    /// Maps the first `blocks` blocks of an unwritten volume as if each had been written separately, in
    /// random order, with zeroes. They are scattered over the first device. Nothing else may use the
    /// pool meanwhile. An existing log is kept.
    pub fn map_at_random(&self, volume: VolumeId, blocks: u64) -> Result<(), PoolError> {
        let engine = self.engine();
        let base = engine.devices.layout(0).extents_offset / BLOCK;
        let space = engine.devices.layout(0).extent_blocks();
        let step = STEPS.into_iter().find(|step| !space.is_multiple_of(*step));
        let step = step.filter(|_| blocks <= space).ok_or_else(|| PoolError::invalid("more blocks than there are"))?;
        let place = |lba: u64| ((u128::from(lba) * u128::from(step)) % u128::from(space)) as u64;
        let (slot, log) = {
            let state = engine.state();
            let slot = state.replicas().slot_of(volume)?;
            (slot, state.replicas().live(slot)?.applied())
        };
        let births = log.map_or(blocks, |mark| mark.index);
        let leaves = blocks.div_ceil(LEAF_BLOCKS);
        for first in (0..leaves).step_by(COMMIT_LEAVES as usize) {
            let changes = (first..leaves.min(first + COMMIT_LEAVES)).map(|number| {
                let mut leaf = Leaf::default();
                for (at, entry) in leaf.entries.iter_mut().enumerate() {
                    let lba = number * LEAF_BLOCKS + at as u64;
                    if lba < blocks {
                        // The order of births does not matter.
                        let birth = 1 + lba.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(20) % births;
                        *entry = MapEntry::new(pool_block(0, base + place(lba)), birth, zero_crc());
                    }
                }
                // The leaf was last stored when its youngest block was written.
                let youngest = leaf.entries.iter().map(MapEntry::birth).max().unwrap_or(0);
                let births = Births::new(youngest - 1, Vec::new());
                Change::PutLeaf(leaf_key(slot, number, 0), Arc::new(leaf), Arc::new(births))
            });
            engine.meta.commit(changes.collect())?;
        }
        let mut used = vec![0_u64; (space.div_ceil(REGION_BLOCKS) * REGION_BLOCKS / 64) as usize];
        for block in (0..blocks).map(place) {
            used[(block / 64) as usize] |= 1 << (block % 64);
        }
        engine.state().fabricate_map(slot, blocks, &used)?;
        engine.repaired_blocks.store(0, Ordering::Relaxed);
        checkpoint::run(engine)
    }
}
