//! Garbage collection after a snapshot is deleted, and compaction of old leaf versions.
//!
//! A [`Job`] reads the dead lists after the snapshot and frees the blocks and leaf versions that no
//! view shows. It takes one step before each checkpoint, which stores the result atomically.
//!
//! A job is not stored: after a crash it starts again and finds less. So a dead list keeps its leaf
//! numbers until all of those leaves have been visited. While an older snapshot exists, the list of a
//! generation keeps the leaves that still have a version of that generation.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};

use super::lineage::Dropped;
use super::versions::WHOLE;
use super::{BlockMap, Lineage};
use crate::error::{PoolError, Result, unless_damaged};
use crate::format::dead::{DeadBlock, DeadPiece};
use crate::format::root::{dead_key, key_number};
use crate::meta::{Change, MetaStore, Pair};

/// Dead list pieces and leaves in one step.
pub(crate) const STEP_PIECES: usize = 256;
pub(crate) const STEP_LEAVES: usize = 4096;
/// The most deleted versions that a job remembers. The others stay listed, which only costs space.
const MAX_UNLISTED: usize = 1 << 20;

type KeyRange = (Vec<u8>, Vec<u8>);

/// The garbage collection state of one map. It is not stored.
#[derive(Debug, Default)]
pub(super) struct Progress {
    job: Option<Job>,
    percent: Option<u8>,
    /// Leaves with newly stored versions, so that older ones may become deltas, and the first new version.
    pub(super) outdated: BTreeMap<u64, u32>,
    /// Leaves from this number on may have such versions from before the pool was opened.
    unscanned: Option<u64>,
    /// The generation that a deleted map has been torn down to.
    pub(super) torn_down_to: Option<u32>,
    /// The next leaf to tear down.
    pub(super) cursor: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Job {
    slot: u32,
    /// The deleted snapshots.
    generations: Vec<u32>,
    /// If not 0, the job instead removes the blocks that this many rollbacks revived.
    revived: usize,
    /// Pieces still to read, the next range last.
    ranges: Vec<KeyRange>,
    /// Leaves that may have unneeded versions.
    leaves: BTreeSet<u64>,
    /// Pieces whose leaf numbers can be removed at the end.
    listed_by: Vec<Vec<u8>>,
    /// Deleted versions, to remove from the lists that an older snapshot keeps.
    unlisted: BTreeSet<(u32, u64)>,
    /// The log refers to a skipped block until this index is purged.
    purge: u64,
    /// For the progress report: an upper bound on the pieces, those read, and the most leaves queued.
    pieces: Option<u64>,
    read: u64,
    found: usize,
}

/// What garbage collection can do for a map.
pub(crate) enum Work {
    Nothing,
    AfterCheckpoint,
    Job(Job),
}

/// What compaction can do for a map.
pub(crate) enum Compaction {
    /// A leaf, and its first version that compaction has not seen.
    Leaf(u64, u32),
    /// List the stored leaves from this number on, and call [`BlockMap::add_compaction_candidates`].
    Scan(u64),
}

pub(crate) fn decode_piece(slot: u32, bytes: &[u8]) -> Result<DeadPiece> {
    DeadPiece::decode(bytes)
        .ok_or_else(|| PoolError::metadata(format!("slot {slot}"), "a list of dead blocks is damaged"))
}

/// The generation in a piece's key.
pub(crate) fn generation_of(key: &[u8]) -> u32 {
    key.get(5..9).and_then(|generation| generation.try_into().ok()).map_or(0, u32::from_be_bytes)
}

/// The keys of a slot's pieces after a generation, or of all its pieces.
pub(crate) fn pieces_after(slot: u32, generation: Option<u32>) -> KeyRange {
    (dead_key(slot, generation.map_or(0, |generation| generation + 1), 0), dead_key(slot, u32::MAX, u64::MAX))
}

/// The leaves that got a version in these generations, according to the stored dead lists.
pub(crate) fn leaves_changed(
    meta: &dyn MetaStore,
    slot: u32,
    generations: RangeInclusive<u32>,
) -> Result<BTreeSet<u64>> {
    let (mut from, to) = (dead_key(slot, *generations.start(), 0), dead_key(slot, *generations.end(), u64::MAX));
    let mut leaves = BTreeSet::new();
    loop {
        let pieces = meta.scan(&from, &to, STEP_PIECES)?;
        let Some((last, _)) = pieces.last() else { return Ok(leaves) };
        from = [last.as_slice(), &[0]].concat();
        for (_, value) in &pieces {
            leaves.extend(decode_piece(slot, value)?.leaves);
        }
    }
}

fn store_piece(key: Vec<u8>, piece: &DeadPiece) -> Change {
    if *piece == DeadPiece::default() { Change::Delete(key) } else { Change::Put(key, piece.encode()) }
}

/// Disjoint key ranges for the generations `from+1..=to`, in descending order.
fn merged(slot: u32, mut generations: Vec<(u32, u32)>) -> Vec<KeyRange> {
    generations.sort_unstable();
    let mut ranges: Vec<(u32, u32)> = Vec::new();
    for (from, to) in generations {
        match ranges.last_mut() {
            Some(last) if from <= last.1 => last.1 = last.1.max(to),
            _ => ranges.push((from, to)),
        }
    }
    ranges.into_iter().rev().map(|(from, to)| (dead_key(slot, from + 1, 0), dead_key(slot, to, u64::MAX))).collect()
}

impl Job {
    fn new(slot: u32, lineage: &Lineage, checkpoints: u64, purged: u64) -> Option<Self> {
        if !lineage.revived.is_empty() {
            let ranges = merged(slot, lineage.revived.iter().map(|revived| (revived.from, revived.to)).collect());
            return Some(Self { slot, revived: lineage.revived.len(), ranges, ..Self::default() });
        }
        let ready = |when: &Dropped| when.checkpoint <= checkpoints && when.purge <= purged;
        let generations: Vec<u32> =
            lineage.dropped.iter().filter(|(_, when)| ready(when)).map(|(generation, _)| *generation).collect();
        let ranges = merged(slot, generations.iter().map(|from| (*from, lineage.next_view(*from))).collect());
        (!generations.is_empty()).then(|| Self { slot, generations, ranges, ..Self::default() })
    }

