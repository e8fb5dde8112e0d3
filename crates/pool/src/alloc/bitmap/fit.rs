//! Chooses the blocks of an allocation.
//!
//! A *chunk* is 64 aligned blocks (256 KiB), one word of the bitmap. A *gap* is a free block in a chunk
//! that is partly used. Large writes take free chunks. Small writes take them only while there are plenty,
//! and otherwise fill gaps, so random writes cannot use up the contiguous space. Both search next-fit.

use std::ops::Range;

use super::{Bitmap, DeviceBlocks, PIECE_WORDS, REGION_BLOCKS, REGION_WORDS};
use crate::alloc::PREALLOCATION_BLOCKS;
use crate::format::{Extent, pool_block};
use crate::invariant::{Invariant, Monitor};

pub(crate) const CHUNK_BLOCKS: u64 = 64;
/// Runs of this length (32 KiB) cost little more to read or write than longer ones.
pub(crate) const LONG_RUN: u64 = 8;
/// Writes from this size on (64 KiB) are large.
const LARGE: u64 = 16;
/// The chunks that a write examines for a gap of its size. The pool's lock is held meanwhile.
const SEARCH_CHUNKS: u64 = 1024;

/// Where an allocation may be placed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fit {
    /// As contiguous as its size warrants, but anywhere if necessary.
    Any,
    Chunks,
    /// Gaps of at least [`LONG_RUN`] blocks.
    LongGaps,
    /// A nearby gap of its size, or else any gaps.
    Gaps,
}

/// One pass over a device.
#[derive(Clone, Copy)]
struct Search {
    takes_chunks: bool,
    /// The shortest gap to take. With `None`, only the rest of the chunk at the cursor is taken.
    min_gap: Option<u64>,
    takes_draining: bool,
    /// How many more chunks may be examined.
    budget: u64,
}

impl Search {
    const ANY: Self = Self { takes_chunks: true, min_gap: Some(1), takes_draining: true, budget: u64::MAX };
    const CHUNKS: Self = Self { takes_chunks: true, min_gap: None, takes_draining: false, budget: u64::MAX };

    fn gaps(min: u64, budget: u64) -> Self {
        Self { takes_chunks: false, min_gap: Some(min), takes_draining: false, budget }
    }

    /// The position in a chunk, at or after `from`, where up to `want` blocks may be taken.
    fn start_in(&self, used: u64, from: u64, is_at_cursor: bool, want: u64) -> Option<u64> {
        if used == 0 {
            return self.takes_chunks.then_some(from);
        }
        if is_at_cursor && used >> from == 0 && self.takes_chunks {
            return Some(from);
        }
        let free = !used & (u64::MAX << from);
        let starts = (1..self.min_gap?.min(want)).fold(free, |starts, shift| starts & (free >> shift));
        (starts != 0).then(|| u64::from(starts.trailing_zeros()))
    }
}

/// An allocation in progress.
struct Request<'a> {
    device: usize,
    left: u64,
    extents: Vec<Extent>,
    monitor: &'a Monitor,
}

/// The free blocks that can be allocated, by kind.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FreeSpace {
    pub(crate) in_chunks: u64,
    pub(crate) in_gaps: u64,
    /// Blocks that sparse files will preallocate if free chunks run short.
    pub(crate) growth: u64,
}

impl DeviceBlocks {
    /// Preallocated blocks in free chunks.
    pub(super) fn free_in_chunks(&self) -> u64 {
        let chunks = self.preallocated.div_ceil(CHUNK_BLOCKS).saturating_sub(self.used_chunks);
        (chunks * CHUNK_BLOCKS).min(self.free_preallocated())
    }

    fn free_in_gaps(&self) -> u64 {
        self.free_preallocated() - self.free_in_chunks()
    }

    /// How much a sparse file may grow for the sake of free chunks: to about twice its contents.
    pub(super) fn growth_for_chunks(&self) -> u64 {
        let limit = self.used_count - self.hole_blocks + 2 * PREALLOCATION_BLOCKS;
        (self.blocks() - self.ready()).min(limit.saturating_sub(self.free_preallocated()))
    }

