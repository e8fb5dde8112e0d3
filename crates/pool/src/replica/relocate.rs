//! Copies blocks of a volume to other addresses. `state/relocation.rs` explains why that is safe.

use std::ops::Deref;

use ballast_api::BLOCK_SIZE;

use super::read;
use crate::alloc::Fit;
use crate::blockmap::HEAD;
use crate::device::Purpose;
use crate::engine::scans::{SEGMENT_BLOCKS, Segment};
use crate::engine::{Engine, paging};
use crate::error::Result;
use crate::format::leaf::{LEAF_BLOCKS, Leaf, MapEntry};
use crate::format::{BLOCK, Extent, split_block};
use crate::state::{Move, ReplicaState};

/// The address in the volume and the entry of each block.
pub(crate) type Blocks = Vec<(u64, MapEntry)>;

/// The blocks of a segment that nothing but the head refers to. `leaf` is the segment's leaf.
pub(crate) fn movable(rs: &ReplicaState, segment: Segment, leaf: &Leaf) -> Blocks {
    let Some(births) = rs.movable_births() else { return Vec::new() };
    let entries = &leaf.entries[(segment.first_lba() % LEAF_BLOCKS) as usize..][..SEGMENT_BLOCKS as usize];
    let blocks = (segment.first_lba()..).zip(entries.iter().copied());
    blocks.filter(|(_, entry)| entry.is_some() && births.contains(&entry.birth())).collect()
}

/// Whether the second block follows the first, both in the volume and on the device.
pub(crate) fn is_run(first: &(u64, MapEntry), second: &(u64, MapEntry)) -> bool {
    first.0 + 1 == second.0 && first.1.addr() + 1 == second.1.addr()
}

/// How many blocks [`begin`] would copy.
pub(crate) fn would_move(engine: &Engine, segment: Segment, select: impl FnOnce(&mut Blocks)) -> Result<u64> {
    let (_, leaf) = paging::view_leaf(engine, segment.slot, HEAD, segment.first_lba() / LEAF_BLOCKS)?;
    let mut blocks = movable(engine.state().replicas().live(segment.slot)?, segment, &leaf);
    select(&mut blocks);
    Ok(blocks.len() as u64)
}

pub(crate) enum Begun<E: Deref<Target = Engine>> {
    Copied(Copies<E>),
    Nothing,
    NoSpace,
}

/// Copies that are written, and not mapped yet. Dropping them frees their blocks.
pub(crate) struct Copies<E: Deref<Target = Engine>> {
    engine: E,
    segment: Segment,
    /// The originals. A pinned address is not reused, so it identifies its block.
    pinned: Vec<u64>,
    moves: Vec<Move>,
}

/// Copies the movable blocks of a segment that `select` keeps. It runs under the pool's lock.
pub(crate) fn begin<E: Deref<Target = Engine>>(
    engine: E,
    segment: Segment,
    fit: Fit,
    select: impl FnOnce(&mut Blocks),
) -> Result<Begun<E>> {
    let number = segment.first_lba() / LEAF_BLOCKS;
    paging::load_leaf(&engine, segment.slot, number)?;
    let (pinned, moves, extents) = {
        let mut state = engine.state();
        state.check()?;
        let rs = state.replicas().live(segment.slot)?;
        let mut blocks = rs.map().leaf(number).map(|leaf| movable(rs, segment, leaf)).unwrap_or_default();
        select(&mut blocks);
        if blocks.is_empty() {
            return Ok(Begun::Nothing);
        }
        // Compaction finds a gap for each run, so that it does not split database pages.
        let runs = blocks.chunk_by(|a, b| fit != Fit::Gaps || is_run(a, b));
        let runs: Vec<u64> = runs.map(|run| run.len() as u64).collect();
        let Some(extents) = state.allocate_copies(fit, &runs) else { return Ok(Begun::NoSpace) };
        let pinned: Vec<u64> = blocks.iter().map(|(_, entry)| entry.addr()).collect();
        state.pin(&pinned);
        let addresses = extents.iter().flat_map(|extent| extent.addr..extent.addr + u64::from(extent.len));
        (pinned, blocks.into_iter().zip(addresses).map(|((lba, entry), to)| Move { lba, entry, to }).collect(), extents)
    };
    let mut copies = Copies { engine, segment, pinned, moves };
    copies.write(&extents)?;
    Ok(Begun::Copied(copies))
}