    /// Estimates the job's size, once. `stored` is [`Lineage::pieces`]: pieces are numbered in sequence.
    pub(crate) fn measure(&mut self, meta: &dyn MetaStore, stored: u64) -> Result<()> {
        if self.pieces.is_some() {
            return Ok(());
        }
        let end = pieces_after(self.slot, None).1;
        let number_at = |key: &[u8]| meta.keys(key, &end, 1).map(|keys| keys.first().and_then(|key| key_number(key)));
        let mut pieces = 0;
        for (from, to) in &self.ranges {
            let Some(first) = number_at(from)? else { continue };
            pieces += number_at(to)?.unwrap_or(stored).saturating_sub(first);
        }
        self.pieces = Some(pieces);
        Ok(())
    }

    /// Whether only [`Self::drop_lists`] remains.
    pub(crate) fn is_finishing(&self) -> bool {
        self.ranges.is_empty() && self.leaves.is_empty()
    }

    /// Reads one step's pieces, for [`BlockMap::collect_piece`].
    pub(crate) fn read_pieces(&mut self, meta: &dyn MetaStore) -> Result<Vec<Pair>> {
        let mut all = Vec::new();
        while all.len() < STEP_PIECES
            && let Some((from, to)) = self.ranges.pop()
        {
            all.extend(meta.scan(&from, &to, STEP_PIECES - all.len())?);
            if let Some((last, _)) = all.get(STEP_PIECES - 1) {
                self.ranges.push(([last.as_slice(), &[0]].concat(), to));
            }
        }
        self.read += all.len() as u64;
        Ok(all)
    }

    /// The next leaf to visit, once all pieces are read.
    pub(crate) fn next_leaf(&mut self) -> Option<u64> {
        self.ranges.is_empty().then(|| self.leaves.pop_first()).flatten()
    }

