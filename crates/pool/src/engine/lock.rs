//! The pool-wide lock, the signals that threads wait for under it, and its statistics.

use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::state::State;

/// How the pool-wide lock has been used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LockStats {
    /// How often it was taken since the pool was opened, including after a wait for a signal.
    pub acquisitions: u64,
    /// How long it was held in all since [`Pool::time_lock`](crate::Pool::time_lock).
    pub held: Duration,
    /// The longest of those holds.
    pub longest_hold: Duration,
}

#[derive(Default)]
struct Counters {
    acquisitions: AtomicU64,
    is_timed: AtomicBool,
    held_nanos: AtomicU64,
    longest_nanos: AtomicU64,
}

struct Hold<'a> {
    counters: &'a Counters,
    since: Option<Instant>,
}

impl<'a> Hold<'a> {
    fn begin(counters: &'a Counters) -> Self {
        counters.acquisitions.fetch_add(1, Ordering::Relaxed);
        Self { counters, since: counters.is_timed.load(Ordering::Relaxed).then(Instant::now) }
    }
}

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        let Some(since) = self.since else { return };
        let nanos = since.elapsed().as_nanos() as u64;
        self.counters.held_nanos.fetch_add(nanos, Ordering::Relaxed);
        self.counters.longest_nanos.fetch_max(nanos, Ordering::Relaxed);
    }
}

pub(crate) struct StateLock {
    state: Mutex<State>,
    counters: Counters,
}

impl StateLock {
    pub(super) fn new(state: State) -> Self {
        Self { state: Mutex::new(state), counters: Counters::default() }
    }

    pub(super) fn lock(&self) -> Locked<'_> {
        let state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        Locked { hold: Hold::begin(&self.counters), state }
    }

    /// Starts, or starts again, to time every hold.
    pub(crate) fn start_timing(&self) {
        self.counters.held_nanos.store(0, Ordering::Relaxed);
        self.counters.longest_nanos.store(0, Ordering::Relaxed);
        self.counters.is_timed.store(true, Ordering::Relaxed);
    }

    pub(crate) fn stats(&self) -> LockStats {
        let duration = |nanos: &AtomicU64| Duration::from_nanos(nanos.load(Ordering::Relaxed));
        LockStats {
            acquisitions: self.counters.acquisitions.load(Ordering::Relaxed),
            held: duration(&self.counters.held_nanos),
            longest_hold: duration(&self.counters.longest_nanos),
        }
    }
}

/// The state, while its lock is held.
pub(crate) struct Locked<'a> {
    hold: Hold<'a>,
    state: MutexGuard<'a, State>,
}

impl Deref for Locked<'_> {
    type Target = State;

    fn deref(&self) -> &State {
        &self.state
    }
}

impl DerefMut for Locked<'_> {
    fn deref_mut(&mut self) -> &mut State {
        &mut self.state
    }
}

/// A condition variable for the state. Notifying it makes no system call unless a thread waits.
#[derive(Default)]
pub(crate) struct Signal {
    condvar: Condvar,
    waiting: AtomicUsize,
}

impl Signal {
    /// Releases the lock until a notification or the timeout. The caller must check its condition again.
    pub(crate) fn wait<'a>(&self, Locked { hold, state }: Locked<'a>, timeout: Duration) -> Locked<'a> {
        let counters = hold.counters;
        drop(hold);
        // Counted under the lock, so whoever changes the state afterwards sees this thread.
        self.waiting.fetch_add(1, Ordering::SeqCst);
        let state = self.condvar.wait_timeout(state, timeout).unwrap_or_else(PoisonError::into_inner).0;
        self.waiting.fetch_sub(1, Ordering::SeqCst);
        Locked { hold: Hold::begin(counters), state }
    }

    pub(crate) fn notify_all(&self) {
        if self.waiting.load(Ordering::SeqCst) > 0 {
            self.condvar.notify_all();
        }
    }
}
