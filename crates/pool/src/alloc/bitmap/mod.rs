//! The allocation bitmap of the data areas.
//!
//! Each block has two bits in memory:
//! * `used`: the block has an owner, or the cause of its release is not durable yet;
//! * `volatile`: a checkpoint taken now stores it as free, because nothing in that checkpoint refers
//!   to it. It is either new, with a log record that is not durable, or freed.
//!
//! So a checkpoint stores `used & !volatile`, which is exactly what its maps and logs refer to.
//! [`fit`] chooses the blocks of an allocation, within the preallocated part of a device.
//!
//! A *hole* is a 1 MiB piece that was discarded. Its blocks are `used` and `volatile`, so they are never
//! allocated and checkpoints store them as free. The statistics count them as free.

mod bits;
mod draining;
mod fit;
mod pins;

use std::ops::Range;

use crate::format::{pool_block, split_block};
use crate::invariant::{Invariant, Monitor};
use bits::Bits;
pub(crate) use fit::{CHUNK_BLOCKS, Fit, LONG_RUN};
use pins::Pins;

/// Blocks in a region: the unit in which bitmaps are stored (64 MiB of data, 2 KiB of bitmap).
pub(crate) const REGION_BLOCKS: u64 = 16384;
const REGION_WORDS: usize = (REGION_BLOCKS / 64) as usize;
/// Blocks in a piece (1 MiB), the unit of discards. A region has 64 pieces, so a `u64` is a set of
/// them.
pub(crate) const PIECE_BLOCKS: u64 = REGION_BLOCKS / 64;
const PIECE_WORDS: usize = (PIECE_BLOCKS / 64) as usize;

/// 64 MiB of a device.
#[derive(Clone, Debug, Default)]
struct Region {
    used: Bits,
    volatile: Bits,
    /// The stored bitmap is out of date.
    dirty: bool,
    /// Pieces that are holes.
    holes: u64,
    /// Pieces where blocks became free since they were last discarded.
    freed: u64,
    /// Pieces that were free at the last scan and have not been used since.
    idle: u64,
    /// One bit per chunk; see [`draining`].
    draining: [u64; REGION_WORDS / 64],
}

impl Region {
    /// Whether a block is used, and not just part of a hole.
    fn is_allocated(&self, word: usize, bit: u64) -> bool {
        self.used.word(word) & bit != 0 && self.holes & (1 << (word / PIECE_WORDS)) == 0
    }

    /// Pieces without any block in use.
    fn free_pieces(&self) -> u64 {
        match u64::from(self.used.ones()) {
            0 => return u64::MAX,
            used if used > REGION_BLOCKS - PIECE_BLOCKS => return 0,
            _ => {}
        }
        let is_free =
            |piece: &usize| (piece * PIECE_WORDS..(piece + 1) * PIECE_WORDS).all(|at| self.used.word(at) == 0);
        (0..64).filter(is_free).fold(0, |mask, piece| mask | 1 << piece)
    }

    fn image(&self) -> RegionImage {
        RegionImage { used: self.used.clone(), volatile: self.volatile.clone() }
    }
}

/// A region as a checkpoint stores it. It shares its bits with the region until that changes.
#[derive(Clone, Debug)]
pub(crate) struct RegionImage {
    used: Bits,
    volatile: Bits,
}

impl RegionImage {
    /// `words` must have the length of a region.
    #[cfg(test)]
    pub(crate) fn from_words(words: &[u64]) -> Self {
        let words = std::array::from_fn(|at| words[at]);
        Self { used: Bits::from_words(&words), volatile: Bits::default() }
    }

    pub(crate) fn words(&self) -> impl Iterator<Item = u64> {
        (0..REGION_WORDS).map(|at| self.used.word(at) & !self.volatile.word(at))
    }
}

