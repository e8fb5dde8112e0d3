//! The disk format: pure encoders and decoders, without I/O.
//!
//! docs/internals/format.md specifies the format, and `golden.rs` checks the encoders against it.
//!
//! All numbers are little-endian. Every stored structure has a CRC-32, and is rejected if that does
//! not match. Decoders return `None` for any input that an encoder cannot have produced, and never
//! panic.
//!
//! ```text
//! device:  0        4K            8K          64K      68K          128K    1M
//!          | label  | superblock  |    -      | label  | superblock  | heads | [metadata] | journal ring | extents ...
//!          |  copy A|      slot A |           |  copy B|      slot B |       |  device 0  |  each device | each device
//! ```

pub(crate) mod batch;
pub(crate) mod changes;
pub(crate) mod checksum;
pub(crate) mod codec;
pub(crate) mod dead;
pub(crate) mod delta;
pub(crate) mod holes;
pub(crate) mod integrity;
pub(crate) mod label;
pub(crate) mod leaf;
pub(crate) mod lineage;
pub(crate) mod log;
pub(crate) mod openings;
pub(crate) mod root;
pub(crate) mod scrub;
pub(crate) mod superblock;
pub(crate) mod tree;

/// The format version that is written.
///
/// Every version from `OLDEST_VERSION` to this one is readable, and all others are refused.
/// Opening a pool first rewrites its labels with this version (`device::labels::reconcile`), before
/// anything that an older release would misread. An older release then reports a wrong version.
/// Every format change therefore needs a new number, and keeps the earlier decoders.
///
/// 1. The initial format.
/// 2. Snapshots, clones and mirrors.
/// 3. Old versions of map leaves as deltas.
/// 4. Map leaves of half the size.
/// 5. The metadata store is a tree of checksummed pages.
/// 6. Change tracking and unfinished rebuilds.
/// 7. Content hashes, known damage, peers' stamps, and metadata regions in the extent area.
/// 8. The record of openings, and forked replicas.
pub const FORMAT_VERSION: u16 = 8;
/// The oldest readable version.
pub(crate) const OLDEST_VERSION: u16 = 1;

pub(crate) const fn is_readable(version: u16) -> bool {
    OLDEST_VERSION <= version && version <= FORMAT_VERSION
}

/// Bytes in a block.
pub(crate) const BLOCK: u64 = ballast_api::BLOCK_SIZE as u64;

/// A pool block address: device in bits 40..48, block of that device in bits 0..40; 0 is none.
pub(crate) const fn pool_block(device: usize, block: u64) -> u64 {
    ((device as u64) << 40) | block
}

/// Device and block of a pool block address.
pub(crate) const fn split_block(addr: u64) -> (usize, u64) {
    ((addr >> 40) as usize, addr & ((1 << 40) - 1))
}

/// A run of blocks on a device.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Extent {
    /// The pool block address of the first block.
    pub(crate) addr: u64,
    /// The length in blocks.
    pub(crate) len: u32,
}

/// crc32 of a block of zeroes.
pub(crate) fn zero_crc() -> u32 {
    static CRC: std::sync::OnceLock<u32> = std::sync::OnceLock::new();
    *CRC.get_or_init(|| crc32fast::hash(&[0; ballast_api::BLOCK_SIZE]))
}

#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod golden;
#[cfg(test)]
mod tests;
