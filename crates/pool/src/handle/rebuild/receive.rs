//! Applies a pass to a replica in place.
//!
//! None of this is journalled. A change becomes durable with the next checkpoint, and the block
//! that it replaces is not reused before then.

use std::collections::BTreeSet;
use std::iter::{Enumerate, Skip};
use std::ops::Range;
use std::sync::Arc;
use std::vec::IntoIter;

use ballast_api::BLOCK_SIZE;
use bytes::Bytes;

use super::plan::next_pass;
use super::{Offer, Piece, RebuildError, Request, Segment, SharedOrigin};
use crate::blockmap::HEAD;
use crate::engine::{Engine, backpressure, checkpoint, commit, paging};
use crate::error::{PoolError, Result};
use crate::format::checksum::is_lost_block;
use crate::format::leaf::{LEAF_BLOCKS, MapEntry};
use crate::format::lineage::Visibility;
use crate::handle::Replica;
use crate::replica::install;
use crate::state::{PassId, ReplicaState, State};
use crate::types::{LogMark, MAX_RECORD_BLOCKS, SnapshotInfo, SpaceLimit};

/// Holes that touch more leaves than this are matched with a listing of the leaves that exist.
const FEW_LEAVES: usize = 512;

/// The receiving end of one pass. Starting another pass invalidates it.
#[derive(Debug)]
pub struct Receiver {
    replica: Replica,
    pass: PassId,
    /// The snapshot to take at the end; `None` for the live volume.
    snapshot: Option<SnapshotInfo>,
    /// The offer's later snapshots, with their positions.
    later: Skip<Enumerate<IntoIter<SnapshotInfo>>>,
    index: u64,
    next: u64,
    /// The needed and the free blocks when an earlier piece did not fit. The rest of the pass then only frees space.
    shortage: Option<(u64, u64)>,
}

impl Receiver {
    /// Marks `replica` as being rebuilt, durably, and chooses the next pass. If the pool cannot
    /// hold the result, nothing is changed.
    pub async fn begin(replica: &Replica, offer: Offer) -> Result<(Self, Request), RebuildError> {
        Self::begin_beside(replica, offer, None, false).await
    }

    /// Like [`Self::begin`], but changes nothing and fails with [`RebuildError::NotInPlace`] if the replica
    /// holds blocks and would have to start empty. One of them may be a last good copy.
    pub async fn begin_in_place(replica: &Replica, offer: Offer) -> Result<(Self, Request), RebuildError> {
        Self::begin_beside(replica, offer, None, true).await
    }

    /// [`Self::begin`] or [`Self::begin_in_place`], for a replica that may share the blocks of its `origin`.
    #[doc(hidden)]
    pub async fn begin_beside(
        replica: &Replica,
        offer: Offer,
        origin: Option<SharedOrigin>,
        in_place: bool,
    ) -> Result<(Self, Request), RebuildError> {
        let engine = replica.pool().engine();
        // The origin's map may be what is damaged, and a rebuild must get past that.
        let origin = origin.filter(|_| replica.corrupt_map().is_none());
        let (mut pass, mut request) = freeze(&mut engine.state(), replica, (&offer, origin), in_place)?;
        // A rewind window makes thousands of passes, which cannot each wait for a checkpoint.
        if request.is_none() || replica.with_state(ReplicaState::continues_rebuild) != Some(true) {
            // Afterwards no journal record that changes this map is ever replayed.
            commit::wait_written(engine).await?;
            checkpoint::run_and_wait(engine).await?;
            // Otherwise a later purge could free a replaced block before the map is durable.
            engine.state().purge_applied(pass)?;
            commit::wait_written(engine).await?;
        }
        if request.is_none() {
            let base = offer.history.base;
            let empty = move |state: &mut State| {
                let origin = origin.and_then(|origin| state.find_origin(origin.volume, origin.snapshot, base));
                state.move_to_empty(pass, base, origin)
            };
            pass = pass.moved_to(change_durably(engine, empty).await?);
            let segments = replica.with_state(|rs| rs.changes().rebuild.clone()).flatten().unwrap_or_default();
            request = Some(Request { view: 0, segments });
        }
        engine.state().adopt_source(pass, offer.capacity.0, offer.rolled_back, &offer.history)?;
        replica.request_checkpoint();
        let request = request.unwrap_or_default();
        let (snapshot, index) = (offer.history.snapshots.get(request.view).cloned(), offer.index_of(request.view));
        let later = offer.history.snapshots.into_iter().enumerate().skip(request.view + 1);
        Ok((Self { replica: replica.clone(), pass, snapshot, later, index, next: 0, shortage: None }, request))
    }

    /// After a complete pass, starts the one over the offer's next snapshot, which must be number `view`.
    pub fn advance(&mut self, view: usize) -> Result<(), RebuildError> {
        match self.later.next() {
            Some((position, snapshot)) if position == view && self.next == u64::MAX => {
                self.index = snapshot.mark.index;
                self.snapshot = Some(snapshot);
                self.next = 0;
                Ok(())
            }
            _ => {
                self.later.by_ref().for_each(drop);
                Err(PoolError::invalid("a pass of a rebuild is out of order").into())
            }
        }
    }

