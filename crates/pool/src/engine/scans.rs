//! Notices which fragmented parts of volumes are read sequentially. Only those are defragmented.

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::alloc::LONG_RUN;
use crate::format::leaf::MapEntry;

/// Blocks in a segment (1 MiB).
pub(crate) const SEGMENT_BLOCKS: u64 = 256;
/// A segment is wanted after reads of more than its size, so one pass over a volume moves nothing.
const WANTED_AFTER: u64 = SEGMENT_BLOCKS * 3 / 2;
/// Reads from this size on (64 KiB) count as sequential wherever they start.
const LARGE_READ: u64 = 16;
/// The most segments that are tracked (64 GiB). Others are noticed once these have been handled.
const MAX_SEGMENTS: usize = 1 << 16;
/// A full table drops one in this many counts after it has refused reads of its own size, so that a single
/// large scan does not keep other volumes out.
const EVICTED_SHARE: usize = 16;
/// Concurrent streams of small reads that are recognised.
const STREAMS: usize = 16;

/// An aligned part of a volume: the unit of defragmentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Segment {
    pub(crate) slot: u32,
    pub(crate) number: u64,
}

impl Segment {
    pub(crate) fn containing(slot: u32, lba: u64) -> Self {
        Self { slot, number: lba / SEGMENT_BLOCKS }
    }

    pub(crate) fn first_lba(self) -> u64 {
        self.number * SEGMENT_BLOCKS
    }
}

#[derive(Default)]
struct Segments {
    /// The blocks that were read of each segment that is not wanted yet.
    read: HashMap<Segment, u64>,
    wanted: BTreeSet<Segment>,
    /// Blocks that were not counted because the table was full.
    refused: u64,
}

impl Segments {
    fn count(&mut self, segment: Segment, blocks: u64) {
        if self.wanted.contains(&segment) {
            return;
        }
        if self.read.len() + self.wanted.len() >= MAX_SEGMENTS && !self.read.contains_key(&segment) {
            self.refused += blocks;
            if self.refused >= MAX_SEGMENTS as u64 * SEGMENT_BLOCKS {
                let mut position = 0..;
                self.read.retain(|_, _| position.next().is_some_and(|at: usize| !at.is_multiple_of(EVICTED_SHARE)));
                self.refused = 0;
            }
            return;
        }
        let total = self.read.entry(segment).or_default();
        *total += blocks;
        if *total >= WANTED_AFTER {
            self.read.remove(&segment);
            self.wanted.insert(segment);
        }
    }
}

#[derive(Default)]
pub(crate) struct Scans {
    segments: Mutex<Segments>,
    /// Where the next read of each recent stream would start, indexed by a hash of that position.
    streams: [AtomicU64; STREAMS],
    was_read: AtomicBool,
    blocks: AtomicU64,
    extents: AtomicU64,
}

impl Scans {
    fn segments(&self) -> MutexGuard<'_, Segments> {
        self.segments.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn continues_stream(&self, slot: u32, lba: u64, count: u64) -> bool {
        let key = |lba: u64| (u64::from(slot) << 40 ^ lba).wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
        let stream = |lba: u64| &self.streams[(key(lba) >> 32) as usize % STREAMS];
        let continues = stream(lba).load(Ordering::Relaxed) == key(lba);
        stream(lba + count).store(key(lba + count), Ordering::Relaxed);
        continues
    }

    /// Records a read of these map entries.
    pub(crate) fn note_read(&self, slot: u32, lba: u64, entries: &[MapEntry]) {
        self.was_read.store(true, Ordering::Relaxed);
        let count = entries.len() as u64;
        if count < 2 || !(count >= LARGE_READ || self.continues_stream(slot, lba, count)) {
            return;
        }
        let mapped = || (lba..).zip(entries.iter().copied()).filter(|(_, entry)| entry.is_some());
        let (blocks, breaks) = (mapped().count() as u64, breaks(mapped()));
        let ranges = entries.split(|entry| !entry.is_some()).filter(|range| !range.is_empty()).count();
        self.blocks.fetch_add(blocks, Ordering::Relaxed);
        self.extents.fetch_add(breaks + ranges as u64, Ordering::Relaxed);
        if !is_fragmented(blocks, breaks) {
            return;
        }
        let mut segments = self.segments();
        for number in lba / SEGMENT_BLOCKS..(lba + count).div_ceil(SEGMENT_BLOCKS) {
            let segment = Segment { slot, number };
            let covered = (lba + count).min(segment.first_lba() + SEGMENT_BLOCKS) - lba.max(segment.first_lba());
            segments.count(segment, covered);
        }
    }

