//! Enforces a volume's [`IoLimits`] by delaying the start of its commands.
//!
//! A delayed command stays in its session's queue and has not reached the device. So aborts, resets,
//! logouts and fencing discard it at once. It is charged only when it starts.

mod bucket;
#[cfg(test)]
mod tests;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};

use ballast_api::IoLimits;
use futures_util::future::{BoxFuture, FutureExt};
use tokio::sync::{Notify, OwnedMutexGuard};
use tokio::time::{Instant, timeout};

use self::bucket::Buckets;
use crate::iscsi::session::{Session, Work};
use crate::scsi::io_bytes;

/// The limits of one volume, shared by its sessions.
pub(super) struct Throttle {
    /// The fast path: commands of an unlimited volume read only this flag.
    is_limited: AtomicBool,
    buckets: Mutex<Buckets>,
    /// Held by the session whose command is next. The lock is fair, so busy sessions take turns.
    turn: Arc<tokio::sync::Mutex<()>>,
    changed: Notify,
}

impl Throttle {
    pub(super) fn unlimited() -> Arc<Self> {
        let buckets = Mutex::new(Buckets::unlimited(Instant::now()));
        Arc::new(Self { is_limited: AtomicBool::new(false), buckets, turn: Arc::default(), changed: Notify::new() })
    }

    /// Also applies to the commands that are waiting.
    pub(super) fn set_limits(&self, limits: IoLimits) {
        let mut buckets = self.buckets();
        buckets.set_limits(Instant::now(), limits);
        self.is_limited.store(limits != IoLimits::default(), Ordering::Relaxed);
        drop(buckets);
        self.changed.notify_waiters();
    }

    fn buckets(&self) -> MutexGuard<'_, Buckets> {
        self.buckets.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Resolves when the caller may start one command.
    async fn wait_for_turn(self: Arc<Self>) -> OwnedMutexGuard<()> {
        let turn = self.turn.clone().lock_owned().await;
        loop {
            // Created first, so that no change is missed.
            let changed = self.changed.notified();
            let delay = self.buckets().delay(Instant::now());
            if delay.is_zero() {
                return turn;
            }
            _ = timeout(delay, changed).await;
        }
    }
}

/// One session's access to a [`Throttle`].
pub(super) struct Gate {
    throttle: Arc<Throttle>,
    /// The session's queue entry. It blocks other sessions, so it must be polled or dropped.
    waiting: Option<BoxFuture<'static, OwnedMutexGuard<()>>>,
}

impl Gate {
    pub(super) fn new(throttle: Arc<Throttle>) -> Self {
        Self { throttle, waiting: None }
    }

    /// [`Session::next_work`] within the limits. Wakes `cx` when a delayed command may start.
    pub(super) fn next_work(&mut self, cx: &mut Context<'_>, session: &mut Session, queued: usize) -> Option<Work> {
        if self.is_open() {
            return session.next_work(queued);
        }
        let mut is_delayed = false;
        let work = session.next_work_if(queued, |command, data| {
            let Some(bytes) = io_bytes(command, data) else { return true };
            // No I/O overtakes a delayed command.
            is_delayed = is_delayed || self.poll_admit(cx, bytes).is_pending();
            !is_delayed
        });
        if work.is_none() && !is_delayed {
            self.leave_queue();
        }
        work
    }

    /// Call this whenever the session starts no commands for another reason.
    pub(super) fn leave_queue(&mut self) {
        self.waiting = None;
    }

    fn is_open(&self) -> bool {
        self.waiting.is_none() && !self.throttle.is_limited.load(Ordering::Relaxed)
    }

    /// Ready when a command that moves `bytes` may start, and has been charged.
    pub(super) fn poll_admit(&mut self, cx: &mut Context<'_>, bytes: u64) -> Poll<()> {
        if self.is_open() {
            return Poll::Ready(());
        }
        let waiting = self.waiting.get_or_insert_with(|| self.throttle.clone().wait_for_turn().boxed());
        let _turn = ready!(waiting.poll_unpin(cx));
        self.waiting = None;
        self.throttle.buckets().charge(bytes);
        Poll::Ready(())
    }
}