    /// The generations of the oldest and the newest deleted snapshot.
    pub(crate) fn deleted(&self) -> Option<(u32, u32)> {
        self.generations.first().copied().zip(self.generations.last().copied())
    }

    /// Records a deleted version of a leaf, for [`Self::drop_lists`].
    pub(crate) fn unlist(&mut self, version: u32, leaf: u64) {
        if self.unlisted.len() < MAX_UNLISTED {
            self.unlisted.insert((version, leaf));
        }
    }

    /// Removes deleted versions from the lists of one step's generations.
    fn prune_lists(&mut self, meta: &dyn MetaStore) -> Result<Vec<Change>> {
        let (mut changes, mut read) = (Vec::new(), 0);
        while read < STEP_PIECES
            && let Some((generation, _)) = self.unlisted.first().copied()
        {
            let later = self.unlisted.split_off(&(generation + 1, 0));
            let deleted = std::mem::replace(&mut self.unlisted, later);
            let (from, to) = (dead_key(self.slot, generation, 0), dead_key(self.slot, generation, u64::MAX));
            let pieces = meta.scan(&from, &to, STEP_PIECES)?;
            read += 1 + pieces.len();
            for (key, value) in pieces {
                let Some(mut piece) = unless_damaged(decode_piece(self.slot, &value))? else { continue };
                let before = piece.leaves.len();
                piece.leaves.retain(|leaf| !deleted.contains(&(generation, *leaf)));
                changes.extend((piece.leaves.len() < before).then(|| store_piece(key, &piece)));
            }
        }
        Ok(changes)
    }

    /// Removes leaf numbers from one step's pieces.
    pub(crate) fn drop_lists(&mut self, meta: &dyn MetaStore) -> Result<Vec<Change>> {
        if self.listed_by.is_empty() {
            return self.prune_lists(meta);
        }
        let mut changes = Vec::new();
        for key in self.listed_by.split_off(self.listed_by.len().saturating_sub(STEP_PIECES)) {
            let Some(value) = meta.get(&key)? else { continue };
            let Some(piece) = unless_damaged(decode_piece(self.slot, &value))? else { continue };
            changes.push(store_piece(key, &DeadPiece { leaves: Vec::new(), ..piece }));
        }
        Ok(changes)
    }

    fn percent(&self) -> u8 {
        let steps =
            |pieces: u64, leaves: usize| pieces as f64 / STEP_PIECES as f64 + leaves as f64 / STEP_LEAVES as f64;
        let pieces = self.pieces.unwrap_or(0).max(self.read);
        let read = if self.ranges.is_empty() { pieces } else { self.read };
        let all = steps(pieces, self.found);
        if all > 0.0 { (steps(read, self.found - self.leaves.len()) / all * 100.0) as u8 } else { 0 }
    }
}

impl BlockMap {
    /// Takes out the current job or starts a new one. `purged` is the last purged log index.
    pub(crate) fn begin_gc_step(&mut self, checkpoints: u64, purged: u64) -> Work {
        // Revived blocks come first, or another job would free them.
        let job = self.gc.job.take().filter(|job| job.revived > 0 || self.lineage.revived.is_empty());
        match job.or_else(|| Job::new(self.slot, &self.lineage, checkpoints, purged)) {
            Some(job) => Work::Job(job),
            None if self.lineage.dropped.values().any(|when| when.checkpoint > checkpoints) => Work::AfterCheckpoint,
            None => Work::Nothing,
        }
    }