    /// Whether a small write may take a free chunk. It never makes a sparse file grow sooner.
    fn can_spare_chunk(&self) -> bool {
        let (ready, growth) = (self.free_in_chunks(), self.blocks() - self.ready());
        let wanted = (4 * self.free_in_gaps()).min(self.used_count - self.hole_blocks);
        (growth == 0 || ready > PREALLOCATION_BLOCKS) && ready + growth > wanted
    }

    fn searches(&self, count: u64, fit: Fit) -> [Option<Search>; 3] {
        let (chunks, any) = (Some(Search::CHUNKS), Some(Search::ANY));
        match fit {
            Fit::Chunks => [chunks, None, None],
            Fit::LongGaps => [Some(Search::gaps(LONG_RUN, 16 * SEARCH_CHUNKS)), None, None],
            Fit::Gaps => {
                [Some(Search::gaps(count.min(LONG_RUN), SEARCH_CHUNKS)), Some(Search::gaps(1, u64::MAX)), None]
            }
            Fit::Any if count >= LARGE => [chunks, Some(Search::gaps(LONG_RUN, SEARCH_CHUNKS)), any],
            Fit::Any => {
                let budget = if count == 1 { u64::MAX } else { SEARCH_CHUNKS };
                let nearest = Search { takes_chunks: self.can_spare_chunk(), ..Search::gaps(count, budget) };
                [Some(nearest), chunks.filter(|_| count > 1), any]
            }
        }
    }

    /// Goes round the device once, from the cursor of this kind of search.
    fn search(&mut self, mut search: Search, request: &mut Request<'_>) {
        let has_chunks = search.takes_chunks && self.free_in_chunks() > 0;
        let has_gaps = search.min_gap.is_some() && self.free_in_gaps() > 0;
        if request.left == 0 || !(has_chunks || has_gaps || search.takes_draining) {
            return;
        }
        let cursor = if search.min_gap.is_some() { self.cursor } else { self.chunk_cursor };
        let cursor = if cursor >= self.preallocated { 0 } else { cursor };
        let mut end = self.take(cursor..self.preallocated, &mut search, request);
        if request.left > 0 && search.budget > 0 {
            end = self.take(0..cursor, &mut search, request);
        }
        *(if search.min_gap.is_some() { &mut self.cursor } else { &mut self.chunk_cursor }) = end;
    }

    /// Allocates in `range`, and returns where it stopped.
    fn take(&mut self, range: Range<u64>, search: &mut Search, request: &mut Request<'_>) -> u64 {
        let mut at = range.start;
        while at < range.end && request.left > 0 && search.budget > 0 {
            search.budget -= 1;
            let (number, chunk) = ((at / REGION_BLOCKS) as usize, at / CHUNK_BLOCKS);
            let (region, word) = (&self.regions[number], chunk as usize % REGION_WORDS);
            let has_chunks = search.takes_chunks && (region.used.busy_words() as usize) < REGION_WORDS;
            let has_gaps = region.used.ones() < region.used.busy_words() * CHUNK_BLOCKS as u32;
            if !has_chunks && !(has_gaps && (search.min_gap.is_some() || at == range.start)) {
                at = (number as u64 + 1) * REGION_BLOCKS;
                continue;
            }
            let used = region.used.word(word);
            let first = search.start_in(used, at % CHUNK_BLOCKS, at == range.start, request.left);
            let first = first.filter(|first| chunk * CHUNK_BLOCKS + first < range.end);
            let Some(first) = first.filter(|_| search.takes_draining || !region.is_draining(word)) else {
                at = (chunk + 1) * CHUNK_BLOCKS;
                continue;
            };
            let start = chunk * CHUNK_BLOCKS + first;
            let run = u64::from((used >> first).trailing_zeros()).min(CHUNK_BLOCKS - first);
            at = start + run.min(range.end - start).min(request.left);
            self.take_run(start..at, request);
        }
        at
    }

