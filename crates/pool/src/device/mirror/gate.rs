//! Keeps writes away from the range that a resilver is copying.
//!
//! The copy reads a range from a current leg and writes it to the resilvering leg, which would undo
//! a write to that range in between. Overlapping writes therefore wait, and the copy starts only
//! when all earlier writes have completed. Other writes proceed.

use std::ops::Range;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

#[derive(Debug, Default)]
pub(super) struct Gate {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    /// The range being copied; empty if there is none.
    copying: Range<u64>,
    /// Writes in flight, counted separately for those that started before and after the latest
    /// copy. `phase` is the index for new writes.
    in_flight: [u64; 2],
    phase: usize,
}

/// Counts a write as in flight until it is dropped.
pub(super) struct WriteGuard<'a> {
    gate: &'a Gate,
    phase: usize,
}

impl Drop for WriteGuard<'_> {
    fn drop(&mut self) {
        let mut state = self.gate.state();
        state.in_flight[self.phase] -= 1;
        if state.in_flight[self.phase] == 0 && !state.copying.is_empty() {
            self.gate.changed.notify_all();
        }
    }
}

impl Gate {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wait<'a>(&self, state: MutexGuard<'a, State>) -> MutexGuard<'a, State> {
        self.changed.wait(state).unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until no copy overlaps these writes, and registers them.
    pub(super) fn enter(&self, writes: &[(u64, &[u8])]) -> WriteGuard<'_> {
        let mut state = self.state();
        let overlaps = |range: &Range<u64>| {
            let overlapping = |(at, bytes): &(u64, &[u8])| *at < range.end && range.start < at + bytes.len() as u64;
            !range.is_empty() && writes.iter().any(overlapping)
        };
        while overlaps(&state.copying) {
            state = self.wait(state);
        }
        let phase = state.phase;
        state.in_flight[phase] += 1;
        WriteGuard { gate: self, phase }
    }

    /// Runs `run` with writes to `range` excluded. Only one copy may run at a time.
    pub(super) fn copy<T>(&self, range: Range<u64>, run: impl FnOnce() -> T) -> T {
        let mut state = self.state();
        state.copying = range;
        let before = state.phase;
        state.phase = 1 - before;
        while state.in_flight[before] > 0 {
            state = self.wait(state);
        }
        drop(state);
        let result = run();
        self.state().copying = 0..0;
        self.changed.notify_all();
        result
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn a_copy_waits_for_earlier_writes_and_blocks_only_overlapping_ones() {
        let gate = Gate::default();
        let block: &[u8] = &[0; 4096];
        let (earlier_done, copied) = (AtomicBool::new(false), AtomicBool::new(false));
        let earlier = gate.enter(&[(0, block)]);
        let (started_tx, started_rx) = mpsc::channel();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                gate.copy(4096..8192, || {
                    assert!(earlier_done.load(Ordering::SeqCst), "an earlier write is still in flight");
                    // Writes before and after the range proceed.
                    drop(gate.enter(&[(0, block), (8192, block)]));
                    started_tx.send(()).unwrap();
                    std::thread::yield_now();
                    copied.store(true, Ordering::SeqCst);
                });
            });
            earlier_done.store(true, Ordering::SeqCst);
            drop(earlier);
            started_rx.recv().unwrap();
            drop(gate.enter(&[(0, block), (4096, block)]));
            assert!(copied.load(Ordering::SeqCst), "a write entered the range during the copy");
        });
    }
}
