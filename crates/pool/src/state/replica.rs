//! One replica in memory: its log and its map.
//!
//! A written block has up to two owners: its log entry, whose payload stays readable until the entry is
//! purged, and the map. It is free when both are gone:
//! * overwritten or unmapped while the entry is in the log: *dead*, and freed by the purge;
//! * overwritten or unmapped after the purge: freed immediately;
//! * truncated, and so never applied: freed immediately;
//! * shown by a snapshot or owned by a clone's origin: kept (see [`crate::blockmap`]).
//!
//! These methods only report freed blocks in `frees`. The allocator decides when they are reused.

use std::collections::VecDeque;
use std::ops::Range;

use ballast_api::VolumeId;
use bytes::Bytes;
use tokio::sync::{oneshot, watch};

use super::Entry;
use crate::blockmap::BlockMap;
use crate::error::{PoolError, Result};
use crate::format::batch::StoredOp;
use crate::format::changes::Changes;
use crate::format::integrity::{Integrity, LostTail};
use crate::planted::PoolBug;
use crate::types::LogMark;

/// What a slot holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Live,
    /// Deleted, or replaced by a rebuild.
    Deleted,
    /// Being filled by a full rebuild.
    Staging,
    /// Left by a full rebuild that did not finish.
    Abandoned,
}

impl Kind {
    /// Whether checkpoints tear the slot down.
    pub(crate) fn is_gone(self) -> bool {
        matches!(self, Self::Deleted | Self::Abandoned)
    }
}

#[derive(Debug)]
pub(crate) struct ReplicaState {
    pub(crate) slot: u32,
    /// Its first slot since the pool was opened. This identifies it across rebuilds.
    pub(crate) first_slot: u32,
    pub(crate) kind: Kind,
    pub(crate) volume: VolumeId,
    pub(crate) capacity: u64,
    /// The capacity for new entries, which is larger while a resize is uncommitted. It is not stored.
    pub(crate) log_capacity: u64,
    pub(crate) user: Bytes,
    pub(crate) map: BlockMap,
    /// The next checkpoint must store this replica.
    pub(crate) dirty: bool,

    /// Consecutive entries, starting at index `first`.
    pub(crate) log: VecDeque<Entry>,
    pub(crate) first: u64,
    pub(crate) purged: Option<LogMark>,
    pub(crate) durable: Option<u64>,
    pub(crate) committed: Option<LogMark>,
    pub(super) committed_dirty: bool,
    pub(crate) hard_state: Option<Bytes>,
    /// Blocks that only the log keeps, because they are unapplied or dead.
    pub(crate) log_only: u64,
    /// Truncations that are not durable yet.
    pub(crate) truncating: u32,
    /// Entries from `tail_from` on keep their payload in memory, `tail_bytes` in all.
    tail_bytes: usize,
    pub(crate) tail_from: u64,
    /// Callers that wait for an index to be durable.
    pub(crate) waiters: Vec<(u64, oneshot::Sender<()>)>,

    pub(crate) applied: Option<LogMark>,
    /// Entries that were applied without effect since the last Applied record.
    pub(crate) skips: Vec<u64>,
    /// Blocks became free or dead since then, so the next batch must have an Applied record.
    pub(crate) needs_applied: bool,
    /// The caller's state, and the entry at which it is valid.
    pub(crate) blob: Option<(LogMark, Bytes)>,
    /// A large unmap or a rollback is half done. A replay knows only whole entries, so purges and
    /// deletion wait for it.
    pub(crate) bulk_apply: bool,
    pub(crate) deferred_purge: Option<LogMark>,
    pub(crate) bulk_waiters: Vec<oneshot::Sender<()>>,

    /// The blob in the last checkpoint.
    pub(crate) saved_blob: Option<(LogMark, Bytes)>,
    /// The log may be purged up to here.
    pub(crate) checkpointed: watch::Sender<Option<LogMark>>,
    /// The first and last log chunk in the store.
    pub(crate) stored_chunks: Option<(u64, u64)>,
    /// Entries from this index on are not in the store.
    pub(crate) unstored_from: u64,
    pub(crate) records_since_checkpoint: u64,
    pub(crate) blocks_since_checkpoint: u64,

    /// The slot that a rebuild replaced with this one. Appends are refused until that is durable.
    pub(crate) installing: Option<u32>,
    /// This process allocated the blocks of this staging slot; recovery did not just find it.
    pub(crate) staged_here: bool,
    /// A scrub could not read part of the map. It is not stored.
    pub(crate) corrupt_map: Option<String>,
    pub(crate) changes: Changes,
    pub(crate) integrity: Integrity,
    /// Counts the rebuild passes that were started. It is not stored.
    pub(crate) rebuild_passes: u64,
}

