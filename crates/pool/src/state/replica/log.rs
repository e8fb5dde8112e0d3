//! The log part of a replica: its entries, commit mark and hard state.

use std::collections::{VecDeque, vec_deque};
use std::ops::Range;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::Entry;
use crate::format::batch::{StoredEntry, StoredOp};
use crate::invariant::{Invariant, Monitor};
use crate::types::LogMark;

#[derive(Debug, Default)]
pub(crate) struct Log {
    /// Consecutive entries, starting at index `first`.
    entries: VecDeque<Entry>,
    first: u64,
    purged: Option<LogMark>,
    durable: Option<u64>,
    /// It may be ahead of the log, because it is noted before the entry is durable.
    committed: Option<LogMark>,
    /// The next batch must have a Committed record.
    committed_dirty: bool,
    hard_state: Option<Bytes>,
    /// Blocks that only the log keeps, because they are unapplied or dead.
    log_only: u64,
    /// Truncations that are not durable yet.
    truncating: u64,
    /// Entries from `tail_from` on keep their payload in memory, `tail_bytes` in all.
    tail_bytes: u64,
    tail_from: u64,
    /// Callers that wait for an index to be durable.
    waiters: Vec<(u64, oneshot::Sender<()>)>,
}

impl Log {
    pub(crate) fn entry(&self, index: u64) -> Option<&Entry> {
        self.entries.get(usize::try_from(index.checked_sub(self.first)?).ok()?)
    }

    fn entry_mut(&mut self, index: u64) -> Option<&mut Entry> {
        self.entries.get_mut(usize::try_from(index.checked_sub(self.first)?).ok()?)
    }

