//! Frees chunks by moving their scattered blocks into the gaps of other chunks.
//!
//! There is no map from addresses to volumes, so a compaction first reads all leaves to find the owners of
//! its candidates. It then empties only chunks whose blocks can all move, the emptiest first. That writes
//! at most as much as it frees.

use std::collections::{BTreeMap, BTreeSet};

use crate::alloc::{CHUNK_BLOCKS, Fit, LONG_RUN};
use crate::blockmap::HEAD;
use crate::engine::scans::{SEGMENT_BLOCKS, Segment};
use crate::engine::{Engine, paging};
use crate::error::Result;
use crate::format::leaf::LEAF_BLOCKS;
use crate::replica::relocate::{self, Begun};

/// The chunks that one compaction considers (1 GiB). Their owners take at most 6 MiB of memory.
const CANDIDATES: usize = 4096;
/// Leaves that are listed at once.
const LISTED_LEAVES: u64 = 4096;
/// Leaves that one step reads.
const STEP_LEAVES: usize = 16;

/// A region of a device.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Position {
    device: usize,
    region: u32,
}

#[derive(Default)]
struct Candidate {
    used: u32,
    /// The segment of each block that can move.
    owners: Vec<Segment>,
}

pub(super) struct Compaction {
    /// The blocks to free.
    goal: u64,
    /// By their first address. After the survey, only the chunks that are being emptied remain.
    chunks: BTreeMap<u64, Candidate>,
    /// The slots to survey, each with the range of leaves that is not listed yet.
    slots: Vec<(u32, std::ops::Range<u64>)>,
    /// Listed leaves of the last slot.
    leaves: BTreeSet<u64>,
    /// The segments to move blocks of. `None` during the survey.
    segments: Option<BTreeSet<Segment>>,
}

impl Compaction {
    /// Takes its candidates from `position` on, and advances that.
    pub(super) fn new(engine: &Engine, position: &mut Position, goal: u64) -> Self {
        let mut chunks = BTreeMap::new();
        // Full chunks are needed when all gaps are beside blocks that cannot move, such as those of the log.
        for are_full in [false, true] {
            let start = *position;
            while chunks.len() < CANDIDATES {
                let state = engine.state();
                let found = state.bitmap().used_chunks(position.device, position.region, are_full);
                chunks
                    .extend(found.iter().map(|chunk| (chunk.addr, Candidate { used: chunk.used, owners: Vec::new() })));
                position.region += 1;
                if position.region == state.bitmap().regions(position.device) {
                    *position = Position { device: (position.device + 1) % state.bitmap().device_count(), region: 0 };
                }
                if *position == start {
                    break;
                }
            }
        }
        let state = engine.state();
        let replicas = state.replicas().values().filter(|rs| rs.movable_births().is_some());
        let mut slots: Vec<_> = replicas.map(|rs| (rs.slot(), 0..rs.capacity().div_ceil(LEAF_BLOCKS))).collect();
        slots.sort_unstable_by_key(|(slot, _)| *slot);
        Self { goal, chunks, slots, leaves: BTreeSet::new(), segments: None }
    }

    /// Returns the blocks that it moved, or `None` if only [`Self::finish`] remains. After an error, the next
    /// step goes on with other work.
    pub(super) fn step(&mut self, engine: &Engine) -> Result<Option<u64>> {
        let Some(segments) = &mut self.segments else {
            return (0..STEP_LEAVES).try_for_each(|_| self.survey(engine)).map(|()| Some(0));
        };
        let Some(segment) = segments.pop_first() else { return Ok(None) };
        let select = |blocks: &mut relocate::Blocks| blocks.retain(|(_, entry)| self.chunk_of(entry.addr()).is_some());
        match relocate::begin(engine, segment, Fit::Gaps, select)? {
            Begun::Copied(copies) => copies.finish().map(Some),
            Begun::Nothing => Ok(Some(0)),
            Begun::NoSpace => {
                self.segments = Some(BTreeSet::new());
                Ok(None)
            }
        }
    }

    /// The candidate that contains a block.
    fn chunk_of(&self, addr: u64) -> Option<u64> {
        self.chunks.range(addr.saturating_sub(CHUNK_BLOCKS - 1)..=addr).next().map(|(first, _)| *first)
    }

    /// Reads one leaf, lists the next ones, or ends the survey.
    fn survey(&mut self, engine: &Engine) -> Result<()> {
        let Some((slot, unlisted)) = self.slots.last_mut() else {
            self.choose(engine);
            return Ok(());
        };
        let slot = *slot;
        let Some(number) = self.leaves.pop_first() else {
            let listed = unlisted.start..unlisted.end.min(unlisted.start + LISTED_LEAVES);
            unlisted.start = listed.end;
            if listed.is_empty() {
                self.slots.pop();
            } else {
                self.leaves = paging::leaves_of_view(engine, slot, listed)?;
            }
            return Ok(());
        };
        let (_, leaf) = paging::view_leaf(engine, slot, HEAD, number)?;
        for lba in (number * LEAF_BLOCKS..(number + 1) * LEAF_BLOCKS).step_by(SEGMENT_BLOCKS as usize) {
            let segment = Segment::containing(slot, lba);
            let blocks = relocate::movable(engine.state().replicas().live(slot)?, segment, &leaf);
            // A long run keeps its chunk, because moving it into gaps would fragment it.
            let runs = blocks.chunk_by(relocate::is_run);
            for (_, entry) in runs.filter(|run| (run.len() as u64) < LONG_RUN).flatten() {
                if let Some(chunk) = self.chunk_of(entry.addr()).and_then(|first| self.chunks.get_mut(&first)) {
                    chunk.owners.push(segment);
                }
            }
        }
        Ok(())
    }

    /// Selects the chunks to empty.
    fn choose(&mut self, engine: &Engine) {
        if self.segments.is_some() {
            return;
        }
        let mut chosen: Vec<(u64, Candidate)> = std::mem::take(&mut self.chunks).into_iter().collect();
        chosen.retain(|(_, chunk)| chunk.owners.len() == chunk.used as usize);
        chosen.sort_by_key(|(_, chunk)| chunk.used);
        chosen.truncate((self.goal / CHUNK_BLOCKS) as usize);
        self.segments = Some(chosen.iter_mut().flat_map(|(_, chunk)| std::mem::take(&mut chunk.owners)).collect());
        let mut state = engine.state();
        chosen.iter().for_each(|(addr, _)| _ = state.set_draining(*addr, true));
        self.chunks = chosen.into_iter().collect();
    }

    /// Returns the blocks in the chunks that are free now. A checkpoint must have followed the last move.
    pub(super) fn finish(self, engine: &Engine) -> u64 {
        let mut state = engine.state();
        self.chunks.keys().filter(|addr| state.set_draining(**addr, false)).count() as u64 * CHUNK_BLOCKS
    }
}
