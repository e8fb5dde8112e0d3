//! When a volume's leader may be moved. No I/O: the caller passes the time.
//!
//! A transfer is an optimisation that pauses I/O briefly, so it yields to everything else. The
//! history is kept in memory only; a new operator first waits for [`SETTLE`].

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use ballast_api::pacing::Cooldown;
use ballast_planner::leader::Serving;
use tokio::time::Instant;

/// A volume must be steady for this long, under one leader and one target.
const SETTLE: Duration = Duration::from_secs(60);
/// The time between two checks of a volume that has not changed.
const RECHECK: Duration = Duration::from_secs(10 * 60);

/// The history of one volume.
#[derive(Debug, Default)]
pub(crate) struct Schedule {
    /// While the volume is steady: its leader and target epoch, and the time of its next check.
    steady: Option<(Serving, Instant)>,
    transfers: Cooldown<{ 10 * 60 }, { 6 * 3600 }, { 24 * 3600 }>,
    in_use: bool,
}

impl Schedule {
    /// Records the volume's state, `None` if it is not steady. Returns whether to check its leader now.
    pub(crate) fn is_due(&mut self, now: Instant, serving: Option<Serving>) -> bool {
        let unchanged = self.steady.filter(|(before, _)| Some(*before) == serving);
        self.steady = unchanged.or(serving.map(|serving| (serving, now + SETTLE)));
        match &mut self.steady {
            Some((_, next)) if now >= *next && self.transfers.allows(now.into()) => {
                *next = now + RECHECK;
                true
            }
            _ => false,
        }
    }

    /// Brings the next check forward to `at`.
    pub(crate) fn check_by(&mut self, at: Instant) {
        self.steady = self.steady.map(|(serving, next)| (serving, next.min(at)));
    }

    /// Records whether an application uses the volume. Its leader then belongs on the target's node.
    pub(crate) fn record_use(&mut self, now: Instant, in_use: bool) {
        if in_use && !self.in_use {
            self.check_by(now + SETTLE);
        }
        self.in_use = in_use;
    }

    /// Records a transfer that may have deposed the leader, whether or not it succeeded.
    pub(crate) fn record_transfer(&mut self, now: Instant) {
        self.transfers.record(now.into());
    }
}

/// The schedules of all volumes, by name.
#[derive(Debug, Default)]
pub(crate) struct Schedules(Mutex<HashMap<String, Schedule>>);

impl Schedules {
    pub(crate) fn with<T>(&self, volume: &str, change: impl FnOnce(&mut Schedule) -> T) -> T {
        change(self.0.lock().unwrap_or_else(PoisonError::into_inner).entry(volume.to_owned()).or_default())
    }

    pub(crate) fn forget(&self, volume: &str) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(volume);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVING: Serving = Serving { leader: 1, epoch: 1 };

    #[test]
    fn any_change_restarts_the_settling_time() {
        let start = Instant::now();
        for change in [None, Some(Serving { leader: 2, ..SERVING }), Some(Serving { epoch: 2, ..SERVING })] {
            let mut schedule = Schedule::default();
            let mut is_due = |seconds, serving| schedule.is_due(start + Duration::from_secs(seconds), serving);
            assert!(!is_due(0, Some(SERVING)) && !is_due(59, Some(SERVING)));
            assert!(!is_due(60, change));
            assert!(!is_due(61, Some(SERVING)) && !is_due(120, Some(SERVING)));
            assert!(is_due(121, Some(SERVING)));
            assert!(!is_due(720, Some(SERVING)) && is_due(721, Some(SERVING)));
        }
    }

    #[test]
    fn repeated_transfers_back_off_exponentially() {
        let start = Instant::now();
        let at = |minute: u64| start + Duration::from_secs(60 * minute);
        let (mut schedule, mut transfers) = (Schedule::default(), Vec::new());
        for minute in 0..1400 {
            if schedule.is_due(at(minute), Some(Serving { epoch: transfers.len() as u64, ..SERVING })) {
                schedule.record_transfer(at(minute));
                transfers.push(minute);
            }
        }
        let waits: Vec<u64> = transfers.windows(2).map(|pair| pair[1] - pair[0]).collect();
        assert_eq!(waits, [10, 20, 40, 80, 160, 320, 360, 360]);
        let next_day = 1400 + 24 * 60;
        schedule.record_transfer(at(next_day));
        assert_eq!([9, 10].map(|wait| schedule.transfers.allows(at(next_day + wait).into())), [false, true]);
    }
}
