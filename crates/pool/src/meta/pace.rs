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
    fn is_throttled(&self) -> bool {
        self.since.is_some() && self.waiters == 0 && self.pressure < MAX_PRESSURE
    }
}

/// The start of a measurement; see [`Pace::worked_since`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stopwatch {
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
    pub(crate) fn start_throttling(&self) {
        self.state().since = Some(Instant::now());
    }

    /// Turns throttling off, because a caller waits for the checkpoint.
    pub(crate) fn stop_throttling(&self) {
        self.state().since = None;
        self.wake.notify_all();
    }

    /// Sets the used fraction of the space that the checkpoint frees. At 1, writes wait for it.
    pub(crate) fn set_pressure(&self, pressure: f64) {
        self.state().pressure = pressure;
        if pressure >= MAX_PRESSURE {
            self.wake.notify_all();
        }
    }

    /// Suspends throttling while `wait` blocks on a lock that a checkpoint may hold.
    pub(crate) fn unthrottled<T>(&self, wait: impl FnOnce() -> T) -> T {
        let _waiter = Waiter::new(self);
        wait()
    }

    /// Whether the checkpoint is being throttled.
    pub(crate) fn is_throttled(&self) -> bool {
        self.state().is_throttled()
    }

    /// Pauses between two units of work, if throttled. Other threads may wait for a lock that is
    /// held across this call only inside [`Pace::unthrottled`].
    pub(crate) fn pause(&self) {
        let state = self.state();
        let Some(since) = state.since.filter(|since| state.is_throttled() && since.elapsed() >= MIN_WORK) else {
            return;
        };
        let begun = Instant::now();
        let pause =
            since.elapsed().mul_f64(PAUSE_RATIO * (1.0 - state.pressure / MAX_PRESSURE).clamp(0.0, 1.0)).min(MAX_PAUSE);
        let waited = self.wake.wait_timeout_while(state, pause, |state| state.is_throttled());
        let mut state = waited.unwrap_or_else(PoisonError::into_inner).0;
        state.paused += begun.elapsed();
        state.since = state.since.map(|_| Instant::now());
    }

    /// Starts a measurement for [`Pace::worked_since`].
    pub(crate) fn begin(&self) -> Stopwatch {
        Stopwatch { at: Instant::now(), paused: self.state().paused }
    }

    /// The time since `begun`, excluding pauses.
    pub(crate) fn worked_since(&self, begun: Stopwatch) -> Duration {
        begun.at.elapsed().saturating_sub(self.state().paused.saturating_sub(begun.paused))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Pauses as if after one second of work.
    fn pause(pace: &Pace) {
        {
            let mut state = pace.state();
            state.since = state.since.map(|since| since - Duration::from_secs(1));
        }
        pace.pause();
    }

    #[test]
    fn a_checkpoint_pauses_only_while_nothing_waits_for_it() {
        let pace = Pace::default();
        let begun = pace.begin();
        assert!(pace.state().paused.is_zero());
        pace.pause();
        assert!(pace.state().paused.is_zero(), "throttling is off by default");
        pace.start_throttling();
        pause(&pace);
        assert!(pace.state().paused >= MAX_PAUSE);
        assert!(pace.worked_since(begun) <= begun.at.elapsed() - MAX_PAUSE);
        let before = pace.state().paused;
        pace.set_pressure(1.0);
        pause(&pace);
        pace.set_pressure(0.0);
        pace.unthrottled(|| pause(&pace));
        pace.stop_throttling();
        pause(&pace);
        assert_eq!(pace.state().paused, before);
    }
}