    /// Applies the next piece. The last piece of a snapshot's pass takes that snapshot.
    ///
    /// A lack of space may be reported only for the last piece. The blocks that were trimmed at higher addresses are
    /// unmapped first, because the next pass may need their space.
    pub async fn write(&mut self, mut piece: Piece) -> Result<(), RebuildError> {
        self.check(&piece)?;
        let (engine, pass, end) = (self.replica.pool().engine(), self.pass, piece.range.end);
        if self.shortage.is_some() {
            piece.blocks.clear();
        }
        match engine.blocking(move |engine| write_piece(engine, pass, &piece)).await {
            Ok(()) => {}
            Err(PoolError::NoSpace { needed, free, limit: SpaceLimit::Blocks })
                if self.has_blocks_from(end).await? =>
            {
                self.shortage = Some((needed, free));
            }
            Err(error) => {
                engine.state().fail_piece(pass, &error)?;
                return Err(error.into());
            }
        }
        if let Some((needed, free)) = self.shortage {
            if end == u64::MAX {
                return Err(PoolError::no_space(needed, free).into());
            }
            self.next = end;
            return Ok(());
        }
        let snapshot = self.snapshot.as_ref().filter(|_| end == u64::MAX);
        let wants_checkpoint = engine.state().finish_piece(pass, Segment { end, index: self.index }, snapshot)?;
        self.next = end;
        if wants_checkpoint {
            engine.signals.checkpointer.notify_all();
        }
        Ok(())
    }

    async fn has_blocks_from(&self, lba: u64) -> Result<bool> {
        let (slot, leaves) =
            (self.pass.slot(), lba / LEAF_BLOCKS..self.replica.config().blocks.0.div_ceil(LEAF_BLOCKS));
        let list =
            move |engine: &Engine| Ok(!leaves.is_empty() && !paging::leaves_of_view(engine, slot, leaves)?.is_empty());
        self.replica.pool().engine().blocking(list).await
    }

    fn check(&self, piece: &Piece) -> Result<()> {
        let Piece { range, holes, blocks, payload, .. } = piece;
        let inside = range.start..range.end.min(self.replica.config().blocks.0);
        let is_own = |rs: &ReplicaState| blocks.iter().all(|block| !rs.map().lineage().is_inherited(block.birth));
        let well_formed = range.start == self.next
            && self.replica.with_state(is_own) != Some(false)
            && !range.is_empty()
            && (range.end == u64::MAX || range.end.is_multiple_of(LEAF_BLOCKS))
            && payload.len() == blocks.len() * BLOCK_SIZE
            && blocks.iter().all(|block| inside.contains(&block.lba))
            && holes.iter().all(|hole| inside.start <= hole.start && hole.start < hole.end && hole.end <= inside.end)
            && holes.is_sorted_by(|a, b| a.end <= b.start);
        if !well_formed {
            return Err(PoolError::invalid("a piece of a rebuild is malformed or out of order"));
        }
        match blocks
            .iter()
            .zip(payload.chunks(BLOCK_SIZE))
            .find(|(block, data)| crc32fast::hash(data) != block.crc && !is_lost_block(data, block.crc))
        {
            Some((block, _)) => Err(PoolError::PayloadMismatch { lba: block.lba, volume: self.replica.volume() }),
            None => Ok(()),
        }
    }
}

impl Replica {
    /// Ends a rebuild whose last pass started at `at`. The log is then empty and applied up to
    /// there. Durable on return.
    pub async fn finish_rebuild(&self, at: LogMark, state: Bytes) -> Result<(), PoolError> {
        let (engine, slot) = (self.pool().engine(), self.slot());
        commit::wait_written(engine).await?;
        change_durably(engine, move |pool| pool.finish_rebuild(slot, at, state).map(|()| slot)).await.map(drop)
    }
}