/// One device's blocks. Addresses inside are counted from the start of its extent area.
#[derive(Debug)]
struct DeviceBlocks {
    /// The device block where the extent area starts.
    base: u64,
    /// Blocks of the extent area.
    size: u64,
    /// Further blocks that can be preallocated, in whole pieces. The file system under a sparse file
    /// may have less free space than the file's size.
    growth: u64,
    preallocated: u64,
    /// Where the next searches for gaps and for free chunks start.
    cursor: u64,
    chunk_cursor: u64,
    /// The next allocation takes whatever is free at the cursor.
    #[cfg(feature = "sim")]
    has_offer: bool,
    /// Used blocks, including those of holes, and the chunks that have any.
    used_count: u64,
    used_chunks: u64,
    hole_blocks: u64,
    regions: Vec<Region>,
}

/// The blocks of all devices.
#[derive(Debug, Default)]
pub(crate) struct Bitmap {
    devices: Vec<DeviceBlocks>,
    pins: Pins,
    monitor: Monitor,
}

/// A set of pieces of one region, usually contiguous.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Run {
    pub(crate) device: usize,
    pub(crate) region: u32,
    pub(crate) pieces: u64,
}

impl Run {
    /// The first block, counted from the start of the extent area, and the number of blocks.
    pub(crate) fn blocks(&self) -> (u64, u64) {
        let first = u64::from(self.region) * REGION_BLOCKS + u64::from(self.pieces.trailing_zeros()) * PIECE_BLOCKS;
        (first, u64::from(self.pieces.count_ones()) * PIECE_BLOCKS)
    }

    /// Splits the set into contiguous runs.
    pub(crate) fn split(self) -> impl Iterator<Item = Self> {
        runs(self.pieces).map(move |pieces| Self { pieces, ..self })
    }

    /// The first pieces, up to this many blocks.
    pub(crate) fn at_most(self, blocks: u64) -> Self {
        let pieces = (0..64).filter(|piece| self.pieces & (1 << piece) != 0).take((blocks / PIECE_BLOCKS) as usize);
        Self { pieces: pieces.fold(0, |mask, piece| mask | 1 << piece), ..self }
    }
}

/// The runs of ones in a mask, as masks.
fn runs(mut mask: u64) -> impl Iterator<Item = u64> {
    std::iter::from_fn(move || {
        let first = mask.trailing_zeros();
        let len = (!(mask.checked_shr(first)?)).trailing_zeros();
        let run = if len == 64 { u64::MAX } else { ((1 << len) - 1) << first };
        mask &= !run;
        Some(run)
    })
}

impl DeviceBlocks {
    /// The region, the word in it, and the bit mask of a device block.
    fn find(&self, addr: u64) -> Option<(usize, usize, u64)> {
        let block = addr.checked_sub(self.base).filter(|block| *block < self.size)?;
        let word = (block / 64) as usize;
        Some((word / REGION_WORDS, word % REGION_WORDS, 1 << (block % 64)))
    }

    /// Preallocated blocks, free or used, without holes.
    fn ready(&self) -> u64 {
        self.preallocated - self.hole_blocks
    }

    /// Blocks that are preallocated or can be.
    fn blocks(&self) -> u64 {
        self.ready().saturating_add(self.growth).min(self.size)
    }

    /// Charges newly preallocated blocks against the growth limit.
    fn charge_growth(&mut self, blocks: u64) {
        if self.growth != u64::MAX {
            self.growth = self.growth.saturating_sub(blocks) / PIECE_BLOCKS * PIECE_BLOCKS;
        }
    }

    fn free_preallocated(&self) -> u64 {
        self.preallocated - self.used_count.min(self.preallocated)
    }

    /// Free blocks to keep preallocated: a quarter of the used ones, but at least `least`.
    fn wanted_ahead(&self, least: u64) -> u64 {
        least.max((self.used_count - self.hole_blocks) / 4)
    }

    /// Whether to preallocate more, because free blocks or free chunks run short.
    fn wants_preallocation(&self, least: u64) -> bool {
        let lacks_blocks = self.ready() < self.blocks() && self.free_preallocated() < self.wanted_ahead(least);
        lacks_blocks || (self.free_in_chunks() < least / 2 && self.growth_for_chunks() > 0)
    }

