//! Lists the changes between two snapshots and reads their blocks, for backups.
//!
//! Changes come from comparing map entries, as in a full rebuild. No block of a snapshot is reused
//! while the snapshot exists, so two snapshots with the same entry have the same data. Unlike births,
//! that is also true after a rollback.
//!
//! A reader keeps nothing alive, because every hold costs a checkpoint. Instead it checks after each
//! read that its snapshots still exist, as a delta rebuild does.

use std::ops::Range;

use ballast_api::{BLOCK_SIZE, BlockCount, Lba, SnapshotId};

use super::Replica;
use crate::engine::{Engine, paging};
use crate::error::{PoolError, Result};
use crate::format::leaf::{LEAF_BLOCKS, Leaf, MapEntry};
use crate::format::lineage::Visibility;
use crate::format::zero_crc;
use crate::replica::read;
use crate::state::ReplicaState;
use crate::types::BlockData;

/// A page covers at most this many leaves (16 GiB), and ends with the leaf in which it reaches this
/// many ranges.
const PAGE_LEAVES: u64 = 8192;
const PAGE_RANGES: usize = 8192;

/// Adjacent blocks that differ between two snapshots.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChangedRange {
    /// Their addresses in the volume.
    pub blocks: Range<u64>,
    /// They are mapped in the base and unmapped in the snapshot.
    pub is_hole: bool,
}

/// The result of [`SnapshotReader::changes`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChangePage {
    /// Ascending and disjoint. There may be none, even before the last page.
    pub ranges: Vec<ChangedRange>,
    /// The first block of the next page; `None` after the last one.
    pub next: Option<u64>,
}

/// Why a snapshot cannot be read from this replica.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SnapshotReadError {
    /// The snapshot is unknown, the request is invalid, or the pool failed.
    #[error(transparent)]
    Pool(#[from] PoolError),
    /// A rebuild is in progress, or the log has not caught up with it.
    #[error("the replica is being rebuilt")]
    Rebuilding,
}

/// Reads one snapshot. Every call fails once the snapshot is deleted.
#[derive(Debug)]
pub struct SnapshotReader {
    replica: Replica,
    view: View,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct View {
    id: SnapshotId,
    slot: u32,
    generation: u32,
    blocks: u64,
}

/// Whether the map may be a mixture of states, or ahead of the applied entry.
fn is_rebuilding(rs: &ReplicaState) -> bool {
    let lineage = rs.map().lineage();
    let copied = rs.changes().newest.max(lineage.youngest.saturating_sub(lineage.base));
    rs.is_rebuilding() || rs.is_installing() || copied > rs.applied_index().unwrap_or(0)
}

fn find(replica: &Replica, id: SnapshotId) -> Result<View, SnapshotReadError> {
    let volume = replica.volume();
    let view = replica.with_state(|rs| {
        if is_rebuilding(rs) {
            return Err(SnapshotReadError::Rebuilding);
        }
        let snapshot = rs.map().lineage().find(id).filter(|snapshot| snapshot.visibility == Visibility::Visible);
        let snapshot = snapshot.ok_or(PoolError::UnknownSnapshot { volume, snapshot: id })?;
        Ok(View { id, slot: rs.slot(), generation: snapshot.generation, blocks: snapshot.blocks })
    });
    view.ok_or(PoolError::UnknownReplica { volume })?
}

impl SnapshotReader {
    /// The most blocks in one [`Self::read`]: 1 MiB.
    pub const MAX_READ_BLOCKS: u64 = 256;

    /// Finds a snapshot of `replica`. This does no I/O.
    pub fn new(replica: &Replica, snapshot: SnapshotId) -> Result<Self, SnapshotReadError> {
        Ok(Self { view: find(replica, snapshot)?, replica: replica.clone() })
    }

    /// One page of the blocks from `from` on that differ from `base`, which must not be newer. Without
    /// a base, these are all mapped blocks.
    ///
    /// A rebuilt replica may also list blocks that it has copied twice, and whose data is unchanged.
    pub async fn changes(&self, base: Option<SnapshotId>, from: Lba) -> Result<ChangePage, SnapshotReadError> {
        let (view, base) = (self.view, base.map(|id| find(&self.replica, id)).transpose()?);
        if base.is_some_and(|base| base.slot == view.slot && base.generation > view.generation) {
            return Err(PoolError::invalid("the base is newer than the snapshot").into());
        }
        let since = base.map(|base| base.generation);
        let page = self.replica.pool().engine().blocking(move |engine| page(engine, view, since, from.0)).await;
        // Before looking at the result, because a deletion explains an error too.
        base.into_iter().chain([view]).try_for_each(|view| self.validate(view))?;
        Ok(page?)
    }

