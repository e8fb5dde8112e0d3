//! How large metadata regions are, and how much of them may be filled.

use crate::format::BLOCK;
use crate::format::tree::{Counts, MAX_INLINE};

/// The most that copy on write needs beside what is stored: what fits into the memory for changed leaves.
const CHANGED: u64 = 1 << 30;

/// The size of the metadata region for this many bytes of data. A mapped block costs 8 bytes where the map is dense and some 100 where every
/// block lies in a leaf of its own; snapshots need versions of that, and copy on write the changed part twice.
pub(crate) fn region_len(data_bytes: u64) -> u64 {
    (data_bytes / 48).clamp(8 << 20, 1 << 40).next_power_of_two() + (1 << 20)
}

/// The most bytes of data that this much metadata can describe.
pub(crate) fn data_for(region_bytes: u64) -> u64 {
    let tree = region_bytes.saturating_sub(1 << 20);
    tree.checked_ilog2().map_or(0, |log| 48 << log)
}

/// What a map leaf or the like of so many bytes adds to [`MetaRoom::stored`] at most.
pub(crate) fn room_for(bytes: usize) -> u64 {
    if bytes <= MAX_INLINE { in_nodes(2 * bytes as u64) } else { (bytes as u64).next_multiple_of(BLOCK) }
}

/// Whether the pages of this key's value get dittos, when values have so many of so many pages.
///
/// Maps do not: they are most of the store, and damage there costs one replica. Without any of the others the pool cannot be opened. But logs
/// that are held for followers can be very long, and must not take twice the room when that gets short.
pub(super) fn has_ditto(key: &[u8], used: u64, pages: u32) -> bool {
    match key.first() {
        Some(b'L' | b'O' | b'D') => false,
        Some(b'E') => used < u64::from(pages) / 8,
        _ => true,
    }
}

/// Nodes count as two thirds full at best: those that are full now are split by the next entry.
fn in_nodes(bytes: u64) -> u64 {
    bytes * 3 / 2
}

/// Pages that a sparse file has ready when so many were used: when the file system below is full, the next commits still fit.
pub(super) fn to_prepare(used: u32) -> u32 {
    let bytes = (u64::from(used) * BLOCK).max(2 << 20);
    let bytes = bytes.next_power_of_two().min(bytes.next_multiple_of(64 << 20));
    u32::try_from((bytes + (bytes / 3 * 5).min(CHANGED)) / BLOCK).unwrap_or(u32::MAX)
}

/// How full the store is, in bytes. Writes are refused when `stored` passes `usable`. What is under way then, and what makes
/// room, needs a little more: `step` is much less than what is left.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MetaRoom {
    pub(crate) stored: u64,
    pub(crate) usable: u64,
    pub(crate) step: u64,
}

impl MetaRoom {
    /// With more than that stored, writes that are in no log yet would use up what those that are need.
    pub(crate) fn enough(&self) -> u64 {
        // Until the next checkpoint nobody knows better, and that may add a step.
        self.usable.saturating_sub((self.usable / 8).max(2 * self.step))
    }

    /// Of a tree in so many pages, whose nodes have so many copies.
    pub(super) fn of(counts: Counts, copies: u64, pages: u32) -> Self {
        let total = u64::from(pages) * BLOCK;
        // A commit may need everything twice.
        let reserve = (total / 8 * 5).min(CHANGED + total / 3);
        let stored = counts.values * BLOCK + (counts.nodes * BLOCK).max(in_nodes(counts.entries * copies));
        Self { stored, usable: total - reserve, step: total / 16 }
    }
}