    pub(crate) fn entries(&self) -> vec_deque::Iter<'_, Entry> {
        self.entries.iter()
    }

    pub(crate) fn len(&self) -> u64 {
        self.entries.len() as u64
    }

    /// The indices that are in the log.
    pub(crate) fn indices(&self) -> Range<u64> {
        self.first..self.first + self.len()
    }

    /// The first and last index, unless the log is empty.
    pub(crate) fn bounds(&self) -> Option<(u64, u64)> {
        self.entries.front().zip(self.entries.back()).map(|(first, last)| (first.index(), last.index()))
    }

    /// The last entry, or the last purged one.
    pub(crate) fn last(&self) -> Option<LogMark> {
        self.entries.back().map(|entry| entry.stored().mark).or(self.purged)
    }

    pub(crate) fn last_index(&self) -> Option<u64> {
        self.last().map(|mark| mark.index)
    }

    pub(crate) fn purged(&self) -> Option<LogMark> {
        self.purged
    }

    pub(crate) fn is_purged(&self, index: u64) -> bool {
        self.purged.is_some_and(|purged| purged.index >= index)
    }

    pub(crate) fn durable(&self) -> Option<u64> {
        self.durable
    }

    pub(crate) fn committed(&self) -> Option<LogMark> {
        self.committed
    }

    pub(crate) fn hard_state(&self) -> Option<&Bytes> {
        self.hard_state.as_ref()
    }

    /// Blocks that only the log keeps, because they are unapplied or dead.
    pub(crate) fn log_only(&self) -> u64 {
        self.log_only
    }

    pub(crate) fn is_truncating(&self) -> bool {
        self.truncating > 0
    }

    /// Whether the last entry is still queued for the journal.
    pub(crate) fn has_pending(&self) -> bool {
        self.entries.back().is_some_and(Entry::is_pending)
    }

    /// Adds an entry whose blocks are allocated.
    pub(super) fn push(&mut self, entry: Entry, monitor: &Monitor) {
        let (last, index) = (self.last_index(), entry.index());
        let follows = last.is_none_or(|last| last.checked_add(1) == Some(index));
        monitor.check(follows, Invariant::LogContiguous, || format!("entry {index} appended after {last:?}"));
        if self.entries.is_empty() {
            (self.first, self.tail_from) = (index, index);
        }
        self.log_only += entry.blocks();
        self.tail_bytes += entry.payload_bytes();
        self.entries.push_back(entry);
    }

    /// Batch `seq` has made an entry durable. Returns `None` if it was truncated meanwhile; any
    /// replacement is in the queue too.
    pub(super) fn entry_durable(&mut self, stored: &StoredEntry, seq: u64) -> Option<&Entry> {
        let index = stored.mark.index;
        self.entry_mut(index).filter(|entry| entry.stored() == stored)?.written_in(seq);
        self.durable = self.durable.max(Some(index));
        self.entry(index)
    }

    /// Drops the oldest payloads of durable entries while more than `limit` bytes are in memory.
    pub(super) fn trim_tail(&mut self, limit: u64, monitor: &Monitor) {
        self.tail_from = self.tail_from.max(self.first);
        while self.tail_bytes > limit && self.durable.is_some_and(|durable| self.tail_from <= durable) {
            let Some(freed) = self.entry_mut(self.tail_from).map(Entry::drop_payload) else { break };
            monitor.subtract(&mut self.tail_bytes, freed, Invariant::LogCounters);
            self.tail_from += 1;
        }
    }

    /// The receiver completes when entry `index` is durable, and fails if the wait is abandoned.
    pub(super) fn await_durable(&mut self, index: u64) -> oneshot::Receiver<()> {
        let (waiter, receiver) = oneshot::channel();
        self.waiters.push((index, waiter));
        receiver
    }

    /// Wakes the callers whose entries are durable.
    pub(super) fn wake_waiters(&mut self) {
        let durable = self.durable;
        self.waiters.extract_if(.., |(index, _)| Some(*index) <= durable).for_each(|(_, waiter)| _ = waiter.send(()));
    }

    pub(super) fn abandon_waiters(&mut self) {
        self.waiters.clear();
    }

    /// The map has taken over this many blocks of an entry.
    pub(super) fn blocks_mapped(&mut self, blocks: u64, monitor: &Monitor) {
        monitor.subtract(&mut self.log_only, blocks, Invariant::LogCounters);
    }

    /// Marks all blocks of an entry that is applied without effect as dead. Returns whether it has any.
    pub(super) fn skip(&mut self, index: u64) -> bool {
        let is_purged = self.is_purged(index);
        let Some(entry) = self.entry_mut(index).filter(|_| !is_purged) else { return false };
        (0..entry.blocks() as usize).for_each(|block| entry.set_dead(block));
        entry.blocks() > 0
    }

    /// Keeps a block that left the map as dead, if entry `index` wrote it and is still in the log.
    pub(super) fn keep_dead(&mut self, index: u64, lba: u64, addr: u64) -> bool {
        if !self.is_purged(index)
            && let Some(entry) = self.entry_mut(index)
            && let StoredOp::Write { lba: start, extents, .. } = &entry.stored().op
            && let Some(block) = lba.checked_sub(*start)
            && extents.blocks().nth(block as usize) == Some(addr)
        {
            entry.set_dead(block as usize);
            self.log_only += 1;
            return true;
        }
        false
    }

    /// Drops the entries after `after`, which must not be applied. Returns the first dropped index.
    pub(super) fn truncate(&mut self, after: Option<u64>, frees: &mut Vec<u64>, monitor: &Monitor) -> Option<u64> {
        let mut dropped = None;
        while self.entries.back().is_some_and(|entry| Some(entry.index()) > after) {
            let Some(entry) = self.entries.pop_back() else { break };
            monitor.subtract(&mut self.tail_bytes, entry.payload_bytes(), Invariant::LogCounters);
            monitor.subtract(&mut self.log_only, entry.blocks(), Invariant::LogCounters);
            frees.extend(entry.addresses());
            dropped = Some(entry.index());
        }
        let last = self.last_index();
        self.durable = self.durable.min(last);
        self.tail_from = self.tail_from.min(last.map_or(0, |index| index + 1));
        dropped
    }

    pub(super) fn truncation_queued(&mut self) {
        self.truncating += 1;
    }

    pub(super) fn truncation_durable(&mut self, monitor: &Monitor) {
        monitor.subtract(&mut self.truncating, 1, Invariant::LogCounters);
    }

    /// Drops the entries up to `upto`, and frees their dead blocks.
    pub(super) fn purge(&mut self, upto: LogMark, frees: &mut Vec<u64>, monitor: &Monitor) {
        while self.entries.front().is_some_and(|entry| entry.index() <= upto.index) {
            let Some(entry) = self.entries.pop_front() else { break };
            monitor.subtract(&mut self.tail_bytes, entry.payload_bytes(), Invariant::LogCounters);
            self.first = entry.index() + 1;
            if entry.has_dead() {
                let before = frees.len();
                frees.extend(entry.addresses().enumerate().filter(|(at, _)| entry.is_dead(*at)).map(|(_, addr)| addr));
                monitor.subtract(&mut self.log_only, (frees.len() - before) as u64, Invariant::LogCounters);
            }
        }
        self.purged = Some(upto);
    }

    /// Removes all entries. The caller takes over their blocks.
    pub(super) fn drain(&mut self) -> vec_deque::Drain<'_, Entry> {
        (self.log_only, self.tail_bytes) = (0, 0);
        self.entries.drain(..)
    }

    /// Makes an empty log continue after `at`.
    pub(super) fn restart(&mut self, at: LogMark, monitor: &Monitor) {
        let bounds = self.bounds();
        monitor.check(bounds.is_none(), Invariant::LogContiguous, || format!("restarted with entries {bounds:?}"));
        (self.purged, self.committed, self.durable) = (Some(at), Some(at), Some(at.index));
        self.first = at.index + 1;
    }

    /// An empty log with the same marks and hard state, to which the entries can be moved.
    pub(super) fn successor(&self) -> Self {
        let Self { purged, durable, committed, .. } = *self;
        Self { purged, durable, committed, hard_state: self.hard_state.clone(), ..Self::default() }
    }

    /// Raises the commit mark. Returns whether it changed.
    pub(super) fn commit(&mut self, mark: LogMark) -> bool {
        let is_later = self.committed.is_none_or(|now| now.index < mark.index);
        if is_later {
            (self.committed, self.committed_dirty) = (Some(mark), true);
        }
        is_later
    }

    /// The commit mark, if the journal does not have it yet.
    pub(super) fn take_commit(&mut self) -> Option<LogMark> {
        self.committed.filter(|_| std::mem::take(&mut self.committed_dirty))
    }

    pub(super) fn save_hard_state(&mut self, state: Option<Bytes>) {
        self.hard_state = state;
    }

    /// Checks the invariants that take constant time.
    pub(super) fn validate(&self, monitor: &Monitor) {
        let (last, durable) = (self.last_index(), self.durable);
        monitor.check(durable <= last, Invariant::DurableInLog, || format!("durable {durable:?}, last {last:?}"));
        let Self { first, purged, log_only, tail_bytes, .. } = *self;
        if self.entries.is_empty() {
            let details = || format!("an empty log counts {log_only} blocks and {tail_bytes} bytes");
            monitor.check(log_only == 0 && tail_bytes == 0, Invariant::LogCounters, details);
        } else {
            let is_contiguous = last == Some(first + self.len() - 1) && !self.is_purged(first);
            let details = || format!("{} entries from {first} to {last:?}, purged {purged:?}", self.len());
            monitor.check(is_contiguous, Invariant::LogContiguous, details);
        }
    }

    /// Recounts the blocks and payload bytes of all entries.
    pub(super) fn audit(&self, applied: Option<u64>, monitor: &Monitor) {
        let kept = |entry: &Entry| if Some(entry.index()) > applied { entry.blocks() } else { entry.dead_blocks() };
        let found: (u64, u64) = (self.entries().map(kept).sum(), self.entries().map(Entry::payload_bytes).sum());
        let counted = (self.log_only, self.tail_bytes);
        monitor.check(found == counted, Invariant::LogCounters, || format!("counted {counted:?}, found {found:?}"));
    }
}