impl ReplicaState {
    pub(crate) fn new(slot: u32, kind: Kind, volume: VolumeId, capacity: u64, user: Bytes) -> Self {
        Self {
            slot,
            first_slot: slot,
            kind,
            volume,
            capacity,
            log_capacity: capacity,
            user,
            log: VecDeque::new(),
            first: 0,
            purged: None,
            durable: None,
            committed: None,
            committed_dirty: false,
            hard_state: None,
            applied: None,
            skips: Vec::new(),
            needs_applied: false,
            blob: None,
            saved_blob: None,
            checkpointed: watch::Sender::new(None),
            map: BlockMap::new(slot, volume),
            log_only: 0,
            stored_chunks: None,
            unstored_from: 0,
            truncating: 0,
            dirty: true,
            records_since_checkpoint: 0,
            blocks_since_checkpoint: 0,
            tail_bytes: 0,
            tail_from: 0,
            waiters: Vec::new(),
            installing: None,
            bulk_apply: false,
            staged_here: false,
            deferred_purge: None,
            bulk_waiters: Vec::new(),
            corrupt_map: None,
            changes: Changes::default(),
            integrity: Integrity::default(),
            rebuild_passes: 0,
        }
    }

    pub(crate) fn entry(&self, index: u64) -> Option<&Entry> {
        self.log.get(usize::try_from(index.checked_sub(self.first)?).ok()?)
    }

    pub(crate) fn entry_mut(&mut self, index: u64) -> Option<&mut Entry> {
        self.log.get_mut(usize::try_from(index.checked_sub(self.first)?).ok()?)
    }

    /// Dead blocks of applied entries.
    pub(crate) fn kept_for_followers(&self) -> u64 {
        let applied = self.applied_index();
        let ahead = self.log.iter().rev().take_while(|entry| Some(entry.stored.mark.index) > applied);
        self.log_only - ahead.map(Entry::blocks).sum::<u64>()
    }

    /// Blocks that will be freed automatically: those of a rebuild's second copy, or of a deleted replica.
    pub(super) fn transient_blocks(&self) -> u64 {
        let lineage = self.map.lineage();
        let is_transient = match self.kind {
            Kind::Live => false,
            Kind::Staging | Kind::Abandoned => true,
            // Clones may need it for a long time.
            Kind::Deleted => lineage.snapshots.is_empty(),
        };
        if is_transient { (self.map.mapped() + lineage.held).saturating_sub(lineage.inherited) } else { 0 }
    }

    /// The indices that are in the log.
    pub(crate) fn logged(&self) -> Range<u64> {
        self.first..self.first + self.log.len() as u64
    }

    pub(crate) fn purged_index(&self) -> u64 {
        self.purged.map_or(0, |mark| mark.index)
    }

    /// The last entry, or the last purged one.
    pub(crate) fn last(&self) -> Option<LogMark> {
        self.log.back().map(|entry| entry.stored.mark).or(self.purged)
    }

    pub(crate) fn applied_index(&self) -> Option<u64> {
        self.applied.map(|mark| mark.index)
    }

    pub(crate) fn gap(&self, got: u64, hint: &'static str) -> PoolError {
        let log = match (self.log.front(), self.log.back()) {
            (Some(first), Some(last)) => format!("holds {}..={}", first.stored.mark.index, last.stored.mark.index),
            _ => format!("is empty, purged up to {:?}", self.purged.map(|mark| mark.index)),
        };
        PoolError::LogGap { volume: self.volume, got, log, hint }
    }

    /// Whether `index` continues the log.
    pub(crate) fn check_next(&self, index: u64) -> Result<()> {
        match self.last() {
            Some(last) if last.index.checked_add(1) != Some(index) => {
                Err(self.gap(index, "Append consecutive indices, or truncate first"))
            }
            _ if index >= 1 << 48 => Err(PoolError::invalid("log indices have 48 bits")),
            _ => Ok(()),
        }
    }

    /// Adds an entry whose blocks are allocated.
    pub(crate) fn push(&mut self, entry: Entry) {
        if self.log.is_empty() {
            self.first = entry.stored.mark.index;
            self.unstored_from = self.unstored_from.min(self.first);
            self.tail_from = self.first;
        }
        self.log_only += entry.blocks();
        self.tail_bytes += entry.payload.as_ref().map_or(0, Bytes::len);
        self.records_since_checkpoint += 1;
        self.blocks_since_checkpoint += entry.blocks();
        self.dirty = true;
        self.log.push_back(entry);
    }

