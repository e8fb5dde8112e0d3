//! Lets callers share a flush. A flush makes every earlier write durable, whichever thread issued
//! it, and concurrent flushes only delay each other. A caller that can wait therefore relies on the
//! journal's next flush.
//!
//! Invariant: a flush succeeds only after all overlapping flushes have. A device reports a lost
//! write only once, possibly to a different flush.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The flushes of one device, numbered in the order in which they start.
#[derive(Debug, Default)]
pub(crate) struct Flushes {
    state: Mutex<State>,
    ended: Condvar,
}

#[derive(Debug, Default)]
struct State {
    started: u64,
    /// The numbers of the flushes that have not returned.
    in_flight: Vec<u64>,
    failed: bool,
    /// The highest number of a successful flush.
    succeeded: u64,
    waiting: usize,
}

impl Flushes {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a flush that is about to start, and returns its number.
    pub(crate) fn begin(&self) -> u64 {
        let mut state = self.state();
        state.started += 1;
        let number = state.started;
        state.in_flight.push(number);
        number
    }

    /// Registers a flush's result, and waits for all flushes that have started so far. Returns
    /// `false` if any flush has ever failed.
    pub(crate) fn end(&self, number: u64, is_ok: bool) -> bool {
        let mut state = self.state();
        state.in_flight.retain(|other| *other != number);
        state.failed |= !is_ok;
        self.notify_waiters(&state);
        let last = state.started;
        let overlaps = |state: &mut State| !state.failed && state.in_flight.iter().any(|other| *other <= last);
        if overlaps(&mut state) {
            state.waiting += 1;
            state = self.ended.wait_while(state, overlaps).unwrap_or_else(PoisonError::into_inner);
            state.waiting -= 1;
        }
        if !state.failed {
            state.succeeded = state.succeeded.max(number);
            self.notify_waiters(&state);
        }
        !state.failed
    }

    fn notify_waiters(&self, state: &State) {
        if state.waiting > 0 {
            self.ended.notify_all();
        }
    }

    /// Waits for a flush that starts after this call. Returns `false` if none succeeds in time.
    pub(crate) fn await_next(&self, timeout: Duration) -> bool {
        let mut state = self.state();
        let now = state.started;
        state.waiting += 1;
        let waited = self.ended.wait_timeout_while(state, timeout, |state| state.succeeded <= now);
        let mut state = waited.unwrap_or_else(PoisonError::into_inner).0;
        state.waiting -= 1;
        state.succeeded > now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_waiter_accepts_only_a_flush_that_starts_later() {
        let flushes = Flushes::default();
        let short = Duration::from_millis(20);
        assert!(!flushes.await_next(short), "no flush has started");
        let before = flushes.begin();
        std::thread::scope(|scope| {
            let waiter = scope.spawn(|| flushes.await_next(Duration::from_secs(60)));
            while flushes.state().waiting == 0 {
                std::thread::yield_now();
            }
            assert!(flushes.end(before, true));
            let later = flushes.begin();
            assert!(flushes.state().waiting == 1, "an earlier flush is not enough");
            assert!(flushes.end(later, true));
            assert!(waiter.join().unwrap());
        });
        assert!(!flushes.await_next(short), "all flushes have ended");
    }

    #[test]
    fn a_flush_fails_if_an_overlapping_one_fails() {
        for is_ok in [true, false] {
            let flushes = Flushes::default();
            let (slow, quick) = (flushes.begin(), flushes.begin());
            std::thread::scope(|scope| {
                let quick = scope.spawn(|| flushes.end(quick, true));
                while flushes.state().waiting == 0 {
                    std::thread::yield_now();
                }
                assert_eq!(flushes.end(slow, is_ok), is_ok);
                assert_eq!(quick.join().unwrap(), is_ok);
            });
            assert_eq!(flushes.end(flushes.begin(), true), is_ok, "a failure is permanent");
        }
    }
}
