//! Recognises a file system from the first bytes of a disk.
//!
//! blkid is not used, because its exit code is the same for a blank and an unreadable disk.

use crate::capability::FsType;

/// Covers the signatures of partition tables, LVM, LUKS, ZFS and the common file systems.
pub(super) const PROBE_BYTES: usize = 1 << 20;

const EXT4_SUPERBLOCK: usize = 1024;
const EXT4_MAGIC: u16 = 0xef53;
const EXT4_INCOMPAT_64BIT: u32 = 0x80;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Probe {
    #[default]
    Zeroes,
    /// On a mounted file system, `bytes` may lag behind an expansion that is still in the journal.
    Formatted {
        file_system: FsType,
        bytes: u64,
    },
    Unknown,
}

impl Probe {
    pub(super) fn of(head: &[u8]) -> Self {
        match (ext4_bytes(head), xfs_bytes(head)) {
            (Some(bytes), None) => Self::Formatted { file_system: FsType::Ext4, bytes },
            (None, Some(bytes)) => Self::Formatted { file_system: FsType::Xfs, bytes },
            _ if head == vec![0; PROBE_BYTES] => Self::Zeroes,
            _ => Self::Unknown,
        }
    }
}

fn field<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

fn ext4_bytes(head: &[u8]) -> Option<u64> {
    let superblock = head.get(EXT4_SUPERBLOCK..)?;
    let word = |offset| field(superblock, offset).map(u32::from_le_bytes);
    let (blocks_low, log_block_size, incompat, blocks_high) = (word(0x4)?, word(0x18)?, word(0x60)?, word(0x150)?);
    if u16::from_le_bytes(field(superblock, 0x38)?) != EXT4_MAGIC || log_block_size > 6 {
        return None;
    }
    let high = if incompat & EXT4_INCOMPAT_64BIT == 0 { 0 } else { u64::from(blocks_high) << 32 };
    (high | u64::from(blocks_low)).checked_mul(1024 << log_block_size)
}

fn xfs_bytes(head: &[u8]) -> Option<u64> {
    let fields = head.strip_prefix(b"XFSB")?;
    let (block_size, blocks) = (u32::from_be_bytes(field(fields, 0)?), u64::from_be_bytes(field(fields, 4)?));
    blocks.checked_mul(block_size.into())
}
