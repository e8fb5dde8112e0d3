//! One operation at a time per key, even when the caller has given up.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use super::error::{Fault, Result};

/// Pods that share a volume start together. A short queue spares them the kubelet's backoff.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(super) struct Locks(Mutex<HashMap<String, Weak<tokio::sync::Mutex<()>>>>);

impl Locks {
    /// Runs `work` on a blocking thread. Once started, it keeps the lock and runs to its end even
    /// if this future is dropped, so a retry never overlaps a cancelled call.
    pub(super) async fn run<T, F>(&self, key: &str, work: F) -> Result<T>
    where
        T: Send + 'static,
        F: FnOnce() -> Result<T> + Send + 'static,
    {
        let guard = tokio::time::timeout(QUEUE_TIMEOUT, self.lock(key).lock_owned()).await.map_err(|_| Fault::Busy)?;
        let task = tokio::task::spawn_blocking(move || {
            let _guard = guard;
            work()
        });
        task.await.map_err(Fault::io("complete the operation"))?
    }

    pub(super) fn lock(&self, key: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = locks.get(key).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(key.to_owned(), Arc::downgrade(&lock));
        lock
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_cancelled_call_keeps_its_lock_until_it_ends() {
        let locks = Locks::default();
        let (finish, finished) = std::sync::mpsc::channel::<()>();
        assert!(locks.run("a", move || Ok(finished.recv())).now_or_never().is_none());
        assert!(locks.lock("a").try_lock().is_err());
        assert_eq!(locks.run("b", || Ok(1)).await.unwrap(), 1);
        finish.send(()).unwrap();
        assert_eq!(locks.run("a", || Ok(2)).await.unwrap(), 2);
    }
}