/// Recovery.
impl Log {
    /// The log of a checkpoint, without its entries.
    pub(super) fn restore(
        purged: Option<LogMark>,
        committed: Option<LogMark>,
        hard_state: Option<Bytes>,
        is_truncating: bool,
    ) -> Self {
        let (durable, truncating) = (purged.map(|mark| mark.index), u64::from(is_truncating));
        Self { purged, durable, committed, hard_state, truncating, ..Self::default() }
    }

    /// The last entry was found on the devices.
    pub(super) fn recovered_last(&mut self) {
        self.durable = self.last_index();
    }

    /// Accounts for the loaded entries: applied blocks are in the map, except for the `dead` ones.
    /// Returns `false` if a dead block has no entry.
    pub(super) fn restore_dead(&mut self, applied: Option<u64>, dead: &[(u64, u8)]) -> bool {
        self.log_only = self.entries().filter(|entry| Some(entry.index()) > applied).map(Entry::blocks).sum();
        self.log_only += dead.len() as u64;
        dead.iter().all(|(index, at)| self.entry_mut(*index).map(|entry| entry.set_dead(usize::from(*at))).is_some())
    }

    pub(super) fn replay_commit(&mut self, mark: LogMark) {
        self.committed = Some(mark);
    }

    /// Entries from `index` on were lost, so the commit mark must not name them.
    pub(super) fn uncommit_from(&mut self, index: u64) {
        if self.committed.is_some_and(|mark| mark.index >= index) {
            self.committed = self.last();
        }
    }

    /// The replay has passed the truncations that the checkpoint included. Returns whether there were any.
    pub(super) fn truncations_replayed(&mut self) -> bool {
        std::mem::take(&mut self.truncating) > 0
    }

    /// No recovered entry has its payload in memory.
    pub(super) fn finish_replay(&mut self) {
        self.tail_from = self.last_index().map_or(0, |index| index + 1);
    }
}