    /// Allocates free blocks of one chunk.
    fn take_run(&mut self, run: Range<u64>, request: &mut Request<'_>) {
        let (len, number) = (run.end - run.start, (run.start / REGION_BLOCKS) as usize);
        let word = (run.start / CHUNK_BLOCKS) as usize % REGION_WORDS;
        let mask = (u64::MAX >> (CHUNK_BLOCKS - len)) << (run.start % CHUNK_BLOCKS);
        let changed = [self.set_used(number, word, mask, true), self.regions[number].volatile.change(word, mask, true)];
        let details = || format!("blocks {run:?} of device {}: {changed:?} bits were clear", request.device);
        request.monitor.check(changed == [len as u32; 2], Invariant::NoDoubleAllocation, details);
        self.regions[number].idle &= !(1 << (word / PIECE_WORDS));
        let addr = pool_block(request.device, self.base + run.start);
        match request.extents.last_mut() {
            Some(last) if last.addr + u64::from(last.len) == addr => last.len += len as u32,
            _ => request.extents.push(Extent { addr, len: len as u32 }),
        }
        request.left -= len;
    }
}

impl Bitmap {
    /// Allocates `count` blocks, preferably on device `prefer`. Returns `None` and takes nothing if too
    /// few are free.
    pub(crate) fn allocate(&mut self, count: u64, prefer: usize) -> Option<Vec<Extent>> {
        self.allocate_in(Fit::Any, count, prefer)
    }

    /// Like [`Self::allocate`], in one kind of free space.
    pub(crate) fn allocate_in(&mut self, fit: Fit, count: u64, prefer: usize) -> Option<Vec<Extent>> {
        if self.free_preallocated() < count {
            return None;
        }
        let mut request = Request { device: 0, left: count, extents: Vec::with_capacity(1), monitor: &self.monitor };
        for step in 0..self.devices.len() {
            request.device = (prefer + step) % self.devices.len();
            let device = &mut self.devices[request.device];
            #[cfg(feature = "sim")]
            if fit == Fit::Any && std::mem::take(&mut device.has_offer) {
                device.search(Search::ANY, &mut request);
            }
            device.searches(count, fit).into_iter().flatten().for_each(|search| device.search(search, &mut request));
            if request.left == 0 {
                return Some(request.extents);
            }
        }
        let Request { left, extents, .. } = request;
        let details = || format!("{left} of {count} blocks were counted as free, but not found");
        self.monitor.check(fit != Fit::Any, Invariant::AllocatorCounters, details);
        extents.iter().flat_map(|e| e.addr..e.addr + u64::from(e.len)).for_each(|addr| self.release(addr));
        None
    }

    pub(crate) fn free_space(&self) -> FreeSpace {
        self.devices.iter().fold(FreeSpace::default(), |sum, device| FreeSpace {
            in_chunks: sum.in_chunks + device.free_in_chunks(),
            in_gaps: sum.in_gaps + device.free_in_gaps(),
            growth: sum.growth + device.growth_for_chunks(),
        })
    }
}

#[cfg(test)]
mod tests {
    use ballast_test_support::Rng;

    use super::*;

    fn addresses(extents: &[Extent]) -> Vec<u64> {
        extents.iter().flat_map(|e| e.addr..e.addr + u64::from(e.len)).collect()
    }

    /// Fills a volume sequentially and overwrites it twice at random. A sparse file grows on demand.
    fn aged(bitmap: &mut Bitmap, blocks: usize, write: usize) -> Vec<u64> {
        let allocate = |bitmap: &mut Bitmap, count: usize| {
            while let Some(device) = bitmap.wants_preallocation(PREALLOCATION_BLOCKS) {
                bitmap.set_preallocated(device, bitmap.preallocated_end(device) + PREALLOCATION_BLOCKS);
            }
            addresses(&bitmap.allocate(count as u64, 0).unwrap())
        };
        let mut map: Vec<u64> = (0..blocks / 256).flat_map(|_| allocate(bitmap, 256)).collect();
        let mut random = Rng::new(1);
        for _ in 0..2 * blocks / write {
            let at = random.below((blocks / write) as u64) as usize * write;
            for (old, new) in map[at..].iter_mut().zip(allocate(bitmap, write)) {
                bitmap.release(std::mem::replace(old, new));
            }
        }
        bitmap.audit();
        map
    }

