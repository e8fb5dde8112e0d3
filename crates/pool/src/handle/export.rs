//! The sending side of a full rebuild.
//!
//! An export goes leaf by leaf. For each leaf it sends the oldest snapshot's blocks, and then the changes
//! in each later snapshot and in the head. It shows the replica as of its start, while writes continue.
//! A further export, or *round*, sends what those writes changed, so each round is smaller.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::vec::IntoIter;

use ballast_api::Lba;
use bytes::Bytes;

use super::Replica;
use super::snapshot::Hold;
use crate::engine::{Engine, paging};
use crate::error::{PoolError, Result};
use crate::format::leaf::{LEAF_BLOCKS, Leaf, MapEntry};
use crate::replica::read;
use crate::types::{ExportChunk, History};

/// Adjacent blocks of one view that differ from the previous view. Either all are mapped or none is.
#[derive(Debug)]
struct Run {
    view: u32,
    lba: u64,
    entries: Vec<MapEntry>,
}

/// An export in progress.
#[derive(Debug)]
pub struct Exporter {
    hold: Arc<Hold>,
    history: History,
    /// The generations of the snapshots, and that of the head.
    views: Vec<u32>,
    /// The previous round's hold, whose contents the receiver already has.
    before: Option<Arc<Hold>>,
    /// The latest birth in any snapshot that the receiver has or had.
    latest_snapshot_birth: Option<u64>,
    leaves: IntoIter<u64>,
    runs: VecDeque<Run>,
}

fn differences(view: u32, number: u64, before: &Leaf, now: &Leaf, runs: &mut VecDeque<Run>) {
    let mut last: Option<Run> = None;
    for (at, (old, new)) in before.entries.iter().zip(&now.entries).enumerate() {
        let lba = number * LEAF_BLOCKS + at as u64;
        if old == new {
            runs.extend(last.take());
            continue;
        }
        match &mut last {
            Some(run) if run.entries.last().is_some_and(|entry| entry.is_some() == new.is_some()) => {
                run.entries.push(*new);
            }
            _ => runs.extend(last.replace(Run { view, lba, entries: vec![*new] })),
        }
    }
    runs.extend(last);
}

impl Replica {
    /// Ascending block ranges, each of at most 2 MiB, outside of which nothing is mapped.
    pub async fn populated_ranges(&self) -> Result<Vec<Range<u64>>, PoolError> {
        let (slot, capacity) = (self.slot(), self.config().blocks.0);
        let find = move |engine: &Engine| paging::leaves_of_view(engine, slot, 0..capacity.div_ceil(LEAF_BLOCKS));
        let leaves = self.pool().engine().blocking(find).await?;
        Ok(leaves.into_iter().map(|leaf| leaf * LEAF_BLOCKS..((leaf + 1) * LEAF_BLOCKS).min(capacity)).collect())
    }

    /// Starts to export the replica's current contents and its snapshots.
    pub async fn begin_export(&self) -> Result<Exporter, PoolError> {
        self.export(None).await
    }

    /// Starts to export the changes since the start of `before`, which must be complete. Returns `None`
    /// if the volume has grown or was rebuilt since then, because only a full export conveys that.
    pub async fn begin_next_export(&self, before: &Exporter) -> Result<Option<Exporter>, PoolError> {
        let mut next = self.export(Some(Arc::clone(&before.hold))).await?;
        next.latest_snapshot_birth =
            before.latest_snapshot_birth.max(before.history.snapshots.last().map(|snapshot| snapshot.birth));
        let is_same = next.hold.slot == before.hold.slot && next.hold.snapshot.blocks == before.hold.snapshot.blocks;
        Ok(is_same.then_some(next))
    }

