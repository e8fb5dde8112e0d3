//! Repairing a replica's damaged map leaves with copies from other replicas.

use ballast_api::{Lba, SnapshotId};

use super::Replica;
use crate::error::PoolError;
use crate::format::checksum::UNKNOWN_CRC;
use crate::format::leaf::LEAF_BLOCKS;
use crate::replica::leaf_repair::{self, FilledLeaf, LeafCopy, LeafGap};

#[doc(hidden)]
impl Replica {
    /// The first block of each leaf that [`Replica::known_damage`] lists as damaged or as having lost blocks.
    pub fn damaged_leaves(&self) -> Vec<Lba> {
        let known = self.known_damage().into_iter().filter(|(_, crc)| *crc == UNKNOWN_CRC);
        let mut firsts = Vec::from_iter(known.map(|(lba, _)| Lba(lba.0 - lba.0 % LEAF_BLOCKS)));
        firsts.dedup();
        firsts
    }

    /// The versions of this block's leaf that need a repair, in the order in which to repair them.
    pub async fn leaf_gaps(&self, lba: Lba) -> Result<Vec<LeafGap>, PoolError> {
        self.blocking(move |engine, slot| leaf_repair::gaps(engine, slot, lba.0 / LEAF_BLOCKS)).await
    }

    /// This block's leaf in a snapshot or in the volume, for another replica. `None` unless all its blocks are intact.
    pub async fn copy_of_leaf(&self, lba: Lba, snapshot: Option<SnapshotId>) -> Result<Option<LeafCopy>, PoolError> {
        let capacity = self.config().blocks.0;
        if lba.0 >= capacity {
            return Err(PoolError::OutOfRange { lba: lba.0, count: 1, capacity });
        }
        self.blocking(move |engine, slot| leaf_repair::copy(engine, slot, lba.0 / LEAF_BLOCKS, snapshot)).await
    }

    /// Fills a gap durably. Returns `false` if it stays. `last` carries the result to the leaf's next gap.
    pub async fn fill_leaf(&self, gap: LeafGap, copy: LeafCopy, last: &mut FilledLeaf) -> Result<bool, PoolError> {
        let mut carried = std::mem::take(last);
        let is_filled;
        (is_filled, *last) =
            self.blocking(move |engine, _| Ok((gap.fill(engine, &copy, &mut carried)?, carried))).await?;
        Ok(is_filled)
    }
}
