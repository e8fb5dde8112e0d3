//! Tracks the operations in flight on a device, for the watchdog.
//!
//! Each operation occupies a slot, whose counter is odd while it is in use and never repeats a
//! value. Periodic samples can therefore distinguish one hung operation from many short ones. An
//! operation costs two atomic writes and no clock read.
//!
//! The watchdog sleeps while nothing is in flight. It sets `asleep` and then checks the slots,
//! while an operation takes its slot and then checks `asleep`. At least one of them sees the other.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::Thread;

/// The most concurrent operations that are tracked. The pool has fewer threads than that.
const SLOTS: usize = 64;

/// The operations in flight on one device.
#[derive(Debug)]
pub(crate) struct InFlight {
    slots: [AtomicU64; SLOTS],
    /// The next operation has to wake the watchdog.
    asleep: AtomicBool,
    watchdog: OnceLock<Thread>,
    /// Asynchronous reads, which have their own timeout.
    unwatched: AtomicU64,
}

/// The last sampled value of each slot, and the number of consecutive samples that found it in use.
#[derive(Debug)]
pub(crate) struct Samples([(u64, u32); SLOTS]);

impl Default for Samples {
    fn default() -> Self {
        Self([(0, 0); SLOTS])
    }
}

/// An operation in flight, which ends when this is dropped.
#[derive(Debug)]
pub(crate) struct Operation<'a> {
    slot: Option<&'a AtomicU64>,
}

impl Drop for Operation<'_> {
    fn drop(&mut self) {
        if let Some(slot) = self.slot {
            slot.fetch_add(1, Ordering::Release);
        }
    }
}

impl InFlight {
    pub(crate) fn new() -> Self {
        Self {
            slots: std::array::from_fn(|_| AtomicU64::new(0)),
            asleep: AtomicBool::new(false),
            watchdog: OnceLock::new(),
            unwatched: AtomicU64::new(0),
        }
    }

    pub(crate) fn begin(&self) -> Operation<'_> {
        let take = |slot: &&AtomicU64| {
            let now = slot.load(Ordering::Relaxed);
            now.is_multiple_of(2) && slot.compare_exchange(now, now + 1, Ordering::SeqCst, Ordering::Relaxed).is_ok()
        };
        let operation = Operation { slot: self.slots.iter().find(take) };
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
        self.unwatched.load(Ordering::Relaxed) > 0 || self.slots.iter().any(|slot| slot.load(Ordering::SeqCst) % 2 == 1)
    }

    /// Sets the thread that an operation wakes.
    pub(crate) fn set_watchdog(&self, watchdog: Thread) {
        let _ = self.watchdog.set(watchdog);
    }

    pub(crate) fn watchdog(&self) -> Option<Thread> {
        self.watchdog.get().cloned()
    }

    /// Makes the next operation wake the watchdog. Returns whether the watchdog may sleep.
    pub(crate) fn sleep(&self) -> bool {
        self.asleep.store(true, Ordering::SeqCst);
        !self.any()
    }

    pub(crate) fn awake(&self) {
        self.asleep.store(false, Ordering::SeqCst);
    }

    /// Takes a sample. Returns the number of consecutive samples, including this one, that have
    /// seen the oldest operation.
    pub(crate) fn sample(&self, stuck: &mut Samples) -> u32 {
        for (slot, (before, samples)) in self.slots.iter().zip(&mut stuck.0) {
            let now = slot.load(Ordering::Acquire);
            *samples = match (now % 2 == 1, now == *before) {
                (false, _) => 0,
                (true, false) => 1,
                (true, true) => *samples + 1,
            };
            *before = now;
        }
        stuck.0.iter().map(|(_, samples)| *samples).max().unwrap_or(0)
    }
}
