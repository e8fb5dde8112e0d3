//! Postpones system calls to the end of a scope.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

/// A queue of socket or disk requests.
pub trait Flush: Send + Sync + 'static {
    /// Submits what is queued. It must not block.
    fn flush(&self);
}

thread_local! {
    static IS_BATCHING: Cell<bool> = const { Cell::new(false) };
    static DEFERRED: RefCell<VecDeque<Arc<dyn Flush>>> = const { RefCell::new(VecDeque::new()) };
}

/// Flushes `queue` once at the end of this thread's [`batch`], or now if there is none. The caller must therefore
/// hold no lock that the flush takes.
pub fn defer(queue: &Arc<impl Flush>) {
    if !IS_BATCHING.get() {
        return queue.flush();
    }
    DEFERRED.with_borrow_mut(|deferred| {
        if !deferred.iter().rev().any(|other| std::ptr::addr_eq(Arc::as_ptr(other), Arc::as_ptr(queue))) {
            deferred.push_back(queue.clone());
        }
    });
}

/// Runs `work`, and then the flushes that it has deferred, in order. `work` must not block on their results.
/// A nested batch is part of the outer one.
pub fn batch<T>(work: impl FnOnce() -> T) -> T {
    let _end = (!IS_BATCHING.replace(true)).then(|| EndOfBatch);
    work()
}

/// Also flushes after a panic, because other tasks' requests may be in the queues.
struct EndOfBatch;

impl Drop for EndOfBatch {
    fn drop(&mut self) {
        IS_BATCHING.set(false);
        while let Some(queue) = DEFERRED.with_borrow_mut(VecDeque::pop_front) {
            // A panic here would end every task of the shard.
            _ = catch_unwind(AssertUnwindSafe(|| queue.flush()));
        }
    }
}
