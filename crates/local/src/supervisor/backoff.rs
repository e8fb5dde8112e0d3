//! The restart policy for a child that has exited: a state machine without a clock of its own.
//!
//! The first restart is immediate. A child that exits again within [`HEALTHY_AFTER`] of its start
//! waits 100 ms, then twice as long each time, up to [`MAX_WAIT`]. A run of [`HEALTHY_AFTER`]
//! resets the backoff.

use std::time::Duration;

use crate::delay::doubled;

/// A run this long counts as healthy, and resets the failure count.
pub(crate) const HEALTHY_AFTER: Duration = Duration::from_secs(30);
/// The longest wait between two starts.
pub(crate) const MAX_WAIT: Duration = Duration::from_secs(5);
const SECOND_WAIT: Duration = Duration::from_millis(100);

/// The backoff state of one child.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Backoff {
    /// Consecutive exits without a healthy run between them.
    failures: u32,
}

impl Backoff {
    /// Records an exit after a run of `ran`. Returns how long to wait before the next start.
    pub(crate) fn exited(&mut self, ran: Duration) -> Duration {
        if ran >= HEALTHY_AFTER {
            self.failures = 0;
        }
        let wait = match self.failures {
            0 => Duration::ZERO,
            n => doubled(SECOND_WAIT, n - 1, MAX_WAIT),
        };
        self.failures = self.failures.saturating_add(1);
        wait
    }

    /// Consecutive exits without a healthy run between them.
    pub(crate) fn failures(&self) -> u32 {
        self.failures
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_restart_is_immediate_and_later_waits_double() {
        let mut backoff = Backoff::default();
        let waits: Vec<u64> = (0..9)
            .map(|_| u64::try_from(backoff.exited(Duration::ZERO).as_millis()).expect("the wait fits in u64"))
            .collect();
        assert_eq!(waits, [0, 100, 200, 400, 800, 1600, 3200, 5000, 5000]);
        assert_eq!(backoff.failures(), 9);
    }

    #[test]
    fn the_wait_never_exceeds_the_maximum() {
        let mut backoff = Backoff::default();
        for _ in 0..200 {
            assert!(backoff.exited(Duration::from_secs(1)) <= MAX_WAIT);
        }
    }

    #[test]
    fn a_healthy_run_resets_the_backoff() {
        let mut backoff = Backoff::default();
        for _ in 0..5 {
            backoff.exited(Duration::from_secs(1));
        }
        assert!(backoff.exited(HEALTHY_AFTER - Duration::from_millis(1)) > Duration::ZERO);
        assert_eq!(backoff.exited(HEALTHY_AFTER), Duration::ZERO);
        assert_eq!(backoff.exited(Duration::ZERO), Duration::from_millis(100));
    }
}
