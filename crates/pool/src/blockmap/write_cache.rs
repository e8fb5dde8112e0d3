//! A cache of recently written blocks, and of small direct reads.
//!
//! Both bypass the page cache, so without this every read of them would go to the device. Only
//! the replica that serves reads fills it, so three copies do not take three times the memory.
//!
//! A block is cached with its map entry, and a read uses it only if the map has the same address.
//! An address can return with other contents and the same CRC, and births are rounded, so every
//! write also evicts the blocks that it replaces. A caller of [`WriteCache::put`] must check
//! afterwards that the address was not freed meanwhile, and evict the block if it was.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ballast_api::BLOCK_SIZE;
use bytes::Bytes;
use quick_cache::sync::Cache;

use super::spares::Spares;
use crate::format::leaf::MapEntry;
use crate::planted::PoolBug;

/// Bytes per block besides its contents: the cache's entry and the allocator's header, rounded up.
const OVERHEAD: usize = 160;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Key {
    slot: u32,
    lba: u64,
}

#[derive(Clone, Debug)]
struct Block {
    entry: MapEntry,
    data: Arc<[u8]>,
}

/// Recently written blocks of all replicas of a pool.
#[derive(Debug)]
pub(crate) struct WriteCache {
    /// `None` if the cache is disabled.
    blocks: Option<Cache<Key, Block>>,
    /// Lets a pool that never served a read skip evictions.
    was_used: AtomicBool,
    /// Kept here because they need the same evictions, even if the cache is disabled.
    pub(crate) spares: Spares,
}

impl WriteCache {
    /// A cache that uses at most `bytes` of memory.
    pub(crate) fn new(bytes: u64) -> Self {
        let blocks = usize::try_from(bytes).unwrap_or(usize::MAX) / (BLOCK_SIZE + OVERHEAD);
        Self {
            blocks: (blocks > 0).then(|| Cache::new(blocks)),
            was_used: AtomicBool::new(false),
            spares: Spares::default(),
        }
    }

    pub(crate) fn evict(&self, slot: u32, lbas: impl Iterator<Item = u64>) {
        let has_blocks = self.was_used.load(Ordering::SeqCst) && !PoolBug::CacheByCrc.is_planted();
        let has_spares = self.spares.was_used();
        if !has_blocks && !has_spares {
            return;
        }
        for lba in lbas {
            if has_blocks && let Some(blocks) = &self.blocks {
                blocks.remove(&Key { slot, lba });
            }
            if has_spares {
                self.spares.evict(slot, lba);
            }
        }
    }

    /// Evicts blocks that a read may have cached too late. The spare copies stay, for its retry.
    pub(crate) fn evict_read(&self, slot: u32, lbas: impl Iterator<Item = u64>) {
        if let Some(blocks) = &self.blocks
            && !PoolBug::CacheByCrc.is_planted()
        {
            lbas.for_each(|lba| drop(blocks.remove(&Key { slot, lba })));
        }
    }

    /// Caches the blocks of a write. The map must have these entries or newer ones.
    pub(crate) fn put(&self, slot: u32, lba: u64, entries: impl Iterator<Item = MapEntry>, payload: &Bytes) {
        let Some(blocks) = &self.blocks else { return };
        if !self.was_used.load(Ordering::SeqCst) {
            self.was_used.store(true, Ordering::SeqCst);
        }
        for ((lba, entry), block) in (lba..).zip(entries).zip(payload.as_chunks::<BLOCK_SIZE>().0) {
            // Copied, because a slice would keep the whole network buffer alive.
            blocks.insert(Key { slot, lba }, Block { entry, data: block.as_slice().into() });
        }
    }

