//! Lists the blocks that a pool depends on, by kind, so that a test can damage each kind.

use ballast_api::VolumeId;

use super::Pool;
use crate::blockmap::HEAD;
use crate::engine::paging;
use crate::error::PoolError;
use crate::format::batch::{peek_blocks, peek_seq};
use crate::format::label::LABEL_OFFSETS;
use crate::format::leaf::LEAF_BLOCKS;
use crate::format::root::leaf_of_key;
use crate::format::superblock::SUPERBLOCK_OFFSETS;
use crate::format::tree::HEAD_OFFSETS;
use crate::format::{BLOCK, split_block};
use crate::meta::PageUse;

/// What a block holds. `docs/internals/format.md` describes each kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BlockKind {
    /// A copy of the label.
    Label,
    /// A slot of the superblock.
    Superblock,
    /// A copy of a head of the metadata store.
    Head,
    /// A page of that store's bitmap.
    PageBitmap,
    /// A node of that store, with its small values.
    Node,
    /// A page of a large value, by the first letter of its key.
    Value(char),
    /// The start of a journal batch that a replay reads.
    Batch,
    /// Payload that the volume shows.
    Payload,
    /// Payload that only snapshots show.
    SnapshotPayload,
    /// Payload of the last entry that writes.
    LastPayload,
}

/// A block of a pool's first device.
#[derive(Clone, Debug)]
pub struct StoredBlock {
    /// What it holds.
    pub kind: BlockKind,
    /// In bytes.
    pub offset: u64,
    /// The blocks of the volume that it holds or maps.
    pub covers: std::ops::Range<u64>,
}

impl Pool {
    /// The pool's own blocks, and the payload of one volume.
    #[doc(hidden)]
    pub fn census(&self, volume: VolumeId) -> Result<Vec<StoredBlock>, PoolError> {
        let engine = self.engine();
        let own = |kind, offset| StoredBlock { kind, offset, covers: 0..0 };
        let mut all = Vec::from_iter(LABEL_OFFSETS.map(|offset| own(BlockKind::Label, offset)));
        all.extend(SUPERBLOCK_OFFSETS.map(|offset| own(BlockKind::Superblock, offset)));
        all.extend(HEAD_OFFSETS.into_iter().flatten().map(|offset| own(BlockKind::Head, offset)));
        for (offset, used_for) in engine.meta.census()? {
            all.push(match used_for {
                PageUse::Bitmap => own(BlockKind::PageBitmap, offset),
                PageUse::Node => own(BlockKind::Node, offset),
                PageUse::Value(key) => {
                    let leaf = leaf_of_key(&key).filter(|_| b"LO".contains(&key[0]));
                    let covers = leaf.map_or(0..0, |(number, _)| number * LEAF_BLOCKS..(number + 1) * LEAF_BLOCKS);
                    StoredBlock { kind: BlockKind::Value(key[0].into()), offset, covers }
                }
            });
        }
        all.extend(self.live_batches()?.into_iter().map(|offset| own(BlockKind::Batch, offset)));
        all.extend(self.payload(volume)?);
        Ok(all)
    }

    /// Their offsets, oldest first.
    fn live_batches(&self) -> Result<Vec<u64>, PoolError> {
        let (engine, mut block) = (self.engine(), vec![0; BLOCK as usize]);
        let (journal, layout) = (engine.state().journal().clone(), engine.devices.layout(0));
        let live = journal.durable().seq + 1 - journal.live_batches()..=journal.durable().seq;
        let mut found = Vec::new();
        for offset in (layout.journal_offset..layout.journal_offset + layout.journal_bytes).step_by(BLOCK as usize) {
            engine.devices[0].read_at(offset, &mut block)?;
            let seq = peek_blocks(&block, journal.pool_hash()).and(peek_seq(&block));
            found.extend(seq.filter(|seq| live.contains(seq)).map(|seq| (seq, offset)));
        }
        found.sort_unstable();
        Ok(found.into_iter().map(|(_, offset)| offset).collect())
    }

    fn payload(&self, volume: VolumeId) -> Result<Vec<StoredBlock>, PoolError> {
        let engine = self.engine();
        let stored = |kind, lba, addr| StoredBlock { kind, offset: split_block(addr).1 * BLOCK, covers: lba..lba + 1 };
        let (slot, leaves, mut all) = {
            let state = engine.state();
            let rs = state.replicas().live(state.replicas().slot_of(volume)?)?;
            let last = rs.log().entries().rfind(|entry| entry.blocks() > 0);
            let blocks = last.into_iter().flat_map(|entry| entry.stored().op.blocks(0));
            let all = Vec::from_iter(blocks.map(|(lba, block)| stored(BlockKind::LastPayload, lba, block.addr())));
            (rs.slot(), rs.capacity().div_ceil(LEAF_BLOCKS), all)
        };
        for number in 0..leaves {
            paging::with_views(engine, slot, number, |_, views| {
                let head = views.iter().find(|(generation, _)| *generation == HEAD).map(|(_, leaf)| leaf);
                for (at, entry) in paging::distinct_entries(views) {
                    let is_live = head.is_some_and(|leaf| leaf.entries[at].addr() == entry.addr());
                    let kind = if is_live { BlockKind::Payload } else { BlockKind::SnapshotPayload };
                    all.push(stored(kind, number * LEAF_BLOCKS + at as u64, entry.addr()));
                }
            })?;
        }
        Ok(all)
    }
}
