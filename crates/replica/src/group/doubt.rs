//! The state of a member whose log ends in doubtful entries. `recovery.rs` asks the other voters about them.
//!
//! Such a member neither votes, follows nor campaigns. Once the doubt has a [`Resolution`], `Members` stops the member,
//! changes its log and starts it again, so that openraft never sees a log change under it.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ballast_api::control::{DamagedRange, DroppedWrites};
use ballast_pool::{LogOp, Replica};
use tokio::time::Instant;

/// The most ranges in a report of dropped writes.
const MAX_RANGES: usize = 16;

/// What becomes of the doubtful entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Resolution {
    /// All of them stay.
    Kept,
    /// Those from this index on go, and another replica sends them or their replacements.
    Replaced(u64),
    /// Those from this index on go for good.
    Dropped(u64),
}

#[derive(Default)]
struct State {
    has_met_target: bool,
    /// The voters that responded to the last survey, and since when they do.
    responding: Option<(BTreeSet<u64>, Instant)>,
    /// The entries before this one are repaired or kept.
    undecided_from: u64,
    resolution: Option<Resolution>,
}

#[derive(Default)]
pub(crate) struct Doubt(Mutex<State>);

impl Doubt {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A target has connected, and its receipt is recorded.
    pub(crate) fn note_target(&self) {
        self.state().has_met_target = true;
    }

    pub(super) fn has_met_target(&self) -> bool {
        self.state().has_met_target
    }

    /// The time for which exactly these voters have responded.
    pub(super) fn waited_with(&self, voters: BTreeSet<u64>) -> Duration {
        let responding = &mut self.state().responding;
        responding.take_if(|(known, _)| *known != voters);
        responding.get_or_insert_with(|| (voters, Instant::now())).1.elapsed()
    }

    pub(super) fn undecided_from(&self) -> u64 {
        self.state().undecided_from
    }

    pub(super) fn keep(&self, index: u64) {
        self.state().undecided_from = index + 1;
    }

    pub(super) fn resolution(&self) -> Option<Resolution> {
        self.state().resolution
    }

    pub(super) fn resolve(&self, resolution: Resolution) {
        let earlier = self.state().resolution.replace(resolution);
        assert!(earlier.is_none(), "a doubt is resolved once");
    }
}

/// The report of the changes that the entries from `first_index` on would have made.
pub(super) fn dropped_writes(store: &Replica, volume_name: &str, first_index: u64) -> DroppedWrites {
    let records = store.records_without_payload(first_index..u64::MAX, usize::MAX);
    let changes = records.into_iter().filter_map(|record| match record.op {
        LogOp::Write { lba, crcs, .. } => Some((lba.0, lba.0 + crcs.len() as u64)),
        LogOp::Unmap { lba, count } => Some((lba.0, lba.0 + count.0)),
        _ => None,
    });
    let mut ranges: Vec<DamagedRange> = Vec::new();
    for (start, end) in BTreeSet::from_iter(changes) {
        match ranges.last_mut() {
            Some(last) if start <= last.lba + last.blocks => last.blocks = last.blocks.max(end - last.lba),
            _ => ranges.push(DamagedRange { snapshot: String::new(), lba: start, blocks: end - start }),
        }
    }
    let mut dropped = DroppedWrites::default();
    dropped.volume_name = volume_name.to_owned();
    dropped.first_index = first_index;
    dropped.more_ranges = ranges.len().saturating_sub(MAX_RANGES) as u64;
    dropped.ranges = ranges.into_iter().take(MAX_RANGES).collect();
    dropped
}
