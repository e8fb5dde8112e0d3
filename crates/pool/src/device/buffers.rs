//! Reuses the buffers of direct reads, so that they need no zeroing.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ballast_api::BLOCK_SIZE;
use bytes::Bytes;

use super::aligned::AlignedBuf;

/// Sizes are powers of two, from one block to 1 MiB.
const SIZES: usize = 9;
/// The most idle buffers of one size, and the most bytes in them.
const IDLE_BUFFERS: usize = 64;
const IDLE_BYTES: usize = 2 << 20;

#[derive(Default)]
pub(crate) struct Buffers([Mutex<Vec<AlignedBuf>>; SIZES]);

impl Buffers {
    fn idle(&self, len: usize) -> Option<MutexGuard<'_, Vec<AlignedBuf>>> {
        let size = len.div_ceil(BLOCK_SIZE).next_power_of_two().ilog2();
        Some(self.0.get(size as usize)?.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// A buffer of at least `len` bytes. It may hold another volume's data, so the caller must overwrite all `len`.
    pub(crate) fn take(&self, len: usize) -> AlignedBuf {
        let Some(reused) = self.idle(len).map(|mut idle| idle.pop()) else { return AlignedBuf::new(len) };
        reused.unwrap_or_else(|| AlignedBuf::new(len.max(BLOCK_SIZE).next_power_of_two()))
    }

    /// The first `len` bytes of a buffer from [`Self::take`]. It returns here when they are dropped.
    pub(crate) fn lend(self: &Arc<Self>, buffer: AlignedBuf, len: usize) -> Bytes {
        Bytes::from_owner(Loan { buffer, len, home: self.clone() })
    }
}

struct Loan {
    buffer: AlignedBuf,
    len: usize,
    home: Arc<Buffers>,
}

impl AsRef<[u8]> for Loan {
    fn as_ref(&self) -> &[u8] {
        &self.buffer.as_slice()[..self.len]
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        let size = self.buffer.as_slice().len();
        if let Some(mut idle) = self.home.idle(size)
            && idle.len() < IDLE_BUFFERS.min(IDLE_BYTES / size)
        {
            idle.push(std::mem::take(&mut self.buffer));
        }
    }
}