/// Stops the replica's log and decides whether its contents can be kept.
fn freeze(
    state: &mut State,
    replica: &Replica,
    (offer, origin): (&Offer, Option<SharedOrigin>),
    in_place: bool,
) -> Result<(PassId, Option<Request>), RebuildError> {
    state.check()?;
    let slot = state.replicas().slot_of(replica.volume())?;
    let rs = state.replicas().live(slot)?;
    if offer.applied.index < rs.changes().newest {
        return Err(RebuildError::SourceBehind(rs.changes().newest));
    }
    let has_entry = rs.entry(offer.applied.index).is_some_and(|entry| entry.stored().mark == offer.applied);
    let is_read = rs.map().lineage().snapshots.iter().any(|s| s.visibility == Visibility::Held);
    if has_entry
        || rs.applied_index() >= Some(offer.applied.index)
        || is_read
        || rs.is_bulk_applying()
        || rs.is_installing()
    {
        return Err(RebuildError::Changed);
    }
    let own = rs.map().lineage().history();
    let whole = || rs.applied().map(|mark| vec![Segment { end: u64::MAX, index: mark.index }]);
    let segments = rs.changes().rebuild.clone().or_else(whole);
    let newest = rs.changes().newest.max(rs.applied_index().unwrap_or(0));
    // Without a segment, the map may still be the one that a crash kept from being emptied.
    let usable = segments.as_ref().filter(|segments| !segments.is_empty() && rs.map_fault().is_none());
    // A source that names no origin would send the shared blocks too.
    let usable = usable.filter(|segments| origin.is_some() || !segments.iter().any(Segment::is_origin));
    let request = usable.and_then(|segments| next_pass(offer, &own, segments, newest));

    let lost = if request.is_some() { 0 } else { rs.map().lineage().inherited };
    let is_shared = |it: &SharedOrigin| state.find_origin(it.volume, it.snapshot, offer.history.base).is_some();
    let shared = origin.filter(|origin| request.is_none() && is_shared(origin)).map_or(0, |origin| origin.blocks);
    let present = rs.map().mapped() + rs.map().lineage().held + rs.log().log_only() - lost + shared;
    let needed = offer.blocks.saturating_sub(present);
    let holds_blocks = rs.map().mapped() + rs.map().lineage().held > 0;
    state.unpromised_availability(needed)?;
    if request.is_none() && holds_blocks && in_place {
        return Err(RebuildError::NotInPlace);
    }

    let kept = request.as_ref().map(|request| request.segments.clone()).unwrap_or_default();
    Ok((state.begin_pass(slot, kept, offer.applied.index)?, request))
}

/// Makes a change that starts an install in the slot that it returns, and checkpoints it.
async fn change_durably(
    engine: &Arc<Engine>,
    change: impl FnOnce(&mut State) -> Result<u32> + Send + 'static,
) -> Result<u32> {
    let run = |engine: &Engine| {
        let _exclusive = engine.exclude_checkpoints();
        let slot = change(&mut engine.state())?;
        install::checkpoint(engine, slot).map(|()| slot)
    };
    engine.blocking(run).await
}

fn write_piece(engine: &Engine, pass: PassId, piece: &Piece) -> Result<()> {
    engine.state().begin_piece(pass, piece.newest, piece.exact_after)?;
    unmap_holes(engine, pass, piece)?;
    for (blocks, data) in
        piece.blocks.chunks(MAX_RECORD_BLOCKS).zip(piece.payload.chunks(MAX_RECORD_BLOCKS * BLOCK_SIZE))
    {
        let sums = blocks.iter().map(|block| (block.lba, block.birth, block.crc));
        let entries = install::write_blocks(engine, sums, data)?;
        engine.cache.evict(pass.slot(), blocks.iter().map(|block| block.lba));
        let mut mapped = 0;
        for in_leaf in entries.chunk_by(|a, b| a.0 / LEAF_BLOCKS == b.0 / LEAF_BLOCKS) {
            if let Err(error) = map_in_leaf(engine, pass, in_leaf) {
                engine.state().release_unlogged(entries[mapped..].iter().map(|(_, entry)| entry.addr()));
                return Err(error);
            }
            mapped += in_leaf.len();
        }
    }
    Ok(())
}

fn unmap_holes(engine: &Engine, pass: PassId, piece: &Piece) -> Result<()> {
    let holes = &piece.holes;
    let (Some(first), Some(last)) = (holes.first(), holes.last()) else { return Ok(()) };
    let is_hole =
        |lba: &u64| holes.get(holes.partition_point(|hole| hole.end <= *lba)).is_some_and(|hole| hole.contains(lba));
    let leaves = |blocks: Range<u64>| blocks.start / LEAF_BLOCKS..blocks.end.div_ceil(LEAF_BLOCKS);
    let mut numbers = BTreeSet::new();
    if !holes.iter().cloned().flat_map(leaves).all(|number| !numbers.insert(number) || numbers.len() <= FEW_LEAVES) {
        numbers = paging::leaves_of_view(engine, pass.slot(), leaves(first.start..last.end))?;
    }
    for number in numbers {
        let (_, leaf) = paging::view_leaf(engine, pass.slot(), HEAD, number)?;
        let trimmed = leaf.present().map(|(at, _)| number * LEAF_BLOCKS + at as u64).filter(is_hole);
        map_in_leaf(engine, pass, &trimmed.map(|lba| (lba, MapEntry::default())).collect::<Vec<_>>())?;
    }
    Ok(())
}

/// Changes entries of one leaf, all or none.
fn map_in_leaf(engine: &Engine, pass: PassId, entries: &[(u64, MapEntry)]) -> Result<()> {
    let Some(number) = entries.first().map(|(lba, _)| lba / LEAF_BLOCKS) else { return Ok(()) };
    backpressure::wait_for_clean_leaves(engine)?;
    loop {
        paging::load_leaf(engine, pass.slot(), number)?;
        if backpressure::wait_for_space(engine, 0, State::availability)?.map_rebuilt(pass, number, entries)? {
            return Ok(());
        }
    }
}