    /// Sets or clears the used bits of `mask`, and returns how many changed.
    fn set_used(&mut self, region: usize, word: usize, mask: u64, is_used: bool) -> u32 {
        let bits = &mut self.regions[region].used;
        self.used_chunks -= u64::from(bits.busy_words());
        let changed = bits.change(word, mask, is_used);
        self.used_chunks += u64::from(bits.busy_words());
        self.used_count =
            if is_used { self.used_count + u64::from(changed) } else { self.used_count - u64::from(changed) };
        changed
    }

    /// Marks all blocks of some pieces as used and volatile, or as neither.
    fn set_pieces(&mut self, region: usize, pieces: u64, is_used: bool) {
        for word in (0..REGION_WORDS).filter(|word| pieces & (1 << (word / PIECE_WORDS)) != 0) {
            self.set_used(region, word, u64::MAX, is_used);
            self.regions[region].volatile.change(word, u64::MAX, is_used);
        }
    }
}

impl Bitmap {
    pub(super) fn attach(&mut self, monitor: &Monitor) {
        self.monitor = monitor.clone();
    }

    /// Recounts the used blocks, the used chunks and the holes of every region.
    pub(super) fn audit(&self) {
        for (device, d) in self.devices.iter().enumerate() {
            let used: u64 = d.regions.iter().map(|region| u64::from(region.used.ones())).sum();
            let pieces: u64 = d.regions.iter().map(|region| u64::from(region.holes.count_ones())).sum();
            let chunks: u64 = d.regions.iter().map(|region| u64::from(region.used.busy_words())).sum();
            let (counted, found) =
                ((d.used_count, d.hole_blocks, d.used_chunks), (used, pieces * PIECE_BLOCKS, chunks));
            let details = || format!("device {device} counts {counted:?} (used, holes, chunks), and has {found:?}");
            self.monitor.check(counted == found, Invariant::AllocatorCounters, details);
        }
    }

    /// Adds a device; `base` is the device block where its extent area starts.
    pub(crate) fn add_device(&mut self, base: u64, blocks: u64, preallocated: u64) {
        self.devices.push(DeviceBlocks {
            base,
            size: blocks,
            growth: u64::MAX,
            preallocated: preallocated.min(blocks),
            cursor: 0,
            chunk_cursor: 0,
            #[cfg(feature = "sim")]
            has_offer: false,
            used_count: 0,
            used_chunks: 0,
            hole_blocks: 0,
            regions: vec![Region::default(); blocks.div_ceil(REGION_BLOCKS) as usize],
        });
    }

    pub(crate) fn device_count(&self) -> usize {
        self.devices.len()
    }

    /// Blocks of all devices.
    pub(crate) fn capacity(&self) -> u64 {
        self.devices.iter().map(DeviceBlocks::blocks).sum()
    }

    pub(crate) fn used(&self) -> u64 {
        self.devices.iter().map(|d| d.used_count - d.hole_blocks).sum()
    }

    /// Free blocks, preallocated or not.
    pub(crate) fn free(&self) -> u64 {
        self.capacity().saturating_sub(self.used())
    }

    /// Free blocks that are preallocated, and so can be allocated immediately.
    pub(crate) fn free_preallocated(&self) -> u64 {
        self.devices.iter().map(DeviceBlocks::free_preallocated).sum()
    }

    /// The preallocated blocks of a device that are in free chunks.
    pub(crate) fn free_in_chunks_on(&self, device: usize) -> u64 {
        self.devices[device].free_in_chunks()
    }

    /// The device to preallocate next, if any has fewer free blocks ready than it should.
    pub(crate) fn wants_preallocation(&self, ahead: u64) -> Option<usize> {
        (0..self.devices.len())
            .filter(|d| self.devices[*d].wants_preallocation(ahead))
            .min_by_key(|d| self.devices[*d].free_preallocated())
    }