    /// Removes unneeded blocks from a piece. `logged` are the indices in the log. Returns the change
    /// to the store and the freed blocks.
    pub(crate) fn collect_piece(
        &mut self,
        job: &mut Job,
        (key, mut piece): (Vec<u8>, DeadPiece),
        logged: Range<u64>,
    ) -> (Option<Change>, Vec<u64>) {
        let (lineage, generation, before) = (&mut self.lineage, generation_of(&key), piece.blocks.len());
        let mut freed = Vec::new();
        piece.blocks.retain(|block: &DeadBlock| {
            if job.revived > 0 {
                return !lineage.revived[..job.revived].iter().any(|revived| revived.covers(generation, block.birth));
            }
            if lineage.needs(block.birth, generation) {
                return true;
            }
            // Followers may still request the entry.
            let index = lineage.index_of(block.birth).filter(|index| logged.contains(index));
            match index {
                Some(index) => job.purge = job.purge.max(index),
                None => freed.push(block.addr),
            }
            index.is_some()
        });
        lineage.held -= (before - piece.blocks.len()) as u64;
        if job.revived == 0 && !piece.leaves.is_empty() {
            job.leaves.extend(&piece.leaves);
            job.found = job.found.max(job.leaves.len());
            let others = lineage.dropped.keys().filter(|dropped| !job.generations.contains(dropped)).copied();
            if !lineage.snapshots.iter().map(|s| s.generation).chain(others).any(|other| other < generation) {
                job.listed_by.push(key.clone());
            }
        }
        let changed = piece.blocks.len() < before || piece == DeadPiece::default();
        (changed.then(|| store_piece(key, &piece)), freed)
    }

    /// Takes the job back after a step.
    pub(crate) fn end_gc_step(&mut self, job: Job, logged: Range<u64>) {
        self.dirty = true;
        if !job.is_finishing() || !job.listed_by.is_empty() || !job.unlisted.is_empty() {
            self.gc.percent = Some(job.percent());
            self.gc.job = Some(job);
            return;
        }
        self.gc.percent = None;
        self.lineage.revived.drain(..job.revived);
        for generation in &job.generations {
            match self.lineage.dropped.get_mut(generation) {
                // If the whole log was dropped meanwhile, no purge will come.
                Some(when) if job.purge > 0 => when.purge = if logged.contains(&job.purge) { job.purge } else { 0 },
                _ => drop(self.lineage.dropped.remove(generation)),
            }
        }
    }

    /// The log no longer refers to any block.
    pub(crate) fn log_dropped(&mut self) {
        self.lineage.dropped.values_mut().for_each(|when| when.purge = 0);
    }

    /// Progress in percent. `None` if there is no work, or the rest waits for a purge.
    pub(crate) fn gc_progress(&self, purged: u64) -> Option<u8> {
        self.gc.percent.or_else(|| self.lineage.dropped.values().any(|when| when.purge <= purged).then_some(0))
    }

    /// Whether blocks of deleted snapshots wait for a later purge than that of index `purged`.
    pub(crate) fn gc_awaits_purge(&self, purged: u64) -> bool {
        self.lineage.dropped.values().any(|when| when.purge > purged)
    }

    /// Whether a leaf can have enough versions for some to be deltas.
    pub(crate) fn has_deltas(&self) -> bool {
        self.lineage.snapshots.len() >= WHOLE
    }

    pub(crate) fn is_compactable(&self) -> bool {
        self.has_deltas() && (!self.gc.outdated.is_empty() || self.gc.unscanned.is_some())
    }

    /// Makes compaction consider every stored leaf.
    pub(crate) fn compact_all(&mut self) {
        self.gc.unscanned = Some(0);
    }

    pub(crate) fn clear_compaction(&mut self) {
        self.gc.outdated.clear();
        self.gc.unscanned = None;
    }

    pub(crate) fn has_compaction_candidates(&self) -> bool {
        !self.gc.outdated.is_empty() || self.gc.unscanned.is_some()
    }

    pub(crate) fn next_compaction(&mut self) -> Option<Compaction> {
        let leaf = self.gc.outdated.pop_first().map(|(leaf, new)| Compaction::Leaf(leaf, new));
        leaf.or_else(|| self.gc.unscanned.take().map(Compaction::Scan))
    }

    /// Takes back a [`Compaction::Leaf`].
    pub(crate) fn defer_compaction(&mut self, leaf: u64, new: u32) {
        self.gc.outdated.entry(leaf).and_modify(|first| *first = new.min(*first)).or_insert(new);
    }

    /// Records the result of a scan, and where the next one starts.
    pub(crate) fn add_compaction_candidates(&mut self, leaves: impl Iterator<Item = u64>, next: Option<u64>) {
        self.gc.outdated.extend(leaves.map(|leaf| (leaf, 0)));
        self.gc.unscanned = next;
    }
}
