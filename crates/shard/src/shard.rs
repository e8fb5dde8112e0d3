//! A loop that runs tasks in turns.

use std::cell::RefCell;
use std::future::poll_fn;
use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use futures_util::future::BoxFuture;
use tokio::task::coop::has_budget_remaining;

use crate::batch::batch;
use crate::future_set::FutureSet;

/// The most turns before the runtime polls its sockets, timers and other tasks.
const MAX_TURNS: usize = 32;

thread_local! {
    static CURRENT: RefCell<Option<Shard>> = const { RefCell::new(None) };
}

/// A handle to one loop. A turn polls each task that was woken before it began, as one [`batch`].
///
/// The loop is a single tokio task, which exists while the shard has tasks. They never run in parallel, and must
/// not block. They are dropped with the runtime.
#[derive(Clone, Default)]
pub struct Shard(Arc<Mutex<Inbox>>);

#[derive(Default)]
struct Inbox {
    spawned: Vec<Task>,
    is_running: bool,
    /// The loop, while it waits.
    waker: Option<Waker>,
}

struct Task(BoxFuture<'static, ()>);

impl Future for Task {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        poll_shard_task(&mut self, cx)
    }
}

/// A panic ends only its own task. `tests/src/cost.rs` counts the calls of this function.
#[inline(never)]
fn poll_shard_task(task: &mut Task, cx: &mut Context<'_>) -> Poll<()> {
    catch_unwind(AssertUnwindSafe(|| task.0.as_mut().poll(cx))).unwrap_or(Poll::Ready(()))
}

impl Shard {
    /// The shard whose task or [scope](Self::scope) is being polled.
    pub fn current() -> Option<Self> {
        CURRENT.with_borrow(Clone::clone)
    }

    /// Starts a task. Call this in a tokio runtime.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_task(Task(Box::pin(task)));
    }

    fn spawn_task(&self, task: Task) {
        let mut inbox = self.inbox();
        inbox.spawned.push(task);
        let was_running = std::mem::replace(&mut inbox.is_running, true);
        let waker = inbox.waker.take();
        drop(inbox);
        if !was_running {
            tokio::spawn(Loop { shard: self.clone(), tasks: FutureSet::default(), has_ended: false }.run());
        } else if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Runs `future` in the caller's task, with this shard as the [current](Self::current) one.
    pub async fn scope<F: Future>(&self, future: F) -> F::Output {
        let mut future = pin!(future);
        poll_fn(|cx| {
            let _entered = self.enter();
            future.as_mut().poll(cx)
        })
        .await
    }

    fn enter(&self) -> Entered {
        Entered { previous: CURRENT.replace(Some(self.clone())) }
    }

    fn inbox(&self) -> MutexGuard<'_, Inbox> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct Entered {
    previous: Option<Shard>,
}

impl Drop for Entered {
    fn drop(&mut self) {
        CURRENT.set(self.previous.take());
    }
}

struct Loop {
    shard: Shard,
    tasks: FutureSet<Task>,
    has_ended: bool,
}

impl Loop {
    async fn run(mut self) {
        while poll_fn(|cx| self.poll_turns(cx)).await.is_continue() {
            tokio::task::yield_now().await;
        }
    }

    fn poll_turns(&mut self, cx: &Context<'_>) -> Poll<ControlFlow<()>> {
        let _entered = self.shard.enter();
        for _ in 0..MAX_TURNS {
            let mut inbox = self.shard.inbox();
            inbox.waker = None;
            inbox.spawned.drain(..).for_each(|task| self.tasks.push(task));
            if self.tasks.is_empty() {
                inbox.is_running = false;
                self.has_ended = true;
                return Poll::Ready(ControlFlow::Break(()));
            }
            if self.tasks.poll_begin_turn(cx).is_pending() {
                inbox.waker = Some(cx.waker().clone());
                return Poll::Pending;
            }
            drop(inbox);
            // The tasks share tokio's budget, which stops one that always has input.
            batch(|| while has_budget_remaining() && self.tasks.step().is_some() {});
            if !has_budget_remaining() {
                break;
            }
        }
        Poll::Ready(ControlFlow::Continue(()))
    }
}

impl Drop for Loop {
    /// The runtime is shutting down. A task that has not started may hold the shard, and would never be freed.
    fn drop(&mut self) {
        if !self.has_ended {
            let inbox = std::mem::take(&mut *self.shard.inbox());
            drop(inbox);
        }
    }
}

/// One shard for each worker thread of the current runtime.
pub struct Shards {
    all: Vec<Shard>,
    next: AtomicUsize,
}

impl Default for Shards {
    fn default() -> Self {
        let count = tokio::runtime::Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers());
        Self { all: std::iter::repeat_with(Shard::default).take(count).collect(), next: AtomicUsize::new(0) }
    }
}

impl Shards {
    /// Returns the shards in rotation.
    pub fn assign(&self) -> Shard {
        self.all[self.next.fetch_add(1, Ordering::Relaxed) % self.all.len()].clone()
    }
}
