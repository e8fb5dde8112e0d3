//! The state that a leader keeps for the rewind window, which `rewind.rs` maintains.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use crate::model::rewind::ages::Ages;
use crate::model::rewind::expiry::Pressure;
use crate::model::rewind::history::Counts;
use crate::model::rewind::recording::Recording;

/// The time that deleted points get to free their space, before more are deleted.
const SHED_PAUSE: Duration = Duration::from_secs(3);
/// Recording resumes once no pool has been short for this long.
const SETTLE: Duration = Duration::from_secs(10);

#[derive(Default)]
struct State {
    /// With its term and period.
    recording: Option<((u64, u16), Recording)>,
    /// The term of the last look at the pool's count of displaced blocks, and that count at the last point.
    counted: Option<(u64, u64)>,
    /// The blocks that were displaced since the last point, but before that look.
    inherited: u64,
    short_at: Option<Instant>,
    shed_at: Option<Instant>,
    /// The age in seconds of the youngest point that was deleted inside the window, and when that was.
    deleted_early: Option<(u32, Instant)>,
    /// The last second with a point while a wipe had its pin. A released pin is not set again for the same wipe.
    wipes_handled_until: u32,
}

#[derive(Default)]
pub(crate) struct Recorder {
    state: Mutex<State>,
    ages: Mutex<Ages>,
    /// Blocks proposed since the last point.
    written: AtomicU64,
    /// Maintenance is proposing a point, so writes must wait for `proposing`.
    is_announced: AtomicBool,
    /// Held while a point is proposed, so that no write of its second overtakes it.
    pub(super) proposing: tokio::sync::Mutex<()>,
    /// Held while points are deleted, pinned or rolled back.
    pub(crate) changing: tokio::sync::Mutex<()>,
}

impl Recorder {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Followers keep these too, so that a new leader continues the expiry.
    pub(super) fn ages(&self) -> MutexGuard<'_, Ages> {
        self.ages.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn recording(&self, term: u64, period: u16) -> Option<Recording> {
        self.state().recording.filter(|(when, _)| *when == (term, period)).map(|(_, recording)| recording)
    }

    /// The caller holds `proposing`.
    pub(super) fn set_recording(&self, term: u64, period: u16, recording: Recording) {
        self.state().recording = Some(((term, period), recording));
    }

    pub(super) fn announce(&self, is_announced: bool) {
        self.is_announced.store(is_announced, Ordering::SeqCst);
    }

    pub(super) fn is_announced(&self) -> bool {
        self.is_announced.load(Ordering::SeqCst)
    }

    pub(super) fn count(&self, blocks: u64) {
        self.written.fetch_add(blocks, Ordering::Relaxed);
    }

    /// The blocks since the last point, given the pool's `total` of displaced ones.
    pub(super) fn counts(&self, term: u64, total: u64) -> Counts {
        let State { counted, inherited, .. } = &mut *self.state();
        let (_, before) = *counted.insert(counted.filter(|(when, _)| *when == term).unwrap_or((term, total)));
        Counts { written: self.written.load(Ordering::Relaxed), displaced: *inherited + total.saturating_sub(before) }
    }

    /// Continues with the blocks that earlier leaders have changed since the last point.
    pub(super) fn inherit_counts(&self, term: u64, total: u64, counts: Counts) {
        let mut state = self.state();
        (state.counted, state.inherited) = (Some((term, total)), counts.displaced);
        self.written.store(counts.written, Ordering::Relaxed);
    }

    /// Returns the blocks written and displaced since the last point, and starts to count for the next.
    pub(super) fn take_counts(&self, term: u64, total: u64) -> Counts {
        let counts = self.counts(term, total);
        let mut state = self.state();
        (state.counted, state.inherited) = (Some((term, total)), 0);
        Counts { written: self.written.swap(0, Ordering::Relaxed), ..counts }
    }

    /// A point of this age in seconds is being deleted.
    pub(super) fn note_deletion(&self, age: u32, window: u32, now: Instant) {
        if age < window && !self.is_shortened(age, now) {
            self.state().deleted_early = Some((age, now));
        }
    }

    /// Whether a window of this many seconds lacks a point that was deleted early.
    pub(crate) fn is_shortened(&self, window: u32, now: Instant) -> bool {
        let is_inside = |(age, at): (u32, Instant)| u64::from(age) + (now - at).as_secs() < u64::from(window);
        self.state().deleted_early.is_some_and(is_inside)
    }

    pub(crate) fn note_wipe_handled(&self, second: u32) {
        self.state().wipes_handled_until = second;
    }

    pub(super) fn wipes_handled_until(&self) -> u32 {
        self.state().wipes_handled_until
    }

    /// Adds the recent past to what the pools report now.
    pub(super) fn smooth(&self, reported: Pressure, now: Instant) -> Pressure {
        let mut state = self.state();
        let within = |at: Option<Instant>, time| at.is_some_and(|at| now.saturating_duration_since(at) < time);
        if reported >= Pressure::Short {
            state.short_at = Some(now);
        }
        match reported {
            Pressure::Short if within(state.shed_at, SHED_PAUSE) => Pressure::Settling,
            Pressure::Short => {
                state.shed_at = Some(now);
                Pressure::Short
            }
            Pressure::None if within(state.short_at, SETTLE) => Pressure::Settling,
            other => other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_is_shortened_until_its_youngest_deleted_point_would_have_expired() {
        let (recorder, now) = (Recorder::default(), Instant::now());
        recorder.note_deletion(101, 100, now);
        assert!(!recorder.is_shortened(200, now), "expiry does not count, even if the window then grows");
        for age in [60, 30, 90, 500] {
            recorder.note_deletion(age, 100, now);
        }
        assert_eq!([69, 70].map(|later| recorder.is_shortened(100, now + Duration::from_secs(later))), [true, false]);
        assert!(!recorder.is_shortened(30, now));
    }
}
