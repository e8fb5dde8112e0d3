//! The dead list: blocks that left a volume's map while a snapshot still references them, and the
//! leaves that a generation changed for the first time. Each checkpoint appends as many pieces as
//! it needs. They are read when a snapshot is deleted.
//!
//! ```text
//! | leaves v | n x leaf v (the first one, then differences) | blocks v | n x (address 6, birth 6) | crc 4 |
//! ```

use super::codec::{Reader, put_varint, seal, unseal};

/// The most blocks, and the most leaves, of one piece.
pub(crate) const PIECE: usize = 4096;
const MAX48: u64 = (1 << 48) - 1;

/// A block that is no longer in the head.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct DeadBlock {
    pub(crate) addr: u64,
    pub(crate) birth: u64,
}

/// One stored value of the dead list.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct DeadPiece {
    /// In ascending order.
    pub(crate) leaves: Vec<u64>,
    pub(crate) blocks: Vec<DeadBlock>,
}

impl DeadPiece {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(16 + 3 * self.leaves.len() + 12 * self.blocks.len());
        put_varint(&mut out, self.leaves.len() as u64);
        let mut before = 0;
        for leaf in &self.leaves {
            put_varint(&mut out, leaf - before);
            before = *leaf;
        }
        put_varint(&mut out, self.blocks.len() as u64);
        for block in &self.blocks {
            out.extend_from_slice(&block.addr.to_le_bytes()[..6]);
            out.extend_from_slice(&block.birth.to_le_bytes()[..6]);
        }
        seal(&mut out);
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut r = Reader::new(unseal(bytes)?);
        let count = r.varint()?;
        let mut before = 0u64;
        let mut piece = Self::default();
        for _ in 0..count {
            before = before.checked_add(r.varint()?)?;
            piece.leaves.push(before);
        }
        let count = r.varint()?;
        for _ in 0..count {
            let block = DeadBlock { addr: r.uint(6)?, birth: r.uint(6)? };
            if block.addr == 0 || block.addr > MAX48 {
                return None;
            }
            piece.blocks.push(block);
        }
        r.is_empty().then_some(piece)
    }
}
