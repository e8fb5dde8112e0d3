//! Buffers aligned to 4 KiB for direct I/O, without unsafe code.
//!
//! Most devices need only 512-byte alignment. Those with 4 KiB logical blocks need more, as do
//! encrypted devices with such sectors.

const ALIGN: usize = ballast_api::BLOCK_SIZE;

/// A zeroed, aligned buffer: the part of an oversized vector that starts at a 4 KiB boundary.
#[derive(Default)]
pub(crate) struct AlignedBuf {
    memory: Vec<u8>,
    start: usize,
    len: usize,
}

impl AlignedBuf {
    pub(crate) fn new(len: usize) -> Self {
        let memory = vec![0; len + ALIGN - 1];
        let start = memory.as_ptr().align_offset(ALIGN).min(ALIGN - 1);
        Self { memory, start, len }
    }

    /// A copy of the parts, one after the other. It is not zeroed first.
    pub(crate) fn concat<'a>(parts: impl Iterator<Item = &'a [u8]> + Clone) -> Self {
        let len = parts.clone().map(<[u8]>::len).sum();
        if len == 0 {
            return Self::default();
        }
        let mut memory: Vec<u8> = Vec::with_capacity(len + ALIGN - 1);
        let start = memory.as_ptr().align_offset(ALIGN).min(ALIGN - 1);
        memory.resize(start, 0);
        parts.for_each(|part| memory.extend_from_slice(part));
        Self { memory, start, len }
    }

    pub(crate) fn into_bytes(self) -> bytes::Bytes {
        bytes::Bytes::from(self.memory).slice(self.start..self.start + self.len)
    }

    pub(crate) fn as_slice(&self) -> &[u8] {
        &self.memory[self.start..self.start + self.len]
    }

    pub(crate) fn as_mut_slice(&mut self) -> &mut [u8] {
        &mut self.memory[self.start..self.start + self.len]
    }
}

pub(crate) fn is_aligned(bytes: &[u8]) -> bool {
    bytes.as_ptr().addr().is_multiple_of(ALIGN)
}
