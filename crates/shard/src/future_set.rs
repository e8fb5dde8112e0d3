//! A set of futures that one task drives.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker, ready};

use futures_util::Stream;

/// The most slots that an empty set keeps.
const IDLE_SLOTS: usize = 64;

/// A stream of the outputs of futures, in the order of completion. It yields `None` while it is empty.
///
/// `FuturesUnordered` allocates for each future, and wakes its task again whenever it has polled them all.
/// This set reuses their memory, and wakes its task only if one of them was woken.
pub struct FutureSet<F> {
    slots: Vec<Slot<F>>,
    free: Vec<usize>,
    /// These are polled first, so that a late wake-up cannot start one out of order.
    unstarted: VecDeque<usize>,
    /// The slots to poll in this turn. Those that are woken meanwhile wait for the next.
    turn: VecDeque<usize>,
    woken: Arc<Mutex<Woken>>,
}

struct Slot<F> {
    future: Pin<Box<Option<F>>>,
    signal: Arc<Signal>,
    waker: Waker,
}

#[derive(Default)]
struct Woken {
    slots: VecDeque<usize>,
    /// The task that drives the set, while it waits.
    task: Option<Waker>,
}

/// The waker of a slot. A late call for an earlier future only causes a spurious poll.
struct Signal {
    slot: usize,
    is_queued: AtomicBool,
    woken: Arc<Mutex<Woken>>,
}

fn lock(woken: &Mutex<Woken>) -> MutexGuard<'_, Woken> {
    woken.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.is_queued.swap(true, Ordering::AcqRel) {
            return;
        }
        let mut woken = lock(&self.woken);
        woken.slots.push_back(self.slot);
        let task = woken.task.take();
        drop(woken);
        if let Some(task) = task {
            task.wake();
        }
    }
}

impl<F> Default for FutureSet<F> {
    fn default() -> Self {
        Self {
            slots: Vec::new(),
            free: Vec::new(),
            unstarted: VecDeque::new(),
            turn: VecDeque::new(),
            woken: Arc::default(),
        }
    }
}

impl<F: Future> FutureSet<F> {
    /// The number of unfinished futures.
    pub fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// Whether all futures have finished.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Adds a future. Futures start in this order, when the caller next polls the set.
    pub fn push(&mut self, future: F) {
        let slot = self.free.pop().unwrap_or_else(|| self.add_slot());
        debug_assert!(self.slots[slot].future.is_none(), "a free slot is empty");
        self.slots[slot].future.set(Some(future));
        self.unstarted.push_back(slot);
    }

    fn add_slot(&mut self) -> usize {
        let slot = self.slots.len();
        let signal = Arc::new(Signal { slot, is_queued: AtomicBool::new(false), woken: self.woken.clone() });
        self.slots.push(Slot { future: Box::pin(None), waker: signal.clone().into(), signal });
        slot
    }

    /// Adds the woken futures to the turn. `Pending` if it is still empty.
    pub(crate) fn poll_begin_turn(&mut self, cx: &Context<'_>) -> Poll<()> {
        let mut woken = lock(&self.woken);
        self.turn.append(&mut woken.slots);
        let is_idle = self.turn.is_empty() && self.unstarted.is_empty();
        woken.task = is_idle.then(|| cx.waker().clone());
        if is_idle { Poll::Pending } else { Poll::Ready(()) }
    }

    /// Polls the next future of the turn; `None` at its end.
    pub(crate) fn step(&mut self) -> Option<Poll<F::Output>> {
        let index = self.unstarted.pop_front().or_else(|| {
            // A swap, to acquire the writes of a waker that found the flag set.
            self.turn.pop_front().inspect(|index| _ = self.slots[*index].signal.is_queued.swap(false, Ordering::AcqRel))
        })?;
        let slot = &mut self.slots[index];
        let Some(future) = slot.future.as_mut().as_pin_mut() else { return Some(Poll::Pending) };
        let result = future.poll(&mut Context::from_waker(&slot.waker));
        if result.is_ready() {
            slot.future.set(None);
            self.free.push(index);
            if self.is_empty() && self.slots.len() > IDLE_SLOTS {
                *self = Self::default();
            }
        }
        Some(result)
    }
}

impl<F: Future> Stream for FutureSet<F> {
    type Item = F::Output;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<F::Output>> {
        if self.is_empty() {
            return Poll::Ready(None);
        }
        // The rest of this turn and one more, so that futures that keep waking themselves cannot hold the task.
        for _ in 0..2 {
            while let Some(result) = self.step() {
                if result.is_ready() {
                    return result.map(Some);
                }
            }
            ready!(self.poll_begin_turn(cx));
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}
