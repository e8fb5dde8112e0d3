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

/// All threads of a pool, but for the watchdog.
#[derive(Debug, Default)]
pub(crate) struct Threads {
    state: Mutex<State>,
    changed: Condvar,
    given_up: Notify,
}

#[derive(Debug, Default)]
struct State {
    running: Vec<ThreadId>,
    handles: Vec<JoinHandle<()>>,
    hangs: bool,
}

/// On the thread; dropped when it has let go of everything else.
struct Running(Arc<Threads>);

impl Drop for Running {
    fn drop(&mut self) {
        let me = std::thread::current().id();
        self.0.state().running.retain(|thread| *thread != me);
        self.0.changed.notify_all();
    }
}

impl Threads {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts a thread.
    pub(crate) fn spawn(self: &Arc<Self>, name: &str, run: impl FnOnce() + Send + 'static) -> io::Result<ThreadId> {
        // Held until it is in the list: it may end at once.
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

    /// Runs this on a thread of its own and waits for it; `None` when a device hangs.
    pub(crate) fn run<T: Send + 'static>(
        self: &Arc<Self>,
        name: &str,
        run: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<Option<T>> {
        let result = Arc::new(Mutex::new(None));
        let place = Arc::clone(&result);
        let id = self.spawn(name, move || {
            let value = run();
            *place.lock().unwrap_or_else(PoisonError::into_inner) = Some(value);
        })?;
        let state = self.state();
        let running = |state: &mut State| state.running.contains(&id) && !state.hangs;
        drop(self.changed.wait_while(state, running).unwrap_or_else(PoisonError::into_inner));
        Ok(result.lock().unwrap_or_else(PoisonError::into_inner).take())
    }

    /// Waits until all of them have ended, but for the calling one; `false` when a device hangs and they are left behind.
    pub(crate) fn join(&self) -> bool {
        let me = std::thread::current().id();
        let running = |state: &mut State| state.running.iter().any(|thread| *thread != me) && !state.hangs;
        let mut state = self.changed.wait_while(self.state(), running).unwrap_or_else(PoisonError::into_inner);
        if state.hangs {
            return false;
        }
        let handles = std::mem::take(&mut state.handles);
        drop(state);
        for handle in handles.into_iter().filter(|handle| handle.thread().id() != me) {
            let _ = handle.join();
        }
        true
    }

    /// A device hangs: nobody waits any more.
    pub(crate) fn give_up(&self) {
        self.state().hangs = true;
        self.changed.notify_all();
        self.given_up.notify_waiters();
    }

    /// The result of work that a thread does; `None` when a device hangs.
    pub(crate) async fn unless_hung<F: Future>(&self, work: F) -> Option<F::Output> {
        let mut given_up = pin!(self.given_up.notified());
        given_up.as_mut().enable();
        if self.state().hangs {
            return None;
        }
        let mut work = pin!(work);
        std::future::poll_fn(|context| match work.as_mut().poll(context) {
            Poll::Ready(result) => Poll::Ready(Some(result)),
            Poll::Pending => given_up.as_mut().poll(context).map(|()| None),
        })
        .await
    }
}
