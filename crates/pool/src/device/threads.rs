//! The pool's threads.
//!
//! A call that hangs in the kernel cannot be cancelled. So a wait for a thread ends either when the
//! thread does or when the watchdog reports a hung device, in which case the thread is abandoned. It
//! keeps its devices locked until the call returns: a late write must not reach a reopened pool.

use std::future::Future;
use std::io;
use std::pin::pin;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::thread::{JoinHandle, ThreadId};

use tokio::sync::Notify;

/// All threads of a pool except the watchdog.
#[derive(Debug, Default)]
pub(crate) struct Threads {
    state: Mutex<State>,
    changed: Condvar,
    abandoned: Notify,
}

#[derive(Debug, Default)]
struct State {
    running: Vec<ThreadId>,
    handles: Vec<JoinHandle<()>>,
    is_hung: bool,
}

/// Marks its thread as finished when dropped, after the thread has released everything else.
struct Running(Arc<Threads>);

impl Drop for Running {
    fn drop(&mut self) {
        let current = std::thread::current().id();
        self.0.state().running.retain(|thread| *thread != current);
        self.0.changed.notify_all();
    }
}

impl Threads {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn spawn(self: &Arc<Self>, name: &str, run: impl FnOnce() + Send + 'static) -> io::Result<ThreadId> {
        // Hold the lock until the thread is registered, because it may exit immediately.
        let mut state = self.state();
        let threads = Arc::clone(self);
        let handle = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
            let _running = Running(threads);
            run();
        })?;
        let id = handle.thread().id();
        state.running.push(id);
        state.handles.push(handle);
        Ok(id)
    }

    /// Runs `run` on a new thread and waits for it. Returns `None` if a device hangs.
    pub(crate) fn run<T: Send + 'static>(
        self: &Arc<Self>,
        name: &str,
        run: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<Option<T>> {
        let result = Arc::new(Mutex::new(None));
        let slot = Arc::clone(&result);
        let id = self.spawn(name, move || {
            let value = run();
            *slot.lock().unwrap_or_else(PoisonError::into_inner) = Some(value);
        })?;
        let state = self.state();
        let running = |state: &mut State| state.running.contains(&id) && !state.is_hung;
        drop(self.changed.wait_while(state, running).unwrap_or_else(PoisonError::into_inner));
        Ok(result.lock().unwrap_or_else(PoisonError::into_inner).take())
    }

    /// Waits for all threads except the calling one. Returns `false` if a device hangs, and
    /// abandons them.
    pub(crate) fn join(&self) -> bool {
        let current = std::thread::current().id();
        let running = |state: &mut State| state.running.iter().any(|thread| *thread != current) && !state.is_hung;
        let mut state = self.changed.wait_while(self.state(), running).unwrap_or_else(PoisonError::into_inner);
        if state.is_hung {
            return false;
        }
        let handles = std::mem::take(&mut state.handles);
        drop(state);
        for handle in handles.into_iter().filter(|handle| handle.thread().id() != current) {
            let _ = handle.join();
        }
        true
    }

    /// Reports a hung device, which ends all waits.
    pub(crate) fn abandon(&self) {
        self.state().is_hung = true;
        self.changed.notify_all();
        self.abandoned.notify_waiters();
    }

    /// Awaits work that one of the threads performs. Returns `None` if a device hangs.
    pub(crate) async fn unless_hung<F: Future>(&self, work: F) -> Option<F::Output> {
        let mut abandoned = pin!(self.abandoned.notified());
        abandoned.as_mut().enable();
        if self.state().is_hung {
            return None;
        }
        let mut work = pin!(work);
        std::future::poll_fn(|context| match work.as_mut().poll(context) {
            Poll::Ready(result) => Poll::Ready(Some(result)),
            Poll::Pending => abandoned.as_mut().poll(context).map(|()| None),
        })
        .await
    }
}