    #[test]
    fn large_writes_stay_contiguous_after_small_random_writes() {
        for write in [1, 2, 4] {
            let mut bitmap = Bitmap::default();
            bitmap.add_device(8, 91_000, 91_000);
            let mut map = aged(&mut bitmap, 65_536, write);
            for blocks in map[..16_384].chunks_mut(32) {
                let extents = bitmap.allocate(32, 0).unwrap();
                assert!(extents.len() <= 2, "after writes of {write} blocks: {extents:?}");
                blocks
                    .iter_mut()
                    .zip(addresses(&extents))
                    .for_each(|(old, new)| bitmap.release(std::mem::replace(old, new)));
            }
        }
    }

    #[test]
    fn a_database_page_finds_a_gap_of_its_size() {
        let mut bitmap = Bitmap::default();
        bitmap.add_device(8, 91_000, 91_000);
        let map = aged(&mut bitmap, 65_536, 4);
        assert!(map.chunks(4).all(|page| page[3] == page[0] + 3));
    }

    #[test]
    fn a_sparse_file_grows_for_large_writes_but_not_for_small_ones() {
        let mut bitmap = Bitmap::default();
        bitmap.add_device(8, 1 << 20, 0);
        aged(&mut bitmap, 131_072, 1);
        assert!(bitmap.preallocated_end(0) <= 131_072 / 4 * 5 + PREALLOCATION_BLOCKS);
        // One block of each write stays, so no chunk ever becomes free.
        let mut grown = 0;
        while bitmap.free_space().growth > 0 {
            if bitmap.wants_preallocation(PREALLOCATION_BLOCKS).is_some() {
                bitmap.set_preallocated(0, bitmap.preallocated_end(0) + PREALLOCATION_BLOCKS);
                grown += 1;
            }
            let extents = bitmap.allocate(64, 0).unwrap();
            assert!(extents.len() <= 2, "{extents:?}");
            addresses(&extents)[1..].iter().for_each(|addr| bitmap.release(*addr));
        }
        assert!(grown > 0 && bitmap.preallocated_end(0) <= 2 * bitmap.used() + 3 * PREALLOCATION_BLOCKS);
        assert_eq!(bitmap.wants_preallocation(PREALLOCATION_BLOCKS), None);
    }

    #[test]
    fn every_free_block_can_be_allocated_whatever_came_before() {
        for seed in 0..40 {
            let (mut random, mut bitmap, mut used) = (Rng::new(seed), Bitmap::default(), Vec::new());
            let size = 300 + random.below(2 * REGION_BLOCKS);
            (0..2).for_each(|_| bitmap.add_device(8, size, size - random.below(100)));
            for _ in 0..2000 {
                let most = 2 << random.below(8);
                let (count, free) = (1 + random.below(most), bitmap.free_preallocated());
                let fit = [Fit::Any, Fit::Any, Fit::Chunks, Fit::LongGaps, Fit::Gaps][random.below(5) as usize];
                let taken = bitmap.allocate_in(fit, count, random.below(2) as usize).map(|taken| addresses(&taken));
                assert!(fit != Fit::Any || taken.is_some() == (count <= free), "seed {seed}");
                assert!(taken.as_ref().is_none_or(|taken| taken.len() as u64 == count));
                used.extend(taken.into_iter().flatten());
                for _ in 0..random.below(30).min(used.len() as u64) {
                    let addr = used.swap_remove(random.below(used.len() as u64) as usize);
                    bitmap.release(addr);
                    bitmap.set_draining(addr, random.percent(10));
                }
            }
            used.extend(addresses(&bitmap.allocate(bitmap.free_preallocated(), 0).unwrap()));
            used.sort_unstable();
            used.dedup();
            assert_eq!((used.len() as u64, bitmap.free_preallocated()), (bitmap.used(), 0), "seed {seed}");
        }
    }
}