    /// Reads ranges of blocks and concatenates them. Unmapped blocks are zeroes.
    pub async fn read(&self, ranges: &[Range<u64>]) -> Result<BlockData, SnapshotReadError> {
        let view = self.view;
        let lbas = addresses(ranges, view.blocks)?;
        let wanted = lbas.clone();
        let read = self.replica.pool().engine().blocking(move |engine| read_blocks(engine, view, &wanted)).await;
        self.validate(view)?;
        let (data, damaged) = read?;
        if damaged.is_empty() {
            return Ok(data);
        }
        // The ordinary read path repairs from a mirror leg, which is safe only under a hold.
        let held = self.replica.open_snapshot_if(view.id, ReplicaState::check_not_rebuilding).await?;
        let mut payload = data.payload.to_vec();
        for at in damaged {
            let block = held.read(Lba(lbas[at]), BlockCount(1)).await?;
            payload[at * BLOCK_SIZE..][..BLOCK_SIZE].copy_from_slice(&block.payload);
        }
        Ok(BlockData { payload: payload.into(), crcs: data.crcs })
    }

    fn validate(&self, view: View) -> Result<(), SnapshotReadError> {
        if find(&self.replica, view.id)? == view { Ok(()) } else { Err(SnapshotReadError::Rebuilding) }
    }
}

/// The blocks of `ranges`, if they are within the limits.
fn addresses(ranges: &[Range<u64>], capacity: u64) -> Result<Vec<u64>> {
    let (mut lbas, limit) = (Vec::new(), SnapshotReader::MAX_READ_BLOCKS);
    for range in ranges {
        let count = range.end.saturating_sub(range.start);
        if count == 0 || range.end > capacity {
            return Err(PoolError::OutOfRange { lba: range.start, count, capacity });
        }
        if count > limit - lbas.len() as u64 {
            return Err(PoolError::invalid(format!("a read of a snapshot is limited to {limit} blocks")));
        }
        lbas.extend(range.clone());
    }
    Ok(lbas)
}

/// Also returns the positions of the blocks that fail their checksums.
fn read_blocks(engine: &Engine, view: View, lbas: &[u64]) -> Result<(BlockData, Vec<usize>)> {
    let mut entries = Vec::with_capacity(lbas.len());
    for in_leaf in lbas.chunk_by(|a, b| a / LEAF_BLOCKS == b / LEAF_BLOCKS) {
        let (_, leaf) = paging::view_leaf(engine, view.slot, view.generation, in_leaf[0] / LEAF_BLOCKS)?;
        entries.extend(in_leaf.iter().map(|lba| leaf.entries[(lba % LEAF_BLOCKS) as usize]));
    }
    let payload = read::scan_unchecked(engine, &entries.iter().map(MapEntry::addr).collect::<Vec<_>>())?;
    let crcs: Vec<u32> = entries.iter().map(|entry| if entry.is_some() { entry.crc } else { zero_crc() }).collect();
    let blocks = payload.as_chunks::<BLOCK_SIZE>().0.iter().enumerate();
    let damaged = blocks.filter(|(at, block)| entries[*at].is_some() && !entries[*at].matches(*block));
    let damaged = damaged.map(|(at, _)| at).collect();
    Ok((BlockData { payload, crcs }, damaged))
}

/// `since` is the generation of the base.
fn page(engine: &Engine, view: View, since: Option<u32>, from: u64) -> Result<ChangePage> {
    let mut page = ChangePage::default();
    if from >= view.blocks {
        return Ok(page);
    }
    let first = from / LEAF_BLOCKS;
    let mut end = view.blocks.div_ceil(LEAF_BLOCKS).min(first + PAGE_LEAVES);
    for number in paging::leaves_of_view(engine, view.slot, first..end)? {
        if page.ranges.len() >= PAGE_RANGES {
            end = number;
            break;
        }
        let (version, now) = paging::view_leaf(engine, view.slot, view.generation, number)?;
        let before = match since {
            // The base shows the same version.
            Some(generation) if version <= generation => continue,
            Some(generation) => paging::view_leaf(engine, view.slot, generation, number)?.1,
            None => Default::default(),
        };
        compare(number, &before, &now, from..view.blocks, &mut page.ranges);
    }
    page.next = Some(end * LEAF_BLOCKS).filter(|next| *next < view.blocks);
    Ok(page)
}

/// Appends the differences that lie `within` a range of the volume.
fn compare(number: u64, before: &Leaf, now: &Leaf, within: Range<u64>, ranges: &mut Vec<ChangedRange>) {
    for (lba, (old, new)) in (number * LEAF_BLOCKS..).zip(before.entries.iter().zip(&now.entries)) {
        if old == new || !within.contains(&lba) {
            continue;
        }
        let is_hole = !new.is_some();
        match ranges.last_mut() {
            Some(last) if last.blocks.end == lba && last.is_hole == is_hole => last.blocks.end += 1,
            _ => ranges.push(ChangedRange { blocks: lba..lba + 1, is_hole }),
        }
    }
}
