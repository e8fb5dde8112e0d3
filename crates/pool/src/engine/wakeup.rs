//! Wakes one thread without taking a lock.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::Thread;
use std::time::Duration;

#[derive(Default)]
pub(crate) struct Wakeup {
    is_due: AtomicBool,
    thread: OnceLock<Thread>,
}

impl ballast_shard::Flush for Wakeup {
    fn flush(&self) {
        self.notify();
    }
}

impl Wakeup {
    /// Ends the current wait, or else the next one.
    pub(crate) fn notify(&self) {
        if !self.is_due.swap(true, Ordering::SeqCst) {
            self.thread.get().inspect(|thread| thread.unpark());
        }
    }

    /// Waits for a notification or the timeout, and may return early. Only one thread ever calls this.
    pub(crate) fn wait(&self, timeout: Duration) {
        self.thread.get_or_init(std::thread::current);
        // Orders the registration above with the flag, as `notify` reads them in the opposite order.
        if self.is_due.swap(false, Ordering::SeqCst) {
            return;
        }
        // A notification that came while the thread was awake has left a token, which ends the first park.
        for _ in 0..2 {
            std::thread::park_timeout(timeout / 2);
            if self.is_due.swap(false, Ordering::SeqCst) {
                return;
            }
        }
    }
}