    async fn export(&self, before: Option<Arc<Hold>>) -> Result<Exporter, PoolError> {
        let hold = Hold::take(self).await?;
        let slot = hold.slot;
        let (history, mut views) = {
            let state = self.pool().engine().state();
            let rs = state.replicas().live(slot)?;
            let snapshots = rs.map().lineage().visible();
            let generations: Vec<u32> = snapshots
                .iter()
                .filter_map(|info| rs.map().lineage().find(info.id).map(|s| s.generation))
                .filter(|generation| *generation < hold.snapshot.generation)
                .collect();
            let snapshots = snapshots.into_iter().take(generations.len()).collect();
            (History { base: rs.map().lineage().base, snapshots }, generations)
        };
        views.push(hold.snapshot.generation);
        let capacity = hold.snapshot.blocks;
        let since = before.as_ref().filter(|before| before.slot == slot).map(|before| before.snapshot.generation);
        let find = move |engine: &Engine| match since {
            Some(generation) => paging::leaves_since(engine, slot, generation),
            None => paging::leaves_of_view(engine, slot, 0..capacity.div_ceil(LEAF_BLOCKS)),
        };
        let leaves: Vec<u64> = self.pool().engine().blocking(find).await?.into_iter().collect();
        let (hold, leaves) = (Arc::new(hold), leaves.into_iter());
        Ok(Exporter { hold, history, views, before, latest_snapshot_birth: None, leaves, runs: VecDeque::new() })
    }
}

impl Exporter {
    /// The history that the receiver needs before the first chunk.
    pub fn history(&self) -> &History {
        &self.history
    }

    /// Whether a block that is new in a view belongs to an older snapshot or to a clone's origin. The
    /// receiver could not distinguish it from other blocks with the same birth.
    fn is_old(&self, view: u32, entry: &MapEntry) -> bool {
        let last = (view as usize).checked_sub(1).and_then(|last| self.history.snapshots.get(last));
        let youngest = self.latest_snapshot_birth.max(last.map(|snapshot| snapshot.birth));
        entry.is_some()
            && (entry.birth() < self.history.base || youngest.is_some_and(|youngest| entry.birth() <= youngest))
    }

    /// The next chunk of at most `max_blocks`, or `None` at the end. After an error the same chunk is
    /// read again.
    pub async fn next(&mut self, max_blocks: u32) -> Result<Option<ExportChunk>, PoolError> {
        let (engine, slot) = (self.hold.pool.engine(), self.hold.slot);
        while self.runs.is_empty() {
            let Some(number) = self.leaves.as_slice().first().copied() else {
                // The receiver has this round's contents, so the previous hold can go.
                self.before = None;
                return Ok(None);
            };
            let (views, known) = (self.views.clone(), self.before.as_ref().map(|before| before.snapshot.generation));
            let compare = move |engine: &Engine| {
                let mut runs = VecDeque::new();
                let mut before = match known {
                    Some(generation) => paging::view_leaf(engine, slot, generation, number)?.1,
                    None => Arc::<Leaf>::default(),
                };
                // The receiver already has the older snapshots.
                let new = views
                    .into_iter()
                    .enumerate()
                    .filter(|(_, generation)| known.is_none_or(|known| *generation > known));
                for (view, generation) in new {
                    let (_, now) = paging::view_leaf(engine, slot, generation, number)?;
                    differences(view as u32, number, &before, &now, &mut runs);
                    before = now;
                }
                Ok(runs)
            };
            let runs: VecDeque<Run> = engine.blocking(compare).await?;
            if self.before.is_some() && runs.iter().any(|run| run.entries.iter().any(|e| self.is_old(run.view, e))) {
                return Err(PoolError::invalid("the volume was rolled back while it was exported"));
            }
            self.runs = runs;
            self.leaves.next();
        }
        let Some(run) = self.runs.front_mut() else { return Ok(None) };
        let (view, lba, count) = (run.view, run.lba, run.entries.len());
        if !run.entries[0].is_some() {
            self.runs.pop_front();
            return Ok(Some(ExportChunk { view, lba: Lba(lba), holes: count as u32, ..ExportChunk::default() }));
        }
        let count = count.min(max_blocks.max(1) as usize);
        let entries = run.entries[..count].to_vec();
        let births = entries.iter().map(MapEntry::birth).collect();
        let crcs = entries.iter().map(|entry| entry.crc).collect();
        // The caller may be cancelled before this read ends.
        let hold = Arc::clone(&self.hold);
        let read = move |engine: &Engine| {
            let _hold = hold;
            read::read_entries(engine, slot, lba, &entries)
        };
        let payload: Bytes = engine.blocking(read).await?;
        run.entries.drain(..count);
        run.lba += count as u64;
        if run.entries.is_empty() {
            self.runs.pop_front();
        }
        Ok(Some(ExportChunk { view, lba: Lba(lba), holes: 0, births, crcs, payload }))
    }
}
