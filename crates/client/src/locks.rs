//! Range locks that serialize a client's overlapping writes.
//!
//! Overlapping writes take effect in the order of their acknowledgements, even across retries, and
//! the read-modify-write of a partial block is atomic. Reads take no lock.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::oneshot;

/// Locked ranges of blocks.
#[derive(Default)]
pub(crate) struct RangeLocks {
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    /// Start -> end (exclusive). Locked ranges never overlap, so this is enough to find a conflict.
    held: BTreeMap<u64, u64>,
    /// In order of arrival.
    waiting: Vec<Waiter>,
}

struct Waiter {
    start: u64,
    end: u64,
    granted: oneshot::Sender<()>,
}

impl Table {
    #[inline]
    fn conflicts(&self, start: u64, end: u64) -> bool {
        self.held.range(..end).next_back().is_some_and(|(_, held_end)| *held_end > start)
    }

    /// Grants every waiter without a conflict. A waiter also queues behind earlier waiters that it
    /// overlaps, which prevents starvation.
    fn grant(&mut self) {
        let mut blocked: Vec<(u64, u64)> = Vec::new();
        let mut still_waiting = Vec::with_capacity(self.waiting.len());
        for waiter in std::mem::take(&mut self.waiting) {
            let (start, end) = (waiter.start, waiter.end);
            let behind = blocked.iter().any(|(s, e)| start < *e && *s < end);
            if behind || self.conflicts(start, end) {
                blocked.push((start, end));
                still_waiting.push(waiter);
            } else if waiter.granted.send(()).is_ok() {
                self.held.insert(start, end);
            }
        }
        self.waiting = still_waiting;
    }
}

/// Unlocks when dropped.
pub(crate) struct RangeGuard<'a> {
    locks: &'a RangeLocks,
    start: u64,
}

impl RangeLocks {
    #[inline]
    fn table(&self) -> MutexGuard<'_, Table> {
        // Every update leaves the table consistent, so poisoning can be ignored.
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until no overlapping range is locked.
    pub(crate) async fn lock(&self, start: u64, end: u64) -> RangeGuard<'_> {
        let wait = {
            let mut table = self.table();
            let queued = table.waiting.iter().any(|w| start < w.end && w.start < end);
            if !queued && !table.conflicts(start, end) {
                table.held.insert(start, end);
                None
            } else {
                let (granted, wait) = oneshot::channel();
                table.waiting.push(Waiter { start, end, granted });
                Some(wait)
            }
        };
        // Created before waiting, so the range is released if this future is dropped after the grant.
        let guard = Granted { locks: self, start, armed: wait.is_none() };
        let guard = match wait {
            None => guard,
            Some(wait) => guard.wait(wait).await,
        };
        guard.into_guard()
    }

    fn unlock(&self, start: u64) {
        let mut table = self.table();
        table.held.remove(&start);
        table.grant();
    }
}

struct Granted<'a> {
    locks: &'a RangeLocks,
    start: u64,
    armed: bool,
}

impl<'a> Granted<'a> {
    async fn wait(mut self, wait: oneshot::Receiver<()>) -> Self {
        let mut wait = Waiting { locks: self.locks, start: self.start, inner: wait, done: false };
        // The sender stays in the table until the range is granted.
        _ = (&mut wait.inner).await;
        wait.done = true;
        self.armed = true;
        self
    }

    #[inline]
    fn into_guard(mut self) -> RangeGuard<'a> {
        self.armed = false;
        RangeGuard { locks: self.locks, start: self.start }
    }
}

impl Drop for Granted<'_> {
    #[inline]
    fn drop(&mut self) {
        if self.armed {
            self.locks.unlock(self.start);
        }
    }
}

/// Cleans up after a cancelled `lock` call. Before the grant, it removes the queue entry. After the
/// grant, it releases the range.
struct Waiting<'a> {
    locks: &'a RangeLocks,
    start: u64,
    inner: oneshot::Receiver<()>,
    done: bool,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if self.done {
            return;
        }
        self.inner.close();
        if self.inner.try_recv().is_ok() {
            self.locks.unlock(self.start);
        } else {
            // A cancelled waiter may have been blocking later waiters.
            let mut table = self.locks.table();
            table.waiting.retain(|waiter| !waiter.granted.is_closed());
            table.grant();
        }
    }
}

impl Drop for RangeGuard<'_> {
    #[inline]
    fn drop(&mut self) {
        self.locks.unlock(self.start);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn disjoint_ranges_do_not_wait() {
        let locks = RangeLocks::default();
        let _a = locks.lock(0, 8).now_or_never().unwrap();
        let _b = locks.lock(8, 16).now_or_never().unwrap();
        assert!(locks.lock(7, 9).now_or_never().is_none());
    }

    #[test]
    fn overlapping_ranges_are_granted_in_arrival_order() {
        let locks = RangeLocks::default();
        let a = locks.lock(0, 8).now_or_never().unwrap();
        let mut b = Box::pin(locks.lock(4, 12));
        let mut c = Box::pin(locks.lock(10, 14));
        assert!((&mut b).now_or_never().is_none());
        // c overlaps only b, which is ahead of it in the queue.
        assert!((&mut c).now_or_never().is_none());
        drop(a);
        let b = b.now_or_never().unwrap();
        assert!((&mut c).now_or_never().is_none());
        drop(b);
        assert!(c.now_or_never().is_some());
    }

    #[test]
    fn cancelled_waiter_does_not_block_later_waiters() {
        let locks = RangeLocks::default();
        let a = locks.lock(0, 8).now_or_never().unwrap();
        let mut b = Box::pin(locks.lock(0, 16));
        assert!((&mut b).now_or_never().is_none());
        let mut c = Box::pin(locks.lock(12, 16));
        assert!((&mut c).now_or_never().is_none());
        drop(b);
        assert!((&mut c).now_or_never().is_some());
        drop(a);
        // A range that was granted to a future that is never polled again must be released.
        let a = locks.lock(0, 8).now_or_never().unwrap();
        let mut d = Box::pin(locks.lock(0, 8));
        assert!((&mut d).now_or_never().is_none());
        drop(a);
        drop(d);
        assert!(locks.lock(0, 8).now_or_never().is_some());
    }
}
