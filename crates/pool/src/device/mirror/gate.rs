//! Who may write while a piece of a mirror is being copied to a side that is behind.
//!
//! The copy of a piece reads it from a good side and writes it to the other one. A write to the same place in between would
//! be undone there. So writes that touch the piece wait, and the copy begins when every write that was under way before it
//! has ended. All others go on.

use std::ops::Range;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

#[derive(Debug, Default)]
pub(super) struct Gate {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    /// The piece that is being copied.
    copying: Range<u64>,
    /// Writes that are under way: those that began before the last copy, and those after, by turns.
    under_way: [u64; 2],
    turn: usize,
}

/// A write that is under way.
pub(super) struct Pass<'a> {
    gate: &'a Gate,
    turn: usize,
}

impl Drop for Pass<'_> {
    fn drop(&mut self) {
        let mut state = self.gate.state();
        state.under_way[self.turn] -= 1;
        if state.under_way[self.turn] == 0 && !state.copying.is_empty() {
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

    /// Begins writes to these places.
    pub(super) fn enter(&self, writes: &[(u64, &[u8])]) -> Pass<'_> {
        let mut state = self.state();
        let touches = |piece: &Range<u64>| {
            let touched = |(at, bytes): &(u64, &[u8])| *at < piece.end && piece.start < at + bytes.len() as u64;
            !piece.is_empty() && writes.iter().any(touched)
        };
        while touches(&state.copying) {
            state = self.wait(state);
        }
        let turn = state.turn;
        state.under_way[turn] += 1;
        Pass { gate: self, turn }
    }

    /// Runs the copy of a piece. One at a time.
    pub(super) fn copy<T>(&self, piece: Range<u64>, run: impl FnOnce() -> T) -> T {
        let mut state = self.state();
        state.copying = piece;
        let before = state.turn;
        state.turn = 1 - before;
        while state.under_way[before] > 0 {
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
    fn a_copy_waits_for_earlier_writes_and_only_those_it_touches_wait_for_it() {
        let gate = Gate::default();
        let block: &[u8] = &[0; 4096];
        let (earlier_done, copied) = (AtomicBool::new(false), AtomicBool::new(false));
        let earlier = gate.enter(&[(0, block)]);
        let (tell, told) = mpsc::channel();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                gate.copy(4096..8192, || {
                    assert!(earlier_done.load(Ordering::SeqCst), "a write from before is still under way");
                    // Others go on, on both sides of the piece.
                    drop(gate.enter(&[(0, block), (8192, block)]));
                    tell.send(()).unwrap();
                    std::thread::yield_now();
                    copied.store(true, Ordering::SeqCst);
                });
            });
            earlier_done.store(true, Ordering::SeqCst);
            drop(earlier);
            told.recv().unwrap();
            drop(gate.enter(&[(0, block), (4096, block)]));
            assert!(copied.load(Ordering::SeqCst), "a write got into the piece while it was copied");
        });
    }
}