    /// Copies each cached block into `buf` and zeroes its address in `wanted`, so that only the rest is
    /// read.
    pub(crate) fn fill(&self, slot: u32, lba: u64, entries: &[MapEntry], wanted: &mut [u64], buf: &mut [u8]) {
        let Some(blocks) = &self.blocks else { return };
        for (at, (entry, piece)) in entries.iter().zip(buf.as_chunks_mut::<BLOCK_SIZE>().0).enumerate() {
            if wanted[at] == 0 {
                continue;
            }
            let found = blocks.get(&Key { slot, lba: lba + at as u64 });
            // Rounding only lowers a birth, so a higher one is a later write.
            let is_current = |block: &Block| entry.birth() <= block.entry.birth() || PoolBug::CacheByCrc.is_planted();
            if let Some(block) = found.filter(|block| block.entry == *entry && is_current(block)) {
                piece.copy_from_slice(&block.data);
                wanted[at] = 0;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Entries with these addresses and checksum 7.
    fn entries(addrs: impl Iterator<Item = u64>) -> impl Iterator<Item = MapEntry> {
        addrs.map(|addr| MapEntry::new(addr, 1, 7))
    }

    fn read(cache: &WriteCache, slot: u32, lba: u64, addrs: &[u64]) -> Vec<Option<u8>> {
        read_entries(cache, slot, lba, &entries(addrs.iter().copied()).collect::<Vec<_>>())
    }

    fn read_entries(cache: &WriteCache, slot: u32, lba: u64, entries: &[MapEntry]) -> Vec<Option<u8>> {
        let mut wanted: Vec<u64> = entries.iter().map(MapEntry::addr).collect();
        let mut buf = vec![0xee; entries.len() * BLOCK_SIZE];
        cache.fill(slot, lba, entries, &mut wanted, &mut buf);
        let blocks = buf.as_chunks::<BLOCK_SIZE>().0.iter().zip(wanted);
        blocks
            .map(|(block, wanted)| {
                assert!(block.iter().all(|byte| *byte == block[0]));
                assert_eq!(wanted == 0, block[0] != 0xee);
                (wanted == 0).then_some(block[0])
            })
            .collect()
    }

    #[test]
    fn a_block_is_served_only_for_its_current_map_entry() {
        let cache = WriteCache::new(1 << 20);
        cache.put(1, 10, entries(50..), &Bytes::from([[1; BLOCK_SIZE], [2; BLOCK_SIZE]].concat()));
        assert_eq!(read(&cache, 1, 9, &[49, 50, 51, 52]), [None, Some(1), Some(2), None]);
        assert_eq!(read(&cache, 1, 10, &[60, 51]), [None, Some(2)], "overwritten since");
        assert_eq!(read(&cache, 2, 10, &[50, 51]), [None, None], "another replica");
        let again = [MapEntry::new(50, 9, 8), MapEntry::new(51, 9, 7)];
        assert_eq!(read_entries(&cache, 1, 10, &again), [None, None], "overwritten, and in the same place again");
        cache.put(1, 10, entries(60..), &Bytes::from(vec![3; BLOCK_SIZE]));
        assert_eq!(read(&cache, 1, 10, &[60, 51]), [Some(3), Some(2)]);
        assert_eq!(read(&cache, 1, 10, &[50, 51]), [None, Some(2)], "a late reader of the old map finds nothing");
        cache.evict(1, 11..12);
        assert_eq!(read(&cache, 1, 10, &[60, 51]), [Some(3), None]);
    }

    #[test]
    fn the_cache_respects_its_memory_limit_and_can_be_disabled() {
        let cache = WriteCache::new(100 * (BLOCK_SIZE + OVERHEAD) as u64);
        (0..10_000).for_each(|lba| cache.put(1, lba, entries(1..), &Bytes::from(vec![1; BLOCK_SIZE])));
        let held = (0..10_000).filter(|lba| read(&cache, 1, *lba, &[1])[0].is_some()).count();
        assert!((50..=100).contains(&held), "{held}");
        let off = WriteCache::new(0);
        off.put(1, 1, entries(1..), &Bytes::from(vec![1; BLOCK_SIZE]));
        assert_eq!(read(&off, 1, 1, &[1]), [None]);
    }
}