    /// Drops the entries after `after`.
    pub(crate) fn truncate(&mut self, after: Option<u64>, frees: &mut Vec<u64>) {
        let keep_from = after.map_or(0, |index| index + 1);
        while self.log.back().is_some_and(|entry| entry.stored.mark.index >= keep_from) {
            let Some(entry) = self.log.pop_back() else { break };
            let index = entry.stored.mark.index;
            self.tail_bytes -= entry.payload.as_ref().map_or(0, Bytes::len);
            self.unstored_from = self.unstored_from.min(index);
            self.log_only -= entry.blocks();
            if let StoredOp::Write { extents, .. } = &entry.stored.op {
                frees.extend(extents.blocks());
            }
            self.dirty = true;
        }
        let last = self.last().map(|mark| mark.index);
        self.durable = self.durable.min(last);
        self.tail_from = self.tail_from.min(last.map_or(0, |index| index + 1));
    }

    /// Drops entries up to `upto`.
    pub(crate) fn purge(&mut self, upto: LogMark, frees: &mut Vec<u64>) {
        if self.purged.is_some_and(|purged| purged.index >= upto.index) {
            return;
        }
        while self.log.front().is_some_and(|entry| entry.stored.mark.index <= upto.index) {
            let Some(entry) = self.log.pop_front() else { break };
            self.tail_bytes -= entry.payload.as_ref().map_or(0, Bytes::len);
            self.first = entry.stored.mark.index + 1;
            if let (true, StoredOp::Write { extents, .. }) = (entry.has_dead(), &entry.stored.op) {
                for (block, addr) in extents.blocks().enumerate() {
                    if entry.is_dead(block) {
                        self.log_only -= 1;
                        self.needs_applied = true;
                        frees.push(addr);
                    }
                }
            }
        }
        self.purged = Some(upto);
        self.unstored_from = self.unstored_from.max(upto.index + 1);
        self.dirty = true;
    }

    /// Drops all entries, and frees the blocks that only the log keeps.
    pub(crate) fn drop_log(&mut self, frees: &mut Vec<u64>) {
        let applied = self.applied_index();
        for entry in self.log.drain(..) {
            let in_map = applied.is_some_and(|applied| entry.stored.mark.index <= applied);
            if let StoredOp::Write { extents, .. } = &entry.stored.op {
                frees.extend(
                    extents
                        .blocks()
                        .enumerate()
                        .filter(|(block, _)| !in_map || entry.is_dead(*block))
                        .map(|(_, addr)| addr),
                );
            }
        }
        self.map.log_dropped();
        self.log_only = 0;
        self.tail_bytes = 0;
        self.dirty = true;
    }

    /// Makes an empty log continue after `at`.
    pub(crate) fn restart_log(&mut self, at: LogMark, state: Bytes) {
        (self.purged, self.applied, self.committed) = (Some(at), Some(at), Some(at));
        self.durable = Some(at.index);
        (self.unstored_from, self.first) = (at.index + 1, at.index + 1);
        self.blob = Some((at, state));
        self.dirty = true;
    }

    pub(crate) fn lose_tail(&mut self, lost: LostTail) {
        if !PoolBug::ForgottenTail.is_planted() {
            self.integrity.lose_tail(lost);
            self.dirty = true;
        }
    }

    /// Why only a rebuild from an empty map can repair the replica, if that is so.
    pub(crate) fn map_fault(&self) -> Option<String> {
        let diverged = |index| format!("its block map differs from those of the other replicas at log index {index}");
        self.corrupt_map.clone().or_else(|| self.integrity.diverged_at.map(diverged))
    }

    pub(crate) fn check_not_rebuilding(&self) -> Result<()> {
        if self.changes.rebuild.is_some() { Err(PoolError::invalid("the replica is being rebuilt")) } else { Ok(()) }
    }

    /// Drops the oldest payloads of durable entries while more than `limit` bytes are in memory.
    pub(crate) fn trim_tail(&mut self, limit: usize) {
        self.tail_from = self.tail_from.max(self.first);
        while self.tail_bytes > limit && self.durable.is_some_and(|durable| self.tail_from <= durable) {
            let index = self.tail_from;
            let Some(entry) = self.entry_mut(index) else { break };
            let freed = entry.payload.take().map_or(0, |payload| payload.len());
            self.tail_bytes -= freed;
            self.tail_from = index + 1;
        }
    }

    /// Allows purges up to the applied mark of a durable checkpoint. The blob stays valid until the caller
    /// supplies a newer one, so it needs none of those entries.
    pub(crate) fn publish_checkpoint(&mut self, applied: Option<LogMark>) {
        self.checkpointed.send_if_modified(|now| std::mem::replace(now, applied) != applied);
    }

    pub(crate) fn end_bulk_apply(&mut self) {
        self.bulk_apply = false;
        self.bulk_waiters.clear();
    }

    /// Wakes the callers whose entries are durable.
    pub(crate) fn wake(&mut self) {
        let durable = self.durable;
        let (ready, waiting): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.waiters).into_iter().partition(|(index, _)| durable.is_some_and(|d| *index <= d));
        self.waiters = waiting;
        for (_, waiter) in ready {
            let _ = waiter.send(());
        }
    }
}
