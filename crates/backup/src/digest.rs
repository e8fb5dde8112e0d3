//! A digest of content that does not depend on how its zeroes are stored.

use data_encoding::HEXLOWER;
use ring::digest::{Context, SHA256};

use crate::volume::BLOCK;

static ZEROES: [u8; BLOCK as usize] = [0; BLOCK as usize];

/// The SHA-256 of each block that is not all zeroes, preceded by its offset as a little-endian `u64`.
#[derive(Clone)]
pub struct Digest(Context);

impl Default for Digest {
    fn default() -> Self {
        Self(Context::new(&SHA256))
    }
}

impl Digest {
    /// Adds bytes at a block's offset, beyond all earlier ones. A partial last block is padded with zeroes.
    pub fn update(&mut self, offset: u64, bytes: &[u8]) {
        debug_assert!(offset.is_multiple_of(BLOCK));
        for (block, offset) in bytes.chunks(ZEROES.len()).zip((offset..).step_by(ZEROES.len())) {
            if *block != ZEROES[..block.len()] {
                self.0.update(&offset.to_le_bytes());
                self.0.update(block);
                self.0.update(&ZEROES[block.len()..]);
            }
        }
    }

    /// 64 hexadecimal digits.
    pub fn finish(self) -> String {
        HEXLOWER.encode(self.0.finish().as_ref())
    }
}

impl std::fmt::Debug for Digest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Digest").finish_non_exhaustive()
    }
}
