//! Reads the changes that a receiver lacks.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use ballast_api::{BLOCK_SIZE, BlockCount, Lba};
use bytes::Bytes;
use futures_util::future::try_join_all;

use super::plan::is_tracked;
use super::{ChangedBlock, Offer, Piece, RebuildError, Request, Segment, SharedOrigin};
use crate::blockmap::HEAD;
use crate::engine::{Engine, paging};
use crate::error::{PoolError, Result, unless_damaged};
use crate::format::checksum::lost_block;
use crate::format::leaf::{LEAF_BLOCKS, MapEntry};
use crate::format::lineage::{Snapshot, Visibility};
use crate::handle::Replica;
use crate::replica::read;
use crate::state::ReplicaState;

/// A piece ends with the leaf in which it reaches this many blocks, or after this many leaves.
const PIECE_BLOCKS: usize = 256;
const PIECE_LEAVES: usize = 256;
/// Blocks for each reader thread.
const READ_BLOCKS: usize = 64;

/// A replica at the start of a pass.
#[derive(Debug)]
pub struct Source {
    replica: Replica,
    slot: u32,
    generation: u32,
    offer: Offer,
    state: Bytes,
}

/// One pass over a snapshot or the live volume.
#[derive(Debug)]
pub struct Pass {
    source: Source,
    /// See [`Request::view`].
    view: usize,
    snapshot: Option<Snapshot>,
    scan: Arc<Scan>,
    /// The first block of the next piece.
    next: u64,
    carries_lost_blocks: bool,
}

/// The blocks to look for.
#[derive(Debug)]
struct Scan {
    slot: u32,
    generation: u32,
    base: u64,
    capacity: u64,
    segments: Vec<Segment>,
    leaves: Vec<u64>,
    /// The receiver has the same contents as the view in all other leaves. Otherwise those are unmapped.
    is_partial: bool,
}

/// A piece without its data.
#[derive(Default)]
struct Found {
    end: u64,
    holes: Vec<Range<u64>>,
    blocks: Vec<(u64, MapEntry)>,
}

fn bookmarks(rs: &ReplicaState) -> Vec<u64> {
    let snapshots =
        rs.map().lineage().snapshots.iter().filter(|s| s.visibility == Visibility::Visible).map(|s| s.mark.index);
    snapshots.chain(rs.changes().bookmarks.iter().map(|bookmark| bookmark.taken)).collect()
}

impl Source {
    /// Describes `replica` as it is now.
    pub fn new(replica: &Replica) -> Result<Self, RebuildError> {
        let source = replica.with_state(|rs| {
            let (state_at, state) = rs.blob().cloned()?;
            // A rollback is complete only when the caller's state has followed it.
            if rs.is_rebuilding() || rs.changes().rolled_back > state_at.index {
                return None;
            }
            let offer = Offer {
                applied: rs.applied()?,
                capacity: BlockCount(rs.capacity()),
                history: rs.map().lineage().history(),
                blocks: rs.map().mapped() + rs.map().lineage().held,
                exact_after: rs.changes().exact_after,
                bookmarks: bookmarks(rs),
                rolled_back: rs.changes().rolled_back,
            };
            Some(Self {
                replica: replica.clone(),
                slot: rs.slot(),
                generation: rs.map().lineage().generation,
                offer,
                state,
            })
        });
        source.flatten().ok_or(RebuildError::Changed)
    }

    /// The input for [`super::Receiver::begin`].
    pub fn offer(&self) -> &Offer {
        &self.offer
    }

    /// The input for [`super::Receiver::begin_beside`].
    #[doc(hidden)]
    pub fn shared_origin(&self) -> Option<SharedOrigin> {
        let (volume, snapshot) = self.replica.origin()?;
        Some(SharedOrigin { volume, snapshot, blocks: self.replica.usage().inherited })
    }

    /// The state that was last given to [`Replica::apply`].
    pub fn state(&self) -> &Bytes {
        &self.state
    }

    /// Starts the pass that the receiver requested.
    pub async fn pass(self, request: Request) -> Result<Pass, RebuildError> {
        // A rebuild of this replica brought only the net changes. A leaf that was written and trimmed again
        // meanwhile is not listed as changed, although the receiver may have the write.
        let rebuilt_upto = self.replica.rebuilt_upto();
        let lists_all_changes = request.segments.iter().all(|segment| segment.index >= rebuilt_upto);
        self.start(request, lists_all_changes).await
    }

    /// Like [`Self::pass`], for a receiver that has just completed a snapshot's pass from this replica. Its
    /// contents equal that snapshot, so only the leaves that changed since are visited.
    pub async fn next_pass(self, request: Request) -> Result<Pass, RebuildError> {
        self.start(request, true).await
    }

