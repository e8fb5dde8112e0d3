//! Applies a pass to a replica in place.
//!
//! None of this is journalled. A change becomes durable with the next checkpoint, and the block
//! that it replaces is not reused before then.

use std::sync::Arc;

use ballast_api::BLOCK_SIZE;
use bytes::Bytes;
use tokio::sync::watch;

use super::plan::{advance, next_pass};
use super::{Offer, Piece, RebuildError, Request, Segment};
use crate::blockmap::HEAD;
use crate::engine::{Engine, backpressure, checkpoint, commit, paging};
use crate::error::{PoolError, Result};
use crate::format::checksum::{NO_HASH, is_lost_block};
use crate::format::leaf::{LEAF_BLOCKS, MapEntry};
use crate::format::lineage::Standing;
use crate::handle::Replica;
use crate::replica::install;
use crate::state::{Kind, ReplicaState, State};
use crate::types::{LogMark, MAX_RECORD_BLOCKS, SnapshotInfo};

/// Blocks between checkpoints, and so roughly what is sent again after a crash: 16 MiB.
const CHECKPOINT_BLOCKS: u64 = 4096;
/// An upper bound on the metadata that one mapped block adds.
const ENTRY_BYTES: usize = 16;

/// The receiving end of one pass. Starting another pass invalidates it.
#[derive(Debug)]
pub struct Receiver {
    replica: Replica,
    pass: PassId,
    /// The snapshot to take at the end; `None` for the live volume.
    snapshot: Option<SnapshotInfo>,
    index: u64,
    next: u64,
}

#[derive(Clone, Copy, Debug)]
struct PassId {
    slot: u32,
    number: u64,
}

impl PassId {
    fn replica(self, state: &mut State) -> Result<&mut ReplicaState> {
        state.check()?;
        state.checkpoints.note_change();
        let rs = state.replicas.live_mut(self.slot)?;
        if rs.rebuild_passes != self.number || rs.changes.rebuild.is_none() {
            return Err(PoolError::invalid("a newer rebuild pass has started"));
        }
        rs.dirty = true;
        Ok(rs)
    }
}

impl Receiver {
    /// Marks `replica` as being rebuilt, durably, and chooses the next pass. If the pool cannot
    /// hold the result, nothing is changed.
    pub async fn begin(replica: &Replica, offer: Offer) -> Result<(Self, Request), RebuildError> {
        let engine = replica.pool().engine();
        let (mut pass, request) = freeze(&mut engine.state(), replica, &offer)?;
        // Afterwards no journal record that changes this map is ever replayed.
        commit::wait_written(engine).await?;
        checkpoint::run_and_wait(engine).await?;
        {
            // Otherwise a later purge could free a replaced block before the map is durable.
            let mut state = engine.state();
            if let Some(applied) = pass.replica(&mut state)?.applied {
                state.purge(pass.slot, applied)?;
            }
        }
        commit::wait_written(engine).await?;
        if request.is_none() {
            let base = offer.history.base;
            pass.slot = change_durably(engine, move |state| empty(state, pass, base)).await?;
        }
        adopt(pass.replica(&mut engine.state())?, &offer);
        replica.request_checkpoint();
        let request = request.unwrap_or_default();
        let (snapshot, index) = (offer.history.snapshots.get(request.view).cloned(), offer.index_of(request.view));
        Ok((Self { replica: replica.clone(), pass, snapshot, index, next: 0 }, request))
    }

    /// Applies the next piece. The last piece of a snapshot's pass takes that snapshot.
    pub async fn write(&mut self, piece: Piece) -> Result<(), RebuildError> {
        self.check(&piece)?;
        let (engine, pass, end) = (self.replica.pool().engine(), self.pass, piece.range.end);
        let written = engine.blocking(move |engine| write_piece(engine, pass, &piece)).await;
        let mut state = engine.state();
        let rs = pass.replica(&mut state)?;
        if let Err(error @ PoolError::BadMetadata { .. }) = &written {
            rs.corrupt_map = Some(error.to_string());
        }
        written?;
        advance(rs.changes.rebuild.get_or_insert_default(), Segment { end, index: self.index });
        self.next = end;
        if let Some(info) = self.snapshot.take_if(|_| end == u64::MAX) {
            rs.map.take_snapshot(info.id, info.mark, info.blocks.0, Standing::Visible);
        }
        if rs.blocks_since_checkpoint >= CHECKPOINT_BLOCKS || state.budget.wants_checkpoint() {
            state.checkpoints.request();
            engine.signals.checkpointer.notify_all();
        }
        Ok(())
    }

