//! The checkpoint part of a replica: what the metadata store has of it, and what it still lacks.

use std::ops::RangeInclusive;

use tokio::sync::watch;

use super::Blob;
use crate::format::log::CHUNK;
use crate::types::LogMark;

#[derive(Debug)]
pub(crate) struct CheckpointState {
    /// The next checkpoint must store this replica.
    dirty: bool,
    /// The applied mark of the last durable checkpoint. The log may be purged up to here.
    covered: Option<LogMark>,
    /// Publishes `covered`. Reading it back from here would take a lock.
    publisher: watch::Sender<Option<LogMark>>,
    /// The blob in the last durable checkpoint.
    saved_blob: Option<Blob>,
    /// The first and last log chunk in the store.
    stored_chunks: Option<(u64, u64)>,
    /// Entries from this index on are not in the store.
    unstored_from: u64,
    /// Entries and blocks that were added since the last checkpoint began.
    new_records: u64,
    new_blocks: u64,
}

/// The log chunks that a checkpoint changes.
#[derive(Default)]
pub(super) struct ChunkPlan {
    /// The number of each chunk to write, and the indices of its entries.
    pub(super) write: Vec<(u64, RangeInclusive<u64>)>,
    pub(super) delete: Vec<u64>,
}

impl CheckpointState {
    /// For a replica that no checkpoint has stored.
    pub(super) fn new() -> Self {
        Self {
            dirty: true,
            covered: None,
            publisher: watch::Sender::new(None),
            saved_blob: None,
            stored_chunks: None,
            unstored_from: 0,
            new_records: 0,
            new_blocks: 0,
        }
    }

    /// For a replica that was loaded from a checkpoint. `log` has its first and last stored index.
    pub(super) fn restore(
        applied: Option<LogMark>,
        blob: Option<Blob>,
        log: Option<(u64, u64)>,
        purged: Option<LogMark>,
    ) -> Self {
        let last = log.map(|(_, last)| last).or(purged.map(|mark| mark.index));
        let mut restored = Self {
            dirty: false,
            stored_chunks: log.map(|(first, last)| (first / CHUNK, last / CHUNK)),
            unstored_from: last.map_or(0, |index| index + 1),
            ..Self::new()
        };
        restored.complete(applied, blob);
        restored
    }

    pub(crate) fn covered(&self) -> Option<LogMark> {
        self.covered
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<LogMark>> {
        self.publisher.subscribe()
    }

    pub(crate) fn saved_blob(&self) -> Option<&Blob> {
        self.saved_blob.as_ref()
    }

    /// The numbers of the log chunks in the store.
    pub(crate) fn stored_chunks(&self) -> impl Iterator<Item = u64> {
        self.stored_chunks.into_iter().flat_map(|(low, high)| low..=high)
    }

    /// Entries that were appended since the last checkpoint began.
    pub(crate) fn new_records(&self) -> u64 {
        self.new_records
    }

    /// Blocks that were appended or rebuilt since the last checkpoint began.
    pub(crate) fn new_blocks(&self) -> u64 {
        self.new_blocks
    }

    pub(super) fn is_dirty(&self) -> bool {
        self.dirty
    }

    pub(super) fn mark_dirty(&mut self) {
        self.dirty = true;
    }

    pub(super) fn entry_appended(&mut self, blocks: u64) {
        self.new_records += 1;
        self.new_blocks += blocks;
        self.dirty = true;
    }

    pub(super) fn blocks_rebuilt(&mut self, blocks: u64) {
        self.new_blocks += blocks;
    }

    /// The stored entries from `index` on are out of date.
    pub(super) fn log_changed_from(&mut self, index: u64) {
        self.unstored_from = self.unstored_from.min(index);
        self.dirty = true;
    }

    pub(super) fn log_purged(&mut self, upto: u64) {
        self.unstored_from = self.unstored_from.max(upto + 1);
        self.dirty = true;
    }

    /// The log is empty and continues after `at`.
    pub(super) fn log_restarted(&mut self, at: u64) {
        self.unstored_from = at + 1;
        self.dirty = true;
    }

    /// Takes over the subscribers of the replica that a rebuild replaces, and the mark that they saw.
    pub(super) fn take_subscribers(&mut self, old: &mut Self) {
        self.publisher = std::mem::replace(&mut old.publisher, watch::Sender::new(None));
        self.covered = old.covered.take();
    }

    /// The state for a new slot that continues this replica's log.
    pub(super) fn successor(&mut self) -> Self {
        let mut new = Self { saved_blob: self.saved_blob.clone(), ..Self::new() };
        new.take_subscribers(self);
        new
    }

    /// Starts a checkpoint whose log holds the entries `first..=last`.
    pub(super) fn freeze(&mut self, bounds: Option<(u64, u64)>) -> ChunkPlan {
        let mut plan = ChunkPlan::default();
        if let Some((first, last)) = bounds {
            let dirty_from = self.unstored_from.max(first);
            for chunk in dirty_from / CHUNK..=last / CHUNK {
                let (from, to) = ((chunk * CHUNK).max(first), ((chunk + 1) * CHUNK - 1).min(last));
                if from.max(dirty_from) <= to {
                    plan.write.push((chunk, from..=to));
                }
            }
            self.unstored_from = last + 1;
        }
        let chunks = bounds.map(|(first, last)| (first / CHUNK, last / CHUNK));
        let is_obsolete = |chunk: &u64| chunks.is_none_or(|(low, high)| !(low..=high).contains(chunk));
        plan.delete.extend(self.stored_chunks().filter(is_obsolete));
        self.stored_chunks = chunks;
        (self.dirty, self.new_records, self.new_blocks) = (false, 0, 0);
        plan
    }

    /// Allows purges up to the applied mark of a durable checkpoint. The blob stays valid until the caller
    /// supplies a newer one, so it needs none of those entries.
    pub(super) fn complete(&mut self, applied: Option<LogMark>, blob: Option<Blob>) {
        (self.covered, self.saved_blob) = (applied, blob);
        self.publisher.send_if_modified(|now| std::mem::replace(now, applied) != applied);
    }
}
