//! Compressed groups of file names. A pod has no scratch space, so the names that a walk needs later stay in memory.

use std::io;

/// Reading one name decompresses its whole group.
pub(super) const GROUP: usize = 64;
const LEVEL: i32 = 1;

/// A Zstandard frame of names, each after its length as a little-endian `u32`.
pub(super) struct Packed {
    frame: Box<[u8]>,
    plain_len: usize,
}

impl Packed {
    pub(super) fn new(names: &[Vec<u8>]) -> io::Result<Self> {
        let mut plain = Vec::new();
        for name in names {
            plain.extend_from_slice(&(name.len() as u32).to_le_bytes());
            plain.extend_from_slice(name);
        }
        // Copied, because an allocator may shrink a buffer without freeing the rest.
        Ok(Self { frame: zstd::bulk::compress(&plain, LEVEL)?.as_slice().into(), plain_len: plain.len() })
    }

    pub(super) fn names(&self) -> io::Result<Vec<Vec<u8>>> {
        let plain = zstd::bulk::decompress(&self.frame, self.plain_len)?;
        let mut names = Vec::with_capacity(GROUP);
        let mut rest = plain.as_slice();
        while let Some((len, after)) = rest.split_first_chunk() {
            let (name, after) = after.split_at(u32::from_le_bytes(*len) as usize);
            names.push(name.to_vec());
            rest = after;
        }
        Ok(names)
    }

    /// In bytes.
    pub(super) fn memory(&self) -> usize {
        size_of::<Self>() + self.frame.len()
    }
}