    fn check(&self, piece: &Piece) -> Result<()> {
        let Piece { range, holes, blocks, payload, .. } = piece;
        let inside = range.start..range.end.min(self.replica.config().blocks.0);
        let well_formed = range.start == self.next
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
        change_durably(engine, move |pool| finish(pool, slot, at, state)).await.map(drop)
    }
}

/// Stops the replica's log and decides whether its contents can be kept.
fn freeze(state: &mut State, replica: &Replica, offer: &Offer) -> Result<(PassId, Option<Request>), RebuildError> {
    state.check()?;
    let slot = state.replicas.slot_of(replica.volume())?;
    let rs = state.replicas.live(slot)?;
    if offer.applied.index < rs.changes.newest {
        return Err(RebuildError::SourceBehind(rs.changes.newest));
    }
    let has_entry = rs.entry(offer.applied.index).is_some_and(|entry| entry.stored.mark == offer.applied);
    let is_read = rs.map.lineage().snapshots.iter().any(|s| s.standing == Standing::Held);
    if has_entry
        || rs.applied_index() >= Some(offer.applied.index)
        || is_read
        || rs.bulk_apply
        || rs.installing.is_some()
    {
        return Err(RebuildError::Changed);
    }
    let own = rs.map.lineage().history();
    let whole = || rs.applied.map(|mark| vec![Segment { end: u64::MAX, index: mark.index }]);
    let segments = rs.changes.rebuild.clone().or_else(whole);
    let newest = rs.changes.newest.max(rs.applied_index().unwrap_or(0));
    // Without a segment, the map may still be the one that a crash kept from being emptied.
    let usable = segments.as_ref().filter(|segments| !segments.is_empty() && rs.map_fault().is_none());
    let request = usable.and_then(|segments| next_pass(offer, &own, segments, newest));

    let lost = if request.is_some() { 0 } else { rs.map.lineage().inherited };
    let needed = offer.blocks.saturating_sub(rs.map.mapped() + rs.map.lineage().held + rs.log_only - lost);
    state.unpromised_availability(needed)?;

    let rs = state.replicas.live_mut(slot)?;
    rs.changes.rebuild = Some(request.as_ref().map(|request| request.segments.clone()).unwrap_or_default());
    rs.changes.newest = offer.applied.index;
    rs.rebuild_passes += 1;
    rs.dirty = true;
    Ok((PassId { slot, number: rs.rebuild_passes }, request))
}

/// Takes over the source's size and history, and deletes the snapshots that it no longer has.
fn adopt(rs: &mut ReplicaState, offer: &Offer) {
    rs.capacity = rs.capacity.max(offer.capacity.0);
    rs.log_capacity = rs.log_capacity.max(rs.capacity);
    rs.changes.rolled_back = rs.changes.rolled_back.max(offer.rolled_back);
    rs.changes.bookmarks.clear();
    for held in rs.map.lineage().visible() {
        if offer.history.snapshots.iter().all(|info| info.mark != held.mark) {
            rs.map.hide_snapshot(held.id);
        }
    }
}

/// Moves the replica to a new slot with an empty map; the old one is reclaimed like a deleted
/// replica. The unapplied entries move along, because the replica's votes depend on them.
fn empty(state: &mut State, pass: PassId, base: u64) -> Result<u32> {
    let slot = state.replicas.next_slot();
    let old = pass.replica(state)?;
    if old.truncating > 0 {
        return Err(PoolError::invalid("the log is being truncated"));
    }
    let mut new = ReplicaState::new(slot, Kind::Live, old.volume, old.capacity, old.user.clone());
    (new.purged, new.applied, new.committed) = (old.purged, old.applied, old.committed);
    (new.first_slot, new.durable) = (old.first_slot, old.durable);
    (new.hard_state, new.blob, new.saved_blob) = (old.hard_state.clone(), old.blob.clone(), old.saved_blob.clone());
    (new.changes, new.rebuild_passes) = (old.changes.clone(), old.rebuild_passes);
    new.checkpointed = std::mem::replace(&mut old.checkpointed, watch::Sender::new(None));
    new.installing = Some(old.slot);
    new.integrity.lost_tail = old.integrity.lost_tail;
    new.map.set_base(base);
    old.log.drain(..).for_each(|entry| new.push(entry));
    state.replicas.delete(pass.slot, &mut Vec::new());
    state.replicas.insert(new);
    Ok(slot)
}