    /// A device's preallocated blocks without holes, and its total blocks.
    pub(crate) fn preallocated(&self, device: usize) -> (u64, u64) {
        let d = &self.devices[device];
        (d.ready(), d.blocks())
    }

    /// The next at most `most` blocks to preallocate on a device: a hole, or else those after the
    /// preallocated part.
    pub(crate) fn next_unallocated(&self, device: usize, most: u64) -> Unallocated {
        let d = &self.devices[device];
        let most = most.min(d.growth);
        let hole = d.regions.iter().position(|region| d.hole_blocks > 0 && region.holes != 0);
        let run = hole.and_then(|at| Some((at, runs(d.regions[at].holes).next()?)));
        match run {
            Some((at, pieces)) => Unallocated::Hole(Run { device, region: at as u32, pieces }.at_most(most)),
            None => Unallocated::Tail { from: d.preallocated, to: (d.preallocated + most).min(d.size) },
        }
    }

    pub(crate) fn set_preallocated(&mut self, device: usize, preallocated: u64) {
        let d = &mut self.devices[device];
        d.charge_growth(preallocated.saturating_sub(d.preallocated));
        d.preallocated = preallocated.min(d.size);
    }

    /// Limits a sparse file to `more` further blocks, the free space of its file system.
    pub(crate) fn set_growth(&mut self, device: usize, more: u64) {
        let d = &mut self.devices[device];
        d.growth = if more == u64::MAX { more } else { more / PIECE_BLOCKS * PIECE_BLOCKS };
    }

    /// The first used block of a device at or after `from`.
    pub(crate) fn next_used(&self, device: usize, from: u64) -> Option<u64> {
        let d = &self.devices[device];
        let first = from.saturating_sub(d.base);
        (first / REGION_BLOCKS..d.regions.len() as u64).find_map(|number| {
            let region = &d.regions[number as usize];
            if region.used.ones() == 0 {
                return None;
            }
            (0..REGION_WORDS).find_map(|at| {
                let start = number * REGION_BLOCKS + at as u64 * 64;
                let hole = region.holes & (1 << (at / PIECE_WORDS)) != 0;
                if hole || start + 64 <= first {
                    return None;
                }
                let used = region.used.word(at) & if start < first { u64::MAX << (first - start) } else { u64::MAX };
                (used != 0).then(|| d.base + start + u64::from(used.trailing_zeros()))
            })
        })
    }

    /// The first preallocated blocks at or after `from` that are in no hole, up to the end of their
    /// piece. Blocks count from the start of the device, as in [`Self::next_used`].
    pub(crate) fn next_preallocated(&self, device: usize, from: u64) -> Option<Range<u64>> {
        let d = &self.devices[device];
        let mut first = from.saturating_sub(d.base);
        while first < d.preallocated {
            let piece = first / PIECE_BLOCKS;
            let end = (piece + 1) * PIECE_BLOCKS;
            if d.regions[(piece / 64) as usize].holes & (1 << (piece % 64)) == 0 {
                return Some(d.base + first..d.base + end.min(d.preallocated));
            }
            first = end;
        }
        None
    }

    /// The end of the preallocated part, including its holes.
    pub(crate) fn preallocated_end(&self, device: usize) -> u64 {
        self.devices[device].preallocated
    }

    /// Whether any of these blocks is in use.
    pub(crate) fn is_used(&self, device: usize, mut blocks: Range<u64>) -> bool {
        blocks.any(|block| {
            let region = &self.devices[device].regions[(block / REGION_BLOCKS) as usize];
            region.used.word((block % REGION_BLOCKS / 64) as usize) & (1 << (block % 64)) != 0
        })
    }

    /// The block after a device's last used block or hole.
    pub(crate) fn used_end(&self, device: usize) -> u64 {
        let regions = self.devices[device].regions.iter().enumerate().rev();
        let last = regions.filter(|(_, region)| region.used.ones() > 0).find_map(|(number, region)| {
            let at = (0..REGION_WORDS).rev().find(|at| region.used.word(*at) != 0)?;
            Some((number * REGION_WORDS + at) as u64 * 64 + 64 - u64::from(region.used.word(at).leading_zeros()))
        });
        last.unwrap_or(0)
    }

