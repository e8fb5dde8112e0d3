//! Chunks that compaction is emptying. Allocations avoid them unless nothing else is free.

use super::{Bitmap, CHUNK_BLOCKS, REGION_BLOCKS, REGION_WORDS, Region};
use crate::format::pool_block;

/// A chunk that is in use.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UsedChunk {
    /// The address of its first block.
    pub(crate) addr: u64,
    pub(crate) used: u32,
}

impl Region {
    pub(super) fn is_draining(&self, word: usize) -> bool {
        self.draining[word / 64] & (1 << (word % 64)) != 0
    }
}

impl Bitmap {
    /// The full or the partly used chunks of a region, except those with a block that is being written or freed.
    pub(crate) fn used_chunks(&self, device: usize, number: u32, are_full: bool) -> Vec<UsedChunk> {
        let blocks = &self.devices[device];
        let (region, first) = (&blocks.regions[number as usize], blocks.base + u64::from(number) * REGION_BLOCKS);
        let is_listed =
            |word: &usize| region.used.word(*word) != 0 && (region.used.word(*word) == u64::MAX) == are_full;
        let settled = (0..REGION_WORDS).filter(is_listed).filter(|word| region.volatile.word(*word) == 0);
        let chunk = |word: usize| UsedChunk {
            addr: pool_block(device, first + word as u64 * CHUNK_BLOCKS),
            used: region.used.word(word).count_ones(),
        };
        settled.map(chunk).collect()
    }

    /// Marks or unmarks the chunk of a block. Returns whether the chunk is free.
    pub(crate) fn set_draining(&mut self, addr: u64, is_draining: bool) -> bool {
        let Some((blocks, number, word, _)) = self.locate(addr) else { return false };
        let (region, bit) = (&mut blocks.regions[number], 1 << (word % 64));
        let marks = &mut region.draining[word / 64];
        *marks = if is_draining { *marks | bit } else { *marks & !bit };
        region.used.word(word) == 0
    }
}
