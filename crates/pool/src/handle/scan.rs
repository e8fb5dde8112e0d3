//! Reads the map and all blocks of one replica from the media. Unlike a scrub, it covers what a clone
//! inherits, and its caller sets the pace.

use std::collections::BTreeMap;
use std::ops::Range;

use ballast_api::{BLOCK_SIZE, Lba};

use super::Replica;
use crate::engine::{Engine, checkpoint, paging};
use crate::error::{PoolError, Result};
use crate::format::leaf::{LEAF_BLOCKS, MapEntry};
use crate::format::root::map_keys;
use crate::replica::{damaged_leaves, read};

/// 2 MiB. With snapshots, one leaf may have many times as much.
const READ_BLOCKS: usize = 512;

/// A scan of a volume and its snapshots. It may miss blocks that are written after its start.
#[derive(Debug)]
pub struct BlockScan {
    replica: Replica,
    slot: u32,
    rebuilt_upto: u64,
    /// The keys of the map that are still to be verified on the media. A cache may hide their damage.
    unverified: Vec<Range<Vec<u8>>>,
    leaves: std::collections::btree_set::IntoIter<u64>,
}

/// What one step of a [`BlockScan`] found.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Scanned {
    /// The bytes that were read.
    pub bytes: usize,
    /// The address and CRC of the blocks that did not match. They may merely have been overwritten
    /// meanwhile; [`Replica::damaged_views`] decides.
    pub suspects: Vec<(Lba, u32)>,
}

impl Replica {
    /// Starts a scan.
    pub async fn scan_blocks(&self) -> Result<BlockScan, PoolError> {
        let (slot, rebuilt_upto) = (self.slot(), self.rebuilt_upto());
        let all = 0..self.config().blocks.0.div_ceil(LEAF_BLOCKS);
        let leaves = self.blocking(move |engine, slot| paging::leaves_of_view(engine, slot, all)).await?;
        let state = self.pool().engine().state();
        let origin = |slot: &u32| Some(state.replicas().get(*slot)?.map().lineage().origin?.slot);
        let unverified = std::iter::successors(Some(slot), origin).flat_map(map_keys).collect();
        Ok(BlockScan { replica: self.clone(), slot, rebuilt_upto, unverified, leaves: leaves.into_iter() })
    }
}

impl BlockScan {
    /// Reads the next leaf's blocks; `None` at the end. The first step also verifies the stored map. Fails if a
    /// rebuild has changed the replica.
    pub async fn step(&mut self) -> Result<Option<Scanned>, PoolError> {
        let replica = &self.replica;
        if replica.is_rebuilding() || replica.slot() != self.slot || replica.rebuilt_upto() != self.rebuilt_upto {
            return Err(PoolError::invalid("the replica was rebuilt during the scan"));
        }
        while let Some(Range { start, end }) = self.unverified.pop() {
            let (next, has_restored) = replica.blocking(move |engine, _| verify_pages(engine, &start)).await?;
            if has_restored {
                checkpoint::run_and_wait(replica.pool().engine()).await?;
            }
            self.unverified.extend(next.filter(|next| *next < end).map(|next| next..end));
        }
        let Some(number) = self.leaves.next() else { return Ok(None) };
        replica.blocking(move |engine, slot| scan_leaf(engine, slot, number)).await.map(Some)
    }
}

/// Verifies and repairs some pages of the store. Returns the next key, and whether a checkpoint must complete a
/// repair. A leaf that stays damaged fails the scan of its blocks.
fn verify_pages(engine: &Engine, from: &[u8]) -> Result<(Option<Vec<u8>>, bool)> {
    let found = engine.meta.scrub(from)?;
    if found.lost.iter().any(Vec::is_empty) {
        return Err(PoolError::Meta { why: String::from("no copy of one of its nodes is good") });
    }
    Ok((found.next, damaged_leaves::restore_from_memory(engine, &found.lost)? > 0))
}

fn scan_leaf(engine: &Engine, slot: u32, number: u64) -> Result<Scanned> {
    let views = paging::with_views(engine, slot, number, |_, views| views.to_vec())?.ok_or(PoolError::Closed)?;
    let entries = paging::distinct_entries(&views);
    let by_address: BTreeMap<u64, (Lba, MapEntry)> =
        entries.map(|(at, entry)| (entry.addr(), (Lba(number * LEAF_BLOCKS + at as u64), *entry))).collect();
    let mut found = Scanned::default();
    for blocks in Vec::from_iter(by_address.into_values()).chunks(READ_BLOCKS) {
        let data = read::scan_unchecked(engine, &Vec::from_iter(blocks.iter().map(|(_, entry)| entry.addr())))?;
        let bad =
            blocks.iter().zip(data.as_chunks::<BLOCK_SIZE>().0).filter(|((_, entry), data)| !entry.matches(*data));
        found.suspects.extend(bad.map(|((lba, entry), _)| (*lba, entry.crc)));
        found.bytes += data.len();
    }
    found.suspects.sort_unstable();
    found.suspects.dedup();
    Ok(found)
}
