//! Flushes that serve several: one makes durable everything that had been written when it began, whoever wrote it. Two at the same time
//! only wait for each other, so whoever is in no hurry lets the next one of the journal do his work too.
//!
//! Invariant: none has succeeded before all that overlapped it have. A device says only once that it has lost something, and that may be
//! to the other one.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The flushes of one device, by number.
#[derive(Debug, Default)]
pub(crate) struct Flushes {
    state: Mutex<State>,
    ended: Condvar,
}

#[derive(Debug, Default)]
struct State {
    begun: u64,
    /// The numbers of those that have not come back.
    under_way: Vec<u64>,
    failed: bool,
    /// The latest begun of those that succeeded.
    succeeded: u64,
    waiting: usize,
}

impl Flushes {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// To be called before one begins; gives its number.
    pub(crate) fn begin(&self) -> u64 {
        let mut state = self.state();
        state.begun += 1;
        let number = state.begun;
        state.under_way.push(number);
        number
    }

    /// To be called when it has come back. Waits for those that began before that; `false`: one of them all has failed, now or earlier.
    pub(crate) fn end(&self, number: u64, is_good: bool) -> bool {
        let mut state = self.state();
        state.under_way.retain(|other| *other != number);
        state.failed |= !is_good;
        self.tell(&state);
        let last = state.begun;
        let overlaps = |state: &mut State| !state.failed && state.under_way.iter().any(|other| *other <= last);
        if overlaps(&mut state) {
            state.waiting += 1;
            state = self.ended.wait_while(state, overlaps).unwrap_or_else(PoisonError::into_inner);
            state.waiting -= 1;
        }
        if !state.failed {
            state.succeeded = state.succeeded.max(number);
            self.tell(&state);
        }
        !state.failed
    }

    fn tell(&self, state: &State) {
        if state.waiting > 0 {
            self.ended.notify_all();
        }
    }

    /// Waits for one that begins from now on; `false` when none has succeeded in this time.
    pub(crate) fn await_next(&self, patience: Duration) -> bool {
        let mut state = self.state();
        let now = state.begun;
        state.waiting += 1;
        let waited = self.ended.wait_timeout_while(state, patience, |state| state.succeeded <= now);
        let mut state = waited.unwrap_or_else(PoisonError::into_inner).0;
        state.waiting -= 1;
        state.succeeded > now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_flush_that_begins_later_serves() {
        let flushes = Flushes::default();
        let short = Duration::from_millis(20);
        assert!(!flushes.await_next(short), "there is none");
        let before = flushes.begin();
        std::thread::scope(|scope| {
            let waiter = scope.spawn(|| flushes.await_next(Duration::from_secs(60)));
            while flushes.state().waiting == 0 {
                std::thread::yield_now();
            }
            assert!(flushes.end(before, true));
            let later = flushes.begin();
            assert!(flushes.state().waiting == 1, "one that began before is not enough");
            assert!(flushes.end(later, true));
            assert!(waiter.join().unwrap());
        });
        assert!(!flushes.await_next(short), "all of them are over");
    }

    #[test]
    fn none_succeeds_beside_one_that_fails() {
        for is_good in [true, false] {
            let flushes = Flushes::default();
            let (slow, quick) = (flushes.begin(), flushes.begin());
            std::thread::scope(|scope| {
                let quick = scope.spawn(|| flushes.end(quick, true));
                while flushes.state().waiting == 0 {
                    std::thread::yield_now();
                }
                assert_eq!(flushes.end(slow, is_good), is_good);
                assert_eq!(quick.join().unwrap(), is_good);
            });
            assert_eq!(flushes.end(flushes.begin(), true), is_good, "the device says it only once");
        }
    }
}