    async fn start(self, request: Request, lists_all_changes: bool) -> Result<Pass, RebuildError> {
        let find = |id| {
            self.replica.with_state(|rs| rs.map().lineage().find(id).copied()).flatten().ok_or(RebuildError::Changed)
        };
        let snapshot = self.offer.history.snapshots.get(request.view).map(|info| find(info.id)).transpose()?;
        let (slot, capacity) = (self.slot, self.offer.capacity.0);
        let generation = snapshot.map_or(HEAD, |snapshot| snapshot.generation);
        let changed = if lists_all_changes { self.changed_leaves(&request.segments, generation).await? } else { None };
        let list = move |engine: &Engine| paging::leaves_of_view(engine, slot, 0..capacity.div_ceil(LEAF_BLOCKS));
        let (is_partial, leaves) = match changed {
            Some(leaves) => (true, leaves),
            None => (false, self.replica.pool().engine().blocking(list).await?),
        };
        let (base, segments, leaves) = (self.offer.history.base, request.segments, Vec::from_iter(leaves));
        let scan = Scan { slot, generation, base, capacity, segments, leaves, is_partial };
        Ok(Pass {
            source: self,
            view: request.view,
            snapshot,
            scan: Arc::new(scan),
            next: 0,
            carries_lost_blocks: false,
        })
    }

    /// The leaves that changed between a snapshot that all of the receiver has reached and the view of
    /// generation `until`. `None` if there is no such snapshot, or if its lists are damaged.
    async fn changed_leaves(&self, segments: &[Segment], until: u32) -> Result<Option<BTreeSet<u64>>> {
        let is_whole = segments.last().is_some_and(|last| last.end == u64::MAX && !last.is_origin());
        let Some(reached) = segments.iter().map(|segment| segment.index).min().filter(|_| is_whole) else {
            return Ok(None);
        };
        let slot = self.slot;
        let find = |rs: &ReplicaState| {
            let is_reached = |s: &&Snapshot| s.visibility == Visibility::Visible && s.mark.index <= reached;
            let found = rs.map().lineage().snapshots.iter().rfind(is_reached);
            found.map(|s| s.generation).filter(|since| rs.slot() == slot && *since < until)
        };
        let Some(since) = self.replica.with_state(find).flatten() else { return Ok(None) };
        let list = move |engine: &Engine| unless_damaged(paging::leaves_between(engine, slot, since, until));
        let leaves = self.replica.pool().engine().blocking(list).await?;
        // The lists are complete only while that snapshot exists.
        Ok(leaves.filter(|_| self.replica.with_state(find).flatten() == Some(since)))
    }
}

impl Pass {
    /// How many blocks the pass would send now. This may read the whole map.
    pub async fn count(&self) -> Result<u64, RebuildError> {
        let (mut from, mut blocks) = (0, 0);
        while from < u64::MAX {
            let found = self.find(from).await?;
            (from, blocks) = (found.end, blocks + found.blocks.len() as u64);
        }
        Ok(blocks)
    }

    /// After a complete pass, the one over the offer's next snapshot, for [`super::Receiver::advance`].
    /// An offer lists all snapshots, so one for each would take quadratic time.
    pub async fn advance(self) -> Result<Self, RebuildError> {
        let (view, offer) = (self.view + 1, &self.source.offer);
        if self.next != u64::MAX || view >= offer.history.snapshots.len() {
            return Err(PoolError::invalid("no snapshot follows this pass").into());
        }
        let segments = vec![Segment { end: u64::MAX, index: offer.index_of(self.view) }];
        let next = self.source.next_pass(Request { view, segments }).await?;
        Ok(Self { carries_lost_blocks: self.carries_lost_blocks, ..next })
    }

    /// From now on, a damaged block is no error. Its piece has a placeholder ([`crate::is_lost_block`]).
    pub fn carry_lost_blocks(&mut self) {
        self.carries_lost_blocks = true;
    }

    /// Makes the next piece start where `piece` did.
    pub fn rewind(&mut self, piece: &Piece) {
        self.next = self.next.min(piece.range.start);
    }

    /// The next piece, or `None` at the end. After an error the same range is read again.
    pub async fn next(&mut self) -> Result<Option<Piece>, RebuildError> {
        if self.next == u64::MAX {
            return Ok(None);
        }
        let read = self.read().await;
        // After reading, because nothing keeps the view alive. A change explains a read error too.
        let (newest, exact_after) =
            self.source.replica.with_state(|rs| self.validate(rs)).flatten().ok_or(RebuildError::Changed)?;
        let piece = Piece { newest, exact_after, ..read? };
        self.next = piece.range.end;
        Ok(Some(piece))
    }

    /// Returns the piece's `newest` and `exact_after`, unless the pass cannot continue.
    fn validate(&self, rs: &ReplicaState) -> Option<(u64, u64)> {
        let same_view = match self.snapshot {
            Some(snapshot) => rs
                .map()
                .lineage()
                .snapshots
                .iter()
                .any(|s| s.generation == snapshot.generation && s.visibility == Visibility::Visible),
            None => rs.map().lineage().generation == self.source.generation,
        };
        let valid = same_view
            && rs.slot() == self.source.slot
            && !rs.is_rebuilding()
            && rs.changes().rolled_back == self.source.offer.rolled_back
            && is_tracked(&self.scan.segments, rs.changes().exact_after, &bookmarks(rs));
        let newest = rs.changes().newest.max(rs.applied_index()? + u64::from(rs.is_bulk_applying()));
        valid.then_some((newest, rs.changes().exact_after))
    }

