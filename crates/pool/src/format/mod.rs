//! The bytes on the device: pure encoders and decoders, no I/O.
//!
//! docs/format.md describes all of them together; `golden.rs` holds the encoders to that.
//!
//! All numbers are little-endian. Everything that is stored carries a crc32 and is refused when it does not match;
//! decoders return `None` on any byte sequence that an encoder cannot have produced, and never panic.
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
pub(crate) mod root;
pub(crate) mod scrub;
pub(crate) mod superblock;
pub(crate) mod tree;

/// The version of everything that is written.
///
/// A program reads every version from [`OLDEST_VERSION`] to this one and refuses all others. Opening a pool begins with its labels,
/// which then say the newest version (`device::labels::settle`): only behind that is anything written that an older program would not
/// understand. So a change of the format gets a number of its own, keeps the decoders of the versions before it, and an older
/// program says "wrong version" instead of reading nonsense.
///
/// 1: the first one. 2: snapshots, clones and mirrors. 3: old versions of map leaves as deltas. 4: map leaves
/// take half the room. 5: the metadata store is a tree of checked pages. 6: change tracking and unfinished rebuilds.
/// 7: content hashes, known damage, peers' stamps, and metadata regions in the extent area.
pub(crate) const FORMAT_VERSION: u16 = 7;
/// The oldest version that is read.
pub(crate) const OLDEST_VERSION: u16 = 1;

/// Whether this program reads that version.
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
    /// Pool block address of the first one.
    pub(crate) addr: u64,
    /// How many.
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
