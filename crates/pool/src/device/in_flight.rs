//! Which operations a device has begun and not ended.
//!
//! Each one has a place of its own meanwhile: a number that is odd while it is in use, and never the same twice. So whoever
//! looks from time to time can tell an operation that hangs from many short ones. It costs an operation two atomic writes and
//! no look at a clock.
//!
//! The watchdog sleeps while nothing is in flight. It says so first and looks for operations then; an operation takes its place
//! first and looks whether the watchdog sleeps then. So one of them sees the other.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::Thread;

/// Operations that are seen at the same time; the pool has fewer threads than that.
const PLACES: usize = 64;

/// The places of one device.
#[derive(Debug)]
pub(crate) struct InFlight {
    places: [AtomicU64; PLACES],
    /// The next operation has to wake the watchdog.
    asleep: AtomicBool,
    watchdog: OnceLock<Thread>,
    /// Asynchronous reads, which have their own timeout.
    unwatched: AtomicU64,
}

/// What the watchdog saw in each place, and how many times in a row.
#[derive(Debug)]
pub(crate) struct Stuck([(u64, u32); PLACES]);

impl Default for Stuck {
    fn default() -> Self {
        Self([(0, 0); PLACES])
    }
}

/// An operation; it ends when this is dropped.
#[derive(Debug)]
pub(crate) struct Operation<'a> {
    place: Option<&'a AtomicU64>,
}

impl Drop for Operation<'_> {
    fn drop(&mut self) {
        if let Some(place) = self.place {
            place.fetch_add(1, Ordering::Release);
        }
    }
}

impl InFlight {
    pub(crate) fn new() -> Self {
        Self {
            places: std::array::from_fn(|_| AtomicU64::new(0)),
            asleep: AtomicBool::new(false),
            watchdog: OnceLock::new(),
            unwatched: AtomicU64::new(0),
        }
    }

    pub(crate) fn begin(&self) -> Operation<'_> {
        let take = |place: &&AtomicU64| {
            let now = place.load(Ordering::Relaxed);
            now.is_multiple_of(2) && place.compare_exchange(now, now + 1, Ordering::SeqCst, Ordering::Relaxed).is_ok()
        };
        let operation = Operation { place: self.places.iter().find(take) };
        if self.asleep.load(Ordering::SeqCst) && self.asleep.swap(false, Ordering::SeqCst) {
            self.watchdog.get().inspect(|watchdog| watchdog.unpark());
        }
        operation
    }

    pub(super) fn begin_unwatched(&self) {
        self.unwatched.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn end_unwatched(&self) {
        self.unwatched.fetch_sub(1, Ordering::Relaxed);
    }

    /// Whether an operation is in flight.
    pub(crate) fn any(&self) -> bool {
        self.unwatched.load(Ordering::Relaxed) > 0
            || self.places.iter().any(|place| place.load(Ordering::SeqCst) % 2 == 1)
    }

    /// Who is to be woken.
    pub(crate) fn watched_by(&self, watchdog: Thread) {
        let _ = self.watchdog.set(watchdog);
    }

    pub(crate) fn watchdog(&self) -> Option<Thread> {
        self.watchdog.get().cloned()
    }

    /// Whether the watchdog may sleep: the next operation wakes it.
    pub(crate) fn sleep(&self) -> bool {
        self.asleep.store(true, Ordering::SeqCst);
        !self.any()
    }

    pub(crate) fn awake(&self) {
        self.asleep.store(false, Ordering::SeqCst);
    }

    /// How many looks in a row the longest operation was there, with this one.
    pub(crate) fn look(&self, stuck: &mut Stuck) -> u32 {
        for (place, (before, looks)) in self.places.iter().zip(&mut stuck.0) {
            let now = place.load(Ordering::Acquire);
            *looks = match (now % 2 == 1, now == *before) {
                (false, _) => 0,
                (true, false) => 1,
                (true, true) => *looks + 1,
            };
            *before = now;
        }
        stuck.0.iter().map(|(_, looks)| *looks).max().unwrap_or(0)
    }
}