    fn engine(&self) -> &Arc<Engine> {
        self.source.replica.pool().engine()
    }

    async fn find(&self, from: u64) -> Result<Found> {
        let scan = Arc::clone(&self.scan);
        self.engine().blocking(move |engine| scan.find(engine, from)).await
    }

    async fn read(&self) -> Result<Piece> {
        let Found { end, mut holes, blocks } = self.find(self.next).await?;
        let reads = blocks.chunks(READ_BLOCKS).map(|blocks| {
            let (scan, blocks) = (Arc::clone(&self.scan), blocks.to_vec());
            self.engine().blocking(move |engine| scan.read(engine, &blocks))
        });
        let contents = try_join_all(reads).await?.into_iter().flatten();
        let (mut changed, mut payload) = (Vec::new(), Vec::with_capacity(blocks.len() * BLOCK_SIZE));
        for ((lba, entry), data) in blocks.into_iter().zip(contents) {
            let (entry, data) = match data {
                Some(data) => (entry, data),
                None => match self.read_again(lba, entry).await {
                    Err(PoolError::Corrupt { expected, .. }) if self.carries_lost_blocks && expected == entry.crc => {
                        (entry, lost_block(entry.crc).into())
                    }
                    read => read?,
                },
            };
            if entry.is_some() {
                changed.push(ChangedBlock { lba, birth: entry.birth(), crc: entry.crc });
                payload.extend_from_slice(&data);
            } else {
                holes.insert(holes.partition_point(|hole| hole.start < lba), lba..lba + 1);
            }
        }
        Ok(Piece { range: self.next..end, holes, blocks: changed, payload: payload.into(), ..Piece::default() })
    }

    /// The ordinary read path, which tells an overwritten block from a damaged one.
    async fn read_again(&self, lba: u64, entry: MapEntry) -> Result<(MapEntry, Bytes), PoolError> {
        if let Some(snapshot) = self.snapshot {
            let view = self.source.replica.open_snapshot(snapshot.id).await?;
            return Ok((entry, view.read(Lba(lba), BlockCount(1)).await?.payload));
        }
        let (entries, data) = read::read_mapped(self.engine(), self.scan.slot, lba, 1).await?;
        Ok((entries[0], data))
    }
}

impl Scan {
    fn find(&self, engine: &Engine, from: u64) -> Result<Found> {
        let mut found = Found { end: u64::MAX, ..Found::default() };
        let mut after_mapped = from;
        // Simulations have small volumes and must see interrupted passes.
        let limit = if engine.is_manual() { 1 } else { PIECE_BLOCKS };
        let leaves = &self.leaves[self.leaves.partition_point(|leaf| leaf * LEAF_BLOCKS < from)..];
        for (visited, number) in leaves.iter().enumerate() {
            let start = number * LEAF_BLOCKS;
            if visited == PIECE_LEAVES || found.blocks.len() >= limit {
                found.end = start;
                break;
            }
            // Segments end where pieces do, between leaves.
            let known =
                self.segments.iter().find(|segment| start < segment.end).and_then(|segment| segment.birth(self.base));
            let (_, leaf) = paging::view_leaf(engine, self.slot, self.generation, *number)?;
            if self.is_partial {
                after_mapped = start;
            }
            let mapped = leaf.present().map(|(at, entry)| (start + at as u64, *entry));
            for (lba, entry) in mapped.filter(|(lba, _)| *lba < self.capacity) {
                found.holes.extend((after_mapped < lba).then_some(after_mapped..lba));
                after_mapped = lba + 1;
                if Some(entry.birth()) > known {
                    found.blocks.push((lba, entry));
                }
            }
            let end = (start + LEAF_BLOCKS).min(self.capacity);
            found.holes.extend((self.is_partial && after_mapped < end).then_some(after_mapped..end));
        }
        let end = found.end.min(self.capacity);
        found.holes.extend((!self.is_partial && after_mapped < end).then_some(after_mapped..end));
        Ok(found)
    }

    /// Reads blocks that may be freed and reused at any time. `None` for each one that is no longer
    /// mapped afterwards or fails its checksum.
    fn read(&self, engine: &Engine, blocks: &[(u64, MapEntry)]) -> Result<Vec<Option<Bytes>>> {
        let mut data = read::read_unchecked(engine, &blocks.iter().map(|(_, entry)| entry.addr()).collect::<Vec<_>>())?;
        let mut contents = Vec::with_capacity(blocks.len());
        for in_leaf in blocks.chunk_by(|a, b| a.0 / LEAF_BLOCKS == b.0 / LEAF_BLOCKS) {
            let (_, leaf) = paging::view_leaf(engine, self.slot, self.generation, in_leaf[0].0 / LEAF_BLOCKS)?;
            for (lba, entry) in in_leaf {
                let block = data.split_to(BLOCK_SIZE);
                let intact = leaf.entries[(lba % LEAF_BLOCKS) as usize].is_identical(entry) && entry.matches(&block);
                contents.push(intact.then_some(block));
            }
        }
        Ok(contents)
    }
}
