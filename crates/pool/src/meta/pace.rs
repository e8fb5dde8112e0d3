//! Throttles checkpoints. A checkpoint encodes and writes tens of MiB, and competes with foreground
//! writes for the device and the CPU. While nothing waits for it, it works in short bursts with
//! pauses between them. The pauses shrink as writes get closer to waiting.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Work shorter than this is not followed by a pause.
const MIN_WORK: Duration = Duration::from_micros(500);
/// The ratio of a pause to the preceding work, at zero pressure.
const PAUSE_RATIO: f64 = 2.0;
/// The pressure at which pauses stop.
const MAX_PRESSURE: f64 = 0.75;
/// Limits the pause after work that a busy device has prolonged.
const MAX_PAUSE: Duration = Duration::from_millis(50);

/// The throttle of one metadata store.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    state: Mutex<State>,
    wake: Condvar,
}

#[derive(Debug, Default)]
struct State {
    /// When the last pause ended; `None` while throttling is off.
    since: Option<Instant>,
    /// The pressure: the used fraction of the space that the checkpoint frees, from 0 to 1.
    pressure: f64,
    /// Threads that wait for a lock that the checkpoint holds.
    waiters: usize,
    /// The total duration of all pauses.
    paused: Duration,
}

impl State {
    fn has_time(&self) -> bool {
        self.since.is_some() && self.waiters == 0 && self.pressure < MAX_PRESSURE
    }
}

/// The start of a measurement; see [`Pace::worked_since`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Begun {
    at: Instant,
    paused: Duration,
}

/// Counts a waiting thread until it is dropped, even if the wait panics.
struct Waiter<'a>(&'a Pace);

impl<'a> Waiter<'a> {
    fn new(pace: &'a Pace) -> Self {
        pace.state().waiters += 1;
        pace.wake.notify_all();
        Self(pace)
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.state().waiters -= 1;
    }
}

impl Pace {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Turns throttling on.
    pub(crate) fn take_time(&self) {
        self.state().since = Some(Instant::now());
    }

    /// Turns throttling off, because a caller waits for the checkpoint.
    pub(crate) fn hurry(&self) {
        self.state().since = None;
        self.wake.notify_all();
    }

    /// Sets the used fraction of the space that the checkpoint frees. At 1, writes wait for it.
    pub(crate) fn note_used(&self, pressure: f64) {
        self.state().pressure = pressure;
        if pressure >= MAX_PRESSURE {
            self.wake.notify_all();
        }
    }

    /// Suspends throttling while `wait` blocks on a lock that a checkpoint may hold.
    pub(crate) fn hurry_while<T>(&self, wait: impl FnOnce() -> T) -> T {
        let _waiter = Waiter::new(self);
        wait()
    }

    /// Whether the checkpoint is being throttled.
    pub(crate) fn has_time(&self) -> bool {
        self.state().has_time()
    }

    /// Pauses between two units of work, if throttled. Other threads may wait for a lock that is
    /// held across this call only inside [`Pace::hurry_while`].
    pub(crate) fn rest(&self) {
        let state = self.state();
        let Some(since) = state.since.filter(|since| state.has_time() && since.elapsed() >= MIN_WORK) else { return };
        let begun = Instant::now();
        let rest =
            since.elapsed().mul_f64(PAUSE_RATIO * (1.0 - state.pressure / MAX_PRESSURE).clamp(0.0, 1.0)).min(MAX_PAUSE);
        let waited = self.wake.wait_timeout_while(state, rest, |state| state.has_time());
        let mut state = waited.unwrap_or_else(PoisonError::into_inner).0;
        state.paused += begun.elapsed();
        state.since = state.since.map(|_| Instant::now());
    }

    /// Starts a measurement for [`Pace::worked_since`].
    pub(crate) fn begin(&self) -> Begun {
        Begun { at: Instant::now(), paused: self.state().paused }
    }

    /// The time since `begun`, excluding pauses.
    pub(crate) fn worked_since(&self, begun: Begun) -> Duration {
        begun.at.elapsed().saturating_sub(self.state().paused.saturating_sub(begun.paused))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Pauses as if after one second of work.
    fn rest(pace: &Pace) {
        {
            let mut state = pace.state();
            state.since = state.since.map(|since| since - Duration::from_secs(1));
        }
        pace.rest();
    }

    #[test]
    fn a_checkpoint_pauses_only_while_nothing_waits_for_it() {
        let pace = Pace::default();
        let begun = pace.begin();
        assert!(pace.state().paused.is_zero());
        pace.rest();
        assert!(pace.state().paused.is_zero(), "throttling is off by default");
        pace.take_time();
        rest(&pace);
        assert!(pace.state().paused >= MAX_PAUSE);
        assert!(pace.worked_since(begun) <= begun.at.elapsed() - MAX_PAUSE);
        let before = pace.state().paused;
        pace.note_used(1.0);
        rest(&pace);
        pace.note_used(0.0);
        pace.hurry_while(|| rest(&pace));
        pace.hurry();
        rest(&pace);
        assert_eq!(pace.state().paused, before);
    }
}