    /// The device, the region, the word in it, and the bit mask of a block.
    fn locate(&mut self, addr: u64) -> Option<(&mut DeviceBlocks, usize, usize, u64)> {
        let (device, block) = split_block(addr);
        let d = self.devices.get_mut(device)?;
        let (region, word, bit) = d.find(block)?;
        Some((d, region, word, bit))
    }

    /// Marks a block as durably used, during recovery or a check. Returns `false` if it is already used
    /// or does not exist.
    pub(crate) fn claim(&mut self, addr: u64) -> bool {
        let Some((d, region, word, bit)) = self.locate(addr) else { return false };
        let was_free = d.set_used(region, word, bit, true) > 0;
        d.regions[region].dirty |= was_free;
        was_free
    }

    /// Makes checkpoints store a used block as free. Every deferred free starts here, so a block that is
    /// already free is caught before any record of this second free is written. A second free while the
    /// first is still deferred shows only when both are released, and not if the block is reused between.
    pub(crate) fn set_volatile(&mut self, addr: u64) {
        let Some((d, region, word, bit)) = self.locate(addr) else { return };
        let region = &mut d.regions[region];
        let is_allocated = region.is_allocated(word, bit);
        region.dirty |= region.volatile.change(word, bit, true) > 0;
        self.monitor.check(is_allocated, Invariant::NoDoubleFree, || format!("block {addr:#x} is already free"));
    }

    /// Makes checkpoints store a used block as used.
    pub(crate) fn clear_volatile(&mut self, addr: u64) {
        if let Some((d, region, word, bit)) = self.locate(addr) {
            let region = &mut d.regions[region];
            region.dirty |= region.volatile.change(word, bit, false) > 0;
        }
    }

    /// Like [`Self::clear_volatile`], for all blocks that are used in `these`.
    pub(crate) fn count(&mut self, these: &Self) {
        let devices = self.devices.iter_mut().zip(&these.devices);
        for (region, these) in devices.flat_map(|(own, these)| own.regions.iter_mut().zip(&these.regions)) {
            if these.used.ones() > 0 {
                let changed = |at| region.volatile.change(at, these.used.word(at), false);
                region.dirty |= (0..REGION_WORDS).map(changed).sum::<u32>() > 0;
            }
        }
    }

    /// Keeps a block from being reallocated until it is unpinned, even if it is released.
    pub(crate) fn pin(&mut self, addr: u64) {
        self.pins.pin(addr);
    }

    pub(crate) fn unpin(&mut self, addr: u64) {
        if self.pins.unpin(addr) {
            self.release(addr);
        }
    }

    /// Makes a block free for new writes.
    pub(crate) fn release(&mut self, addr: u64) {
        if self.pins.defer_release(addr) {
            return;
        }
        let Some((d, region, word, bit)) = self.locate(addr) else { return };
        if d.set_used(region, word, bit, false) == 0 {
            return self.monitor.violated(Invariant::NoDoubleFree, &format!("block {addr:#x} is already free"));
        }
        let region = &mut d.regions[region];
        region.dirty |= region.volatile.change(word, bit, false) == 0;
        region.freed |= 1 << (word / PIECE_WORDS);
    }

    /// Releases a block, and makes it the next one to be allocated.
    #[cfg(feature = "sim")]
    pub(crate) fn release_and_offer(&mut self, addr: u64) {
        self.release(addr);
        self.offer(addr);
    }

    /// Makes a block the next one to be allocated, if it is free.
    #[cfg(feature = "sim")]
    pub(crate) fn offer(&mut self, addr: u64) {
        let (device, block) = split_block(addr);
        if let Some(d) = self.devices.get_mut(device)
            && d.find(block).is_some()
        {
            (d.cursor, d.has_offer) = (block - d.base, true);
        }
    }

