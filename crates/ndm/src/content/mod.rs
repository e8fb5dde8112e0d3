//! Identifies a device's contents by reading its start and end. Never writes to the device.
//!
//! The result decides whether a pool may use the device. A device is blank only if its first MiB is zero and no
//! signature is found elsewhere. Unrecognised data in the first MiB counts as in use.

mod read;
mod signature;

use ballast_pool::DeviceLabel;

pub use read::{Probes, read};
pub use signature::examine;

/// The detected contents of a device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    /// The first MiB is zero, and no signature was found.
    Blank,
    /// A pool's label.
    Pool(DeviceLabel),
    /// A pool label with an unsupported format version.
    PoolOfOtherVersion(u16),
    /// A file system, or a member of a RAID array, volume group or similar.
    Signature {
        /// The type as blkid names it, such as `ext4` or `LVM2_member`.
        kind: &'static str,
        /// The UUID in the superblock.
        uuid: Option<String>,
    },
    /// A partition table.
    PartitionTable {
        /// "gpt" or "dos".
        kind: &'static str,
        /// The disk's GUID.
        uuid: Option<String>,
    },
    /// Unrecognised data.
    Unknown,
    /// The read failed with this error.
    Unreadable(String),
}
