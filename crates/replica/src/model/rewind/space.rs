//! What a pool tells leaders about its space, so that history gives way before writes are refused.

use std::time::Duration;

use tokio::time::Instant;

/// How long a refused write is reported.
const REFUSAL: Duration = Duration::from_secs(2);
/// Covers the delay between deleting history and the start of its collection.
const LINGER: Duration = Duration::from_secs(5);
/// After this long, a pool deletes history by itself. Its group may have no leader.
const LEADER_WAIT: Duration = Duration::from_secs(8);
/// After this long, writes stop waiting for history to go.
const MAX_WAIT: Duration = Duration::from_secs(30);
const _: () = assert!(2 * LEADER_WAIT.as_secs() < MAX_WAIT.as_secs(), "writes must outwait the deletion");

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Space {
    /// The oldest history should go.
    pub(crate) is_short: bool,
    /// All history should go, because writes are waiting.
    pub(crate) is_exhausted: bool,
    /// The pool may hold history, so a write should wait rather than fail.
    pub(crate) can_reclaim: bool,
}

impl Space {
    pub(crate) fn to_byte(self) -> u8 {
        u8::from(self.is_short) | u8::from(self.is_exhausted) << 1 | u8::from(self.can_reclaim) << 2
    }

    pub(crate) fn from_byte(byte: u8) -> Self {
        Self { is_short: byte & 1 != 0, is_exhausted: byte & 2 != 0, can_reclaim: byte & 4 != 0 }
    }
}

/// One look at a pool.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sample {
    pub(crate) is_short: bool,
    pub(crate) refuses_writes: bool,
    /// Rewind history, or the snapshots of a continuous backup.
    pub(crate) has_history: bool,
    /// A volume is freeing blocks.
    pub(crate) is_collecting: bool,
}

#[derive(Debug, Default)]
pub(crate) struct SpaceMonitor {
    space: Space,
    refused_at: Option<Instant>,
    exhausted_since: Option<Instant>,
    history_at: Option<Instant>,
}

impl SpaceMonitor {
    pub(crate) fn space(&self) -> Space {
        self.space
    }

    /// Whether writes have waited for longer than any leader needs to delete history.
    pub(crate) fn is_overdue(&self, now: Instant) -> bool {
        self.exhausted_since.is_some_and(|since| now - since >= LEADER_WAIT)
    }

    /// A write did not fit. That can happen below the threshold, on a sparse file.
    pub(crate) fn note_refusal(&mut self, now: Instant) {
        self.refused_at = Some(now);
    }

    pub(crate) fn update(&mut self, sample: Sample, now: Instant) {
        let within = |at: Option<Instant>, time| at.is_some_and(|at| now.saturating_duration_since(at) < time);
        let is_exhausted = sample.refuses_writes || within(self.refused_at, REFUSAL);
        self.exhausted_since = is_exhausted.then(|| self.exhausted_since.unwrap_or(now));
        if sample.has_history || (sample.is_collecting && within(self.history_at, LINGER)) {
            self.history_at = Some(now);
        }
        let can_reclaim = within(self.history_at, LINGER) && (!is_exhausted || within(self.exhausted_since, MAX_WAIT));
        self.space = Space { is_short: sample.is_short || is_exhausted, is_exhausted, can_reclaim };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds for which writes wait in a pool that refuses them.
    fn waited(history_for: u64, collecting_for: u64) -> usize {
        let (mut monitor, start) = (SpaceMonitor::default(), Instant::now());
        let can_reclaim = |second: &u64| {
            let (has_history, is_collecting) = (*second < history_for, *second < collecting_for);
            let sample = Sample { is_short: true, refuses_writes: true, has_history, is_collecting };
            monitor.update(sample, start + Duration::from_secs(*second));
            assert_eq!(Space::from_byte(monitor.space().to_byte()), monitor.space());
            monitor.space().can_reclaim
        };
        (0..100).filter(can_reclaim).count()
    }

    #[test]
    fn writes_wait_for_history_to_go_but_not_for_ever() {
        assert_eq!([waited(0, 100), waited(1, 0), waited(1, 11), waited(100, 0)], [0, 5, 15, 30]);
    }
}