    /// Returns the regions whose stored bitmap is out of date, and marks them as clean.
    pub(crate) fn take_dirty(&mut self) -> Vec<(u8, u32, RegionImage)> {
        let mut out = Vec::new();
        for (device, d) in self.devices.iter_mut().enumerate() {
            for (number, region) in d.regions.iter_mut().enumerate() {
                if std::mem::take(&mut region.dirty) {
                    out.push((device as u8, number as u32, region.image()));
                }
            }
        }
        out
    }

    /// Makes the next checkpoint store all regions.
    #[cfg(feature = "sim")]
    pub(crate) fn store_all(&mut self) {
        self.devices.iter_mut().for_each(|d| d.regions.iter_mut().for_each(|region| region.dirty = true));
    }

    #[cfg(test)]
    pub(crate) fn is_dirty(&self) -> bool {
        self.devices.iter().any(|d| d.regions.iter().any(|region| region.dirty))
    }

    /// Loads a stored region. Returns `false` if it does not fit the device.
    pub(crate) fn load_region(&mut self, device: u8, region: u32, image: &[u64]) -> bool {
        let Some(d) = self.devices.get_mut(usize::from(device)) else { return false };
        let (Some(region), Ok(image)) = (d.regions.get_mut(region as usize), image.try_into()) else { return false };
        d.used_count -= u64::from(region.used.ones());
        d.used_chunks -= u64::from(region.used.busy_words());
        region.used = Bits::from_words(image);
        d.used_chunks += u64::from(region.used.busy_words());
        d.used_count += u64::from(region.used.ones());
        true
    }

    /// A bitmap for the same devices in which no block is used.
    pub(crate) fn empty_copy(&self) -> Self {
        let mut copy = Self::default();
        self.devices.iter().for_each(|d| copy.add_device(d.base, d.size, d.preallocated));
        copy
    }

    /// Blocks that are durably used here but free in `other` (`true`), or the reverse (`false`).
    pub(crate) fn differences<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = (u64, bool)> + 'a {
        self.devices.iter().zip(&other.devices).enumerate().flat_map(|(device, (here, there))| {
            (0..here.regions.len() * REGION_WORDS).flat_map(move |word| {
                let (region, inside) = (word / REGION_WORDS, word % REGION_WORDS);
                let durable = here.regions[region].used.word(inside) & !here.regions[region].volatile.word(inside);
                let different = durable ^ there.regions[region].used.word(inside);
                (0..64)
                    .filter(move |bit| different & (1 << bit) != 0)
                    .map(move |bit| (pool_block(device, here.base + word as u64 * 64 + bit), durable & (1 << bit) != 0))
            })
        })
    }
}

/// A part of a device that is not preallocated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Unallocated {
    Hole(Run),
    /// Blocks after the preallocated part; none if `from == to`.
    Tail {
        from: u64,
        to: u64,
    },
}

/// Holes, for discard and preallocation.
impl Bitmap {
    /// Extends a device's preallocated part to `upto`. The free pieces of the extension become holes,
    /// which are returned by region.
    pub(crate) fn preallocate_with_holes(&mut self, device: usize, upto: u64) -> Vec<Run> {
        let from = self.devices[device].preallocated.div_ceil(PIECE_BLOCKS);
        self.set_preallocated(device, upto.next_multiple_of(PIECE_BLOCKS));
        let upto = self.devices[device].preallocated;
        let runs = from / 64..upto.div_ceil(REGION_BLOCKS);
        let runs = runs.map(|region| {
            let present = (from.max(region * 64)..(upto / PIECE_BLOCKS).min((region + 1) * 64)).map(|piece| piece % 64);
            let pieces = present.fold(0, |mask, piece| mask | 1 << piece);
            self.make_holes(Run { device, region: region as u32, pieces })
        });
        runs.filter(|run| run.pieces != 0).collect()
    }

