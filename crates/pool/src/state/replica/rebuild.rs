//! The rebuild part of a replica: the progress of a rebuild into it, and the change tracking that a
//! delta rebuild from it needs.

use crate::format::changes::{Changes, Segment};
use crate::invariant::{Invariant, Monitor};

/// Each interruption can add a segment. Forgetting one only sends its recent changes again.
const MAX_SEGMENTS: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct RebuildState {
    changes: Changes,
    /// Counts the delta rebuild passes that were started. It is not stored.
    passes: u64,
    /// A pass of the unfinished rebuild has got as far as adopting its source. It is not stored.
    is_adopted: bool,
    /// The slot that a rebuild replaced with this one. Appends are refused until that is durable.
    installing: Option<u32>,
    /// This process allocated the blocks of this staging slot; recovery did not just find it.
    staged_here: bool,
}

impl RebuildState {
    /// For a replica that was loaded from a checkpoint.
    pub(super) fn restore(changes: Changes) -> Self {
        Self { changes, ..Self::default() }
    }

    /// For a slot that a full rebuild is about to fill.
    pub(super) fn staging() -> Self {
        Self { staged_here: true, ..Self::default() }
    }

    /// The state for a new slot in which the current pass continues.
    pub(super) fn successor(&self) -> Self {
        Self { changes: self.changes.clone(), passes: self.passes, ..Self::default() }
    }

    pub(super) fn changes(&self) -> &Changes {
        &self.changes
    }

    pub(super) fn installing(&self) -> Option<u32> {
        self.installing
    }

    pub(super) fn is_staged_here(&self) -> bool {
        self.staged_here
    }

    pub(super) fn is_current_pass(&self, number: u64) -> bool {
        self.passes == number && self.changes.rebuild.is_some()
    }

    /// Starts a pass that keeps `segments`, from a source that has applied `newest`. Returns its number.
    pub(super) fn begin_pass(&mut self, segments: Vec<Segment>, newest: u64, monitor: &Monitor) -> u64 {
        self.check_not_installing(monitor);
        (self.changes.rebuild, self.changes.newest) = (Some(segments), newest);
        self.passes += 1;
        self.passes
    }

    /// Takes over the source's last rollback. The bookmarks describe the old contents, and are dropped.
    pub(super) fn adopt_source(&mut self, rolled_back: u64) {
        self.changes.rolled_back = self.changes.rolled_back.max(rolled_back);
        self.changes.bookmarks.clear();
        self.is_adopted = true;
    }

    pub(super) fn is_adopted(&self) -> bool {
        self.is_adopted
    }

    /// A piece is about to bring effects of entries up to `newest`, with births that are rounded up to
    /// `exact_after`.
    pub(super) fn begin_piece(&mut self, newest: u64, exact_after: u64) {
        self.changes.newest = self.changes.newest.max(newest);
        self.changes.exact_after = self.changes.exact_after.max(exact_after);
    }

    /// The pass has brought all blocks before `done.end` up to `done.index`.
    pub(super) fn finish_piece(&mut self, done: Segment) {
        let segments = self.changes.rebuild.get_or_insert_default();
        segments.retain(|segment| segment.end > done.end);
        if segments.len() >= MAX_SEGMENTS {
            segments.remove(0);
        }
        segments.insert(0, done);
    }

    pub(super) fn finish_delta(&mut self) {
        (self.changes.rebuild, self.is_adopted) = (None, false);
    }

    /// A full rebuild to entry `at` has replaced `old`, and has brought no history of changes.
    pub(super) fn finish_full(&mut self, old: &Self, at: u64) {
        self.changes = Changes { keep_after: old.changes.keep_after, ..Changes::unknown_until(at) };
    }

    /// The result of a rebuild replaces the contents of slot `old`, and awaits its checkpoint.
    pub(super) fn begin_install(&mut self, old: u32, monitor: &Monitor) {
        self.check_not_installing(monitor);
        self.installing = Some(old);
    }

    pub(super) fn end_install(&mut self) {
        self.installing = None;
    }

    #[track_caller]
    fn check_not_installing(&self, monitor: &Monitor) {
        let details = || format!("the replacement of slot {:?} is not durable yet", self.installing);
        monitor.check(self.installing.is_none(), Invariant::RebuildExclusive, details);
    }

    /// Keeps births after `index` exact. A lower index than before changes nothing.
    pub(super) fn track_after(&mut self, index: u64) {
        self.changes.keep_after = self.changes.keep_after.max(Some(index));
        self.changes.bookmarks.retain(|bookmark| bookmark.deleted > index);
    }

    /// Entry `deleted` has deleted the snapshot of entry `taken`.
    pub(super) fn snapshot_deleted(&mut self, taken: u64, deleted: u64) {
        self.changes.snapshot_deleted(taken, deleted);
    }

    pub(super) fn rolled_back(&mut self, index: u64) {
        self.changes.rolled_back = index;
    }

    /// See [`Changes::round_upto`].
    pub(super) fn round_births(&mut self, settled: u64, short_of_metadata: bool) -> u64 {
        self.changes.round_upto(settled, short_of_metadata)
    }
}
