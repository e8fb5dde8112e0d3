//! Transitions that only simulations, tests and benchmarks make.

use super::State;
use crate::alloc::{REGION_BLOCKS, Threshold};
use crate::error::Result;
use crate::types::LogMark;

impl State {
    pub(crate) fn simulate_threshold(&mut self, percent: u8) {
        self.threshold = Threshold::new(String::new(), percent);
    }

    /// Makes a block the next one to be allocated, if it is free.
    pub(crate) fn offer_block(&mut self, addr: u64) {
        self.alloc.bitmap.offer(addr);
    }

    pub(crate) fn break_reuse_rule(&mut self) {
        self.alloc.break_reuse_rule();
    }

    /// Accounts for `blocks` map entries that were written directly to the store. `used` replaces the bitmap
    /// of device 0. A replica that has applied nothing gets the marks of a purged log.
    pub(crate) fn fabricate_map(&mut self, slot: u32, blocks: u64, used: &[u64]) -> Result<()> {
        // The new bitmap ignores the blocks that the log owns.
        self.health.stop_monitor();
        let bitmap = &mut self.alloc.bitmap;
        for (region, words) in used.as_chunks::<{ (REGION_BLOCKS / 64) as usize }>().0.iter().enumerate() {
            bitmap.load_region(0, region as u32, words);
        }
        bitmap.store_all();
        // A sparse file counts as preallocated wherever it is used, as it will when it is opened again.
        bitmap.preallocate_with_holes(0, bitmap.used_end(0));
        let rs = self.replicas.live_mut(slot)?;
        rs.map_mut().set_mapped(blocks);
        if rs.applied().is_none() {
            rs.fabricate_log(LogMark { index: blocks, tag: [1; 16] });
        }
        rs.mark_dirty();
        self.checkpoints.note_change();
        Ok(())
    }
}