    /// How many regions a device has.
    pub(crate) fn regions(&self, device: usize) -> u32 {
        self.devices[device].regions.len() as u32
    }

    /// Free preallocated blocks beyond the target, which can be discarded without being needed again
    /// soon.
    pub(crate) fn surplus(&self, device: usize, ahead: u64) -> u64 {
        let d = &self.devices[device];
        let blocks = d.free_preallocated().saturating_sub(d.wanted_ahead(ahead) / 4 * 5);
        blocks.min(d.free_in_chunks().saturating_sub(ahead))
    }

    /// Scans regions, and returns the pieces that were free at this scan and the last, and are not yet
    /// discarded.
    pub(crate) fn scan_idle(&mut self, device: usize, regions: Range<u32>) -> Vec<Run> {
        let d = &mut self.devices[device];
        // The last region may be shorter, and pieces that are not preallocated have nothing to discard.
        let whole = d.preallocated / PIECE_BLOCKS;
        let mut out = Vec::new();
        for number in regions {
            let Some(region) = d.regions.get_mut(number as usize) else { break };
            let present = whole.saturating_sub(u64::from(number) * 64).min(64);
            let present = if present == 64 { u64::MAX } else { (1 << present) - 1 };
            if region.freed & present == 0 {
                continue;
            }
            let free = region.free_pieces() & present;
            let idle = free & region.idle & region.freed;
            region.idle = free;
            out.extend(runs(idle).map(|pieces| Run { device, region: number, pieces }));
        }
        out
    }

    /// Makes every free piece a candidate for discard, because it is unknown which ones hold old data.
    pub(crate) fn forget_discards(&mut self, device: usize) {
        self.devices[device].regions.iter_mut().for_each(|region| region.freed = !region.holes);
    }

    /// Turns the pieces of a run that are still free into holes, and returns them. Their blocks are not
    /// allocated until [`Self::fill_holes`].
    pub(crate) fn make_holes(&mut self, run: Run) -> Run {
        let d = &mut self.devices[run.device];
        let region = &mut d.regions[run.region as usize];
        let pieces = run.pieces & region.free_pieces();
        region.holes |= pieces;
        region.freed &= !pieces;
        region.idle &= !pieces;
        let blocks = u64::from(pieces.count_ones()) * PIECE_BLOCKS;
        d.set_pieces(run.region as usize, pieces, true);
        d.hole_blocks += blocks;
        d.growth = d.growth.saturating_add(blocks);
        Run { pieces, ..run }
    }

    /// Makes the holes of a run available for allocation again.
    pub(crate) fn fill_holes(&mut self, run: Run) {
        let d = &mut self.devices[run.device];
        let region = &mut d.regions[run.region as usize];
        let pieces = run.pieces & region.holes;
        region.holes &= !pieces;
        let blocks = u64::from(pieces.count_ones()) * PIECE_BLOCKS;
        d.set_pieces(run.region as usize, pieces, false);
        d.hole_blocks -= blocks;
        d.charge_growth(blocks);
    }

    /// The holes of a region.
    pub(crate) fn holes(&self, device: usize, region: u32) -> u64 {
        self.devices.get(device).and_then(|d| d.regions.get(region as usize)).map_or(0, |region| region.holes)
    }
}

/// A region's bitmap as it is stored.
pub(crate) fn encode_region(image: &RegionImage) -> Vec<u8> {
    let mut out = Vec::with_capacity(REGION_WORDS * 8 + 4);
    image.words().for_each(|word| out.extend_from_slice(&word.to_le_bytes()));
    crate::format::codec::seal(&mut out);
    out
}

/// The bitmap of a stored region.
pub(crate) fn decode_region(bytes: &[u8]) -> Option<Vec<u64>> {
    let body = crate::format::codec::unseal(bytes)?;
    if body.len() != REGION_WORDS * 8 {
        return None;
    }
    Some(body.as_chunks::<8>().0.iter().copied().map(u64::from_le_bytes).collect())
}

#[cfg(test)]
mod tests;