fn finish(state: &mut State, slot: u32, at: LogMark, blob: Bytes) -> Result<u32> {
    state.check()?;
    let rs = state.replicas.live_mut(slot)?;
    if rs.changes.rebuild.as_deref() != Some(&[Segment { end: u64::MAX, index: at.index }]) || rs.truncating > 0 {
        return Err(PoolError::invalid(format!("the rebuild has not reached entry {}", at.index)));
    }
    let mut frees = Vec::new();
    rs.drop_log(&mut frees);
    rs.restart_log(at, blob);
    rs.changes.rebuild = None;
    rs.installing = Some(slot);
    // Until the checkpoint, a replay knows only the old log.
    rs.needs_applied = false;
    state.queue.forget_marks(slot);
    state.alloc.free_after_checkpoint(frees);
    Ok(slot)
}

/// Makes a change that sets `installing` in the slot that it returns, and checkpoints it.
async fn change_durably(
    engine: &Arc<Engine>,
    change: impl FnOnce(&mut State) -> Result<u32> + Send + 'static,
) -> Result<u32> {
    let run = |engine: &Engine| {
        let _one = engine.exclude_checkpoints();
        let slot = change(&mut engine.state())?;
        install::checkpoint(engine, slot).map(|()| slot)
    };
    engine.blocking(run).await
}

fn write_piece(engine: &Engine, pass: PassId, piece: &Piece) -> Result<()> {
    {
        let mut state = engine.state();
        let changes = &mut pass.replica(&mut state)?.changes;
        changes.newest = changes.newest.max(piece.newest);
        changes.exact_after = changes.exact_after.max(piece.exact_after);
    }
    unmap_holes(engine, pass, piece)?;
    for (blocks, data) in
        piece.blocks.chunks(MAX_RECORD_BLOCKS).zip(piece.payload.chunks(MAX_RECORD_BLOCKS * BLOCK_SIZE))
    {
        let sums = blocks.iter().map(|block| (block.lba, block.birth, block.crc));
        let entries = install::write_blocks(engine, sums, data)?;
        engine.cache.evict(pass.slot, blocks.iter().map(|block| block.lba));
        let mut mapped = 0;
        for in_leaf in entries.chunk_by(|a, b| a.0 / LEAF_BLOCKS == b.0 / LEAF_BLOCKS) {
            if let Err(error) = map_in_leaf(engine, pass, in_leaf) {
                let mut state = engine.state();
                entries[mapped..].iter().for_each(|(_, entry)| state.alloc.bitmap.release(entry.addr()));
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
    for number in paging::leaves_of_view(engine, pass.slot, first.start / LEAF_BLOCKS..last.end.div_ceil(LEAF_BLOCKS))?
    {
        let (_, leaf) = paging::view_leaf(engine, pass.slot, HEAD, number)?;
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
        paging::load_leaf(engine, pass.slot, number)?;
        let mut state = backpressure::wait_for_space(engine, 0, State::availability)?;
        let rs = pass.replica(&mut state)?;
        if !rs.map.has_leaf(number) {
            continue;
        }
        let mut frees = Vec::new();
        rs.map_written(entries.iter().copied(), &mut frees);
        // Only a placeholder arrives without a hash.
        let lost = entries.iter().filter(|(_, entry)| entry.is_some() && entry.hash == NO_HASH);
        lost.for_each(|(lba, entry)| rs.integrity.note_damaged(*lba, entry.crc));
        rs.needs_applied = false;
        rs.blocks_since_checkpoint += entries.len() as u64;
        let growth = rs.map.take_growth();
        state.budget.charge(growth + (entries.len() * ENTRY_BYTES) as u64);
        entries
            .iter()
            .filter(|(_, entry)| entry.is_some())
            .for_each(|(_, entry)| state.alloc.bitmap.clear_volatile(entry.addr()));
        state.alloc.free_after_checkpoint(frees);
        state.checkpoints.stage_flush();
        return Ok(());
    }
}
