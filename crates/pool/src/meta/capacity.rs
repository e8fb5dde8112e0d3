//! The size of metadata regions, and the limits on their usage.

use crate::format::BLOCK;
use crate::format::tree::{Counts, MAX_INLINE};

/// The most space that copy-on-write needs beyond the stored data, which is bounded by the memory
/// for dirty leaves.
const MAX_DIRTY_BYTES: u64 = 1 << 30;

/// The size of the metadata region for this many bytes of data. A mapped block costs 8 bytes in a
/// dense map, and about 100 if it is alone in its leaf. Snapshots add versions of leaves, and
/// copy-on-write stores the changed part twice.
pub(crate) fn region_len(data_bytes: u64) -> u64 {
    (data_bytes / 48).clamp(8 << 20, 1 << 40).next_power_of_two() + (1 << 20)
}

/// The most bytes of data that this much metadata can describe.
pub(crate) fn data_for(region_bytes: u64) -> u64 {
    let tree = region_bytes.saturating_sub(1 << 20);
    tree.checked_ilog2().map_or(0, |log| 48 << log)
}

/// The most that a value of this size, such as a map leaf, adds to [`MetaUsage::stored`].
pub(crate) fn stored_bytes_for(bytes: usize) -> u64 {
    if bytes <= MAX_INLINE { in_nodes(2 * bytes as u64) } else { (bytes as u64).next_multiple_of(BLOCK) }
}

/// Whether this key's value gets dittos, when values occupy `used` of the store's `pages`.
///
/// Maps get none: they are most of the store, and damage to them costs only one replica. The pool
/// cannot be opened without the other values. Logs that are retained for followers can be very
/// long, however, so they get dittos only while there is plenty of free space.
pub(super) fn has_ditto(key: &[u8], used: u64, pages: u32) -> bool {
    match key.first() {
        Some(b'L' | b'O' | b'D') => false,
        Some(b'E') => used < u64::from(pages) / 8,
        _ => true,
    }
}

/// Nodes count as at most two thirds full, because the next entry splits a full node.
fn in_nodes(bytes: u64) -> u64 {
    bytes * 3 / 2
}

/// The pages to preallocate in a sparse file when `used` pages have been used, so that the next
/// commits fit even if the file system fills up.
pub(super) fn pages_to_preallocate(used: u32) -> u32 {
    let bytes = (u64::from(used) * BLOCK).max(2 << 20);
    let bytes = bytes.next_power_of_two().min(bytes.next_multiple_of(64 << 20));
    u32::try_from((bytes + (bytes / 3 * 5).min(MAX_DIRTY_BYTES)) / BLOCK).unwrap_or(u32::MAX)
}

/// The store's usage and capacity, in bytes. Writes are refused when `stored` exceeds `usable`.
/// Writes in flight and operations that free space then need a little more, so `step` is much less
/// than the reserve.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MetaUsage {
    pub(crate) stored: u64,
    pub(crate) usable: u64,
    pub(crate) step: u64,
}

impl MetaUsage {
    /// The limit for new writes. Beyond it, they would use the space that logged writes need.
    pub(crate) fn soft_limit(&self) -> u64 {
        // Usage is known only at checkpoints, and the next one may add a step.
        self.usable.saturating_sub((self.usable / 8).max(2 * self.step))
    }

    /// The usage of a tree in a store of `pages` pages, with `copies` copies of each node.
    pub(super) fn of(counts: Counts, copies: u64, pages: u32) -> Self {
        let total = u64::from(pages) * BLOCK;
        // A commit may need everything twice.
        let reserve = (total / 8 * 5).min(MAX_DIRTY_BYTES + total / 3);
        let stored = counts.values * BLOCK + (counts.nodes * BLOCK).max(in_nodes(counts.entries * copies));
        Self { stored, usable: total - reserve, step: total / 16 }
    }
}