    /// Whether any volume was read since the last call.
    pub(crate) fn take_activity(&self) -> bool {
        self.was_read.swap(false, Ordering::Relaxed)
    }

    /// Up to `count` wanted segments, starting after `last` and wrapping around.
    pub(crate) fn next_wanted(&self, last: Option<Segment>, count: usize) -> Vec<Segment> {
        let wanted = &self.segments().wanted;
        let first = last.map_or(Segment { slot: 0, number: 0 }, |last| Segment { number: last.number + 1, ..last });
        wanted.range(first..).chain(wanted.range(..first)).take(count).copied().collect()
    }

    pub(crate) fn forget(&self, segment: Segment) {
        self.segments().wanted.remove(&segment);
    }

    pub(crate) fn forget_wanted(&self) {
        self.segments().wanted.clear();
    }

    /// Forgets the reads of the segments that are not wanted yet.
    pub(crate) fn forget_reads(&self) {
        self.segments().read = HashMap::new();
    }

    pub(crate) fn wanted_blocks(&self) -> u64 {
        self.segments().wanted.len() as u64 * SEGMENT_BLOCKS
    }

    /// The mapped blocks of all sequential reads, and the extents that they were in.
    pub(crate) fn totals(&self) -> (u64, u64) {
        (self.blocks.load(Ordering::Relaxed), self.extents.load(Ordering::Relaxed))
    }
}

/// How often blocks that are adjacent in the volume are not adjacent on the device. Relocation can remove
/// only those breaks.
pub(crate) fn breaks(blocks: impl Iterator<Item = (u64, MapEntry)>) -> u64 {
    let mut last = None;
    let is_break = |(lba, entry): &(u64, MapEntry)| {
        last.replace((lba + 1, entry.addr() + 1)).is_some_and(|next| next.0 == *lba && next.1 != entry.addr())
    };
    blocks.filter(is_break).count() as u64
}

/// Whether blocks are in clearly shorter runs than relocation produces, so that it is not repeated.
pub(crate) fn is_fragmented(blocks: u64, breaks: u64) -> bool {
    breaks * (LONG_RUN - 2) > blocks
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads `count` blocks at each address. On the device, adjacent blocks are `stride` apart.
    fn wanted_after(lbas: impl Iterator<Item = u64>, count: u64, stride: u64) -> u64 {
        let scans = Scans::default();
        for lba in lbas {
            let entries: Vec<_> = (lba..lba + count).map(|at| MapEntry::new(1 + at * stride, 1, 0)).collect();
            scans.note_read(1, lba, &entries);
        }
        scans.wanted_blocks() / SEGMENT_BLOCKS
    }

    #[test]
    fn only_repeated_sequential_reads_of_fragmented_data_are_wanted() {
        let passes = |passes: usize, step: usize| (0..passes).flat_map(move |_| (0..1024).step_by(step));
        assert_eq!(wanted_after(passes(2, 32), 32, 2), 4);
        assert_eq!(wanted_after(passes(2, 4), 4, 2), 4, "a stream of database pages");
        assert_eq!(wanted_after(passes(1, 32), 32, 2), 0, "one pass");
        assert_eq!(wanted_after(passes(9, 32), 32, 1), 0, "contiguous data");
        assert_eq!(wanted_after(passes(9, 4).map(|lba| lba * 101 % 1024), 4, 2), 0, "random pages");
    }

    #[test]
    fn blocks_between_holes_are_not_wanted() {
        let scans = Scans::default();
        let entry = |at: u64| if at.is_multiple_of(2) { MapEntry::new(1 + at * 9, 1, 0) } else { MapEntry::default() };
        (0..9).for_each(|_| scans.note_read(1, 0, &(0..256).map(entry).collect::<Vec<_>>()));
        assert_eq!((scans.wanted_blocks(), scans.totals()), (0, (9 * 128, 9 * 128)));
    }

    #[test]
    fn one_large_scan_does_not_keep_a_busy_volume_out() {
        let mut segments = Segments::default();
        (0..MAX_SEGMENTS as u64).for_each(|number| segments.count(Segment { slot: 1, number }, SEGMENT_BLOCKS));
        let busy = Segment { slot: 2, number: 0 };
        (0..MAX_SEGMENTS + 2).for_each(|_| segments.count(busy, SEGMENT_BLOCKS));
        assert_eq!(segments.wanted, BTreeSet::from([busy]));
    }

    #[test]
    fn the_table_is_bounded() {
        let twice = (0..MAX_SEGMENTS as u64 + 9).flat_map(|number| [number * SEGMENT_BLOCKS; 2]);
        assert_eq!(wanted_after(twice, 200, 2), MAX_SEGMENTS as u64);
    }
}