/// Moves a block off a sector that stays unreadable, from its spare copy. A block that a snapshot or the
/// log refers to cannot move.
pub(crate) fn off_bad_sector(engine: &Engine, slot: u32, lba: u64) -> Result<()> {
    let select = |blocks: &mut Blocks| blocks.retain(|(at, _)| *at == lba);
    if let Begun::Copied(copies) = begin(engine, Segment::containing(slot, lba), Fit::Any, select)? {
        copies.finish()?;
    }
    Ok(())
}

impl<E: Deref<Target = Engine>> Copies<E> {
    /// Writes the copies and reads them back. A block that is then wrong on any mirror leg does not move: either
    /// its original is damaged and awaits repair, or the device has lost the write.
    fn write(&mut self, extents: &[Extent]) -> Result<()> {
        let engine = &*self.engine;
        let mut buf = read::scan_into_buffer(engine, &self.pinned)?;
        let entries = self.moves.iter().map(|next| (next.lba, next.entry));
        engine.cache.spares.fill(self.segment.slot, entries, buf.as_mut_slice());
        let data = buf.into_bytes();
        let mut writes = vec![Vec::new(); engine.devices.len()];
        let mut rest = &data[..];
        for extent in extents {
            let ((device, block), bytes);
            ((device, block), (bytes, rest)) =
                (split_block(extent.addr), rest.split_at(extent.len as usize * BLOCK_SIZE));
            writes[device].push((block * BLOCK, bytes));
        }
        let mut lost = Vec::new();
        for (number, writes) in writes.iter().enumerate().filter(|(_, writes)| !writes.is_empty()) {
            let written = engine.devices[number].write_many(writes, |_| Purpose::Relocation);
            written.inspect_err(|error| engine.fault(&error.to_string()))?;
            lost.extend(engine.devices[number].lost_writes(writes).into_iter().map(|block| (number, block)));
        }
        let mut originals = data.as_chunks::<BLOCK_SIZE>().0.iter();
        let is_bad = |next: &mut Move| {
            !originals.next().is_some_and(|data| next.entry.matches(data)) || lost.contains(&split_block(next.to))
        };
        let bad: Vec<u64> = self.moves.extract_if(.., is_bad).map(|bad| bad.to).collect();
        if !bad.is_empty() {
            tracing::warn!(
                blocks = bad.len(),
                lost_writes = lost.len(),
                "blocks failed verification and were not moved"
            );
            engine.state().release_unlogged(bad.into_iter());
        }
        Ok(())
    }

    /// Maps the copies of the blocks that have not changed meanwhile. Returns their number.
    pub(crate) fn finish(mut self) -> Result<u64> {
        let before = self.moves.len();
        // A version that a rollback discarded may be cached with the copy's address and the same CRC.
        self.engine.cache.evict(self.segment.slot, self.moves.iter().map(|next| next.lba));
        paging::load_leaf(&self.engine, self.segment.slot, self.segment.first_lba() / LEAF_BLOCKS)?;
        self.engine.state().relocate(self.segment.slot, &mut self.moves)?;
        Ok((before - self.moves.len()) as u64)
    }
}

impl<E: Deref<Target = Engine>> Drop for Copies<E> {
    fn drop(&mut self) {
        let mut state = self.engine.state();
        state.release_unlogged(self.moves.iter().map(|unused| unused.to));
        state.unpin(&self.pinned);
    }
}
