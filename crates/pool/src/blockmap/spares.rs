//! Good copies of blocks that the device cannot read back even after a repair.
//!
//! They let reads succeed, but do not count as stored. A copy is added while its address is pinned, and
//! every write evicts the copies of the blocks that it replaces, so a reused address finds none.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use ballast_api::BLOCK_SIZE;

use crate::format::leaf::MapEntry;

/// 16 MiB, which is enough for the largest read.
const MAX_BLOCKS: usize = 4096;

/// The slot, the address in the volume, and the address in the pool.
type Key = (u32, u64, u64);

#[derive(Debug, Default)]
struct Blocks {
    copies: BTreeMap<Key, Box<[u8]>>,
    /// Oldest first. It may still list evicted copies.
    order: VecDeque<Key>,
}

#[derive(Debug, Default)]
pub(crate) struct Spares {
    blocks: Mutex<Blocks>,
    /// Keeps the lock off the write path of a healthy pool.
    was_used: AtomicBool,
}

impl Spares {
    fn blocks(&self) -> MutexGuard<'_, Blocks> {
        self.blocks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn was_used(&self) -> bool {
        self.was_used.load(Ordering::SeqCst)
    }

    pub(crate) fn put(&self, slot: u32, lba: u64, addr: u64, data: &[u8]) {
        self.was_used.store(true, Ordering::SeqCst);
        let mut blocks = self.blocks();
        if blocks.order.len() == MAX_BLOCKS
            && let Some(oldest) = blocks.order.pop_front()
        {
            blocks.copies.remove(&oldest);
        }
        if blocks.copies.insert((slot, lba, addr), data.into()).is_none() {
            blocks.order.push_back((slot, lba, addr));
        }
    }

    pub(super) fn evict(&self, slot: u32, lba: u64) {
        self.blocks().copies.extract_if((slot, lba, 0)..=(slot, lba, u64::MAX), |_, _| true).for_each(drop);
    }

    /// Replaces each block of `buf` that has a copy here. `entries` has their addresses in the volume.
    pub(crate) fn fill(&self, slot: u32, entries: impl Iterator<Item = (u64, MapEntry)>, buf: &mut [u8]) {
        let blocks = self.blocks();
        for ((lba, entry), block) in entries.zip(buf.as_chunks_mut::<BLOCK_SIZE>().0) {
            if let Some(copy) = blocks.copies.get(&(slot, lba, entry.addr()))
                && entry.matches(copy)
            {
                block.copy_from_slice(copy);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DATA: [u8; BLOCK_SIZE] = [7; BLOCK_SIZE];

    fn has(spares: &Spares, lba: u64, addr: u64) -> bool {
        let mut buf = [0; BLOCK_SIZE];
        spares.fill(1, [(lba, MapEntry::new(addr, 1, crc32fast::hash(&DATA)))].into_iter(), &mut buf);
        buf == DATA
    }

    #[test]
    fn a_copy_is_served_until_it_is_overwritten_or_the_oldest() {
        let spares = Spares::default();
        (0..=MAX_BLOCKS as u64).for_each(|lba| spares.put(1, lba, 50 + lba, &DATA));
        spares.evict(1, 2);
        assert_eq!([0, 1, 2, 3].map(|lba| has(&spares, lba, 50 + lba)), [false, true, false, true]);
        assert!(!has(&spares, 1, 99), "another version of the block");
    }
}
