//! A few threads with fixed buffers behind a bounded queue. They keep several requests in flight on both volumes.

use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

use crate::error::{Error, Result};

/// The length of each buffer.
pub(crate) const CHUNK: usize = 1 << 20;
/// Satisfies direct I/O on any device.
pub(crate) const ALIGNMENT: usize = 4096;
const THREADS: usize = 8;
/// A queued job may hold four file descriptors.
const QUEUED: usize = 64;

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    idle: Condvar,
}

#[derive(Default)]
struct State {
    unfinished: usize,
    /// The first failure, until the feeding thread takes it.
    error: Option<Error>,
    has_failed: bool,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(crate) struct Queue<'a, J> {
    sender: SyncSender<J>,
    shared: &'a Shared,
}

impl<J> Queue<'_, J> {
    /// Waits for space. Fails if an earlier job has failed.
    pub(crate) fn push(&self, job: J) -> Result<()> {
        let mut state = self.shared.lock();
        if let Some(error) = state.error.take() {
            return Err(error);
        }
        state.unfinished += 1;
        drop(state);
        // The receiver outlives the queue.
        _ = self.sender.send(job);
        Ok(())
    }

    /// Waits until every job so far has succeeded.
    pub(crate) fn drain(&self) -> Result<()> {
        let idle = self.shared.idle.wait_while(self.shared.lock(), |state| state.unfinished > 0);
        idle.unwrap_or_else(PoisonError::into_inner).error.take().map_or(Ok(()), Err)
    }
}

/// Runs `work` for each job that `feed` pushes, with two aligned buffers.
pub(crate) fn run<J: Send, T>(
    work: impl Fn(J, &mut [u8], &mut [u8]) -> Result<()> + Sync,
    feed: impl FnOnce(&Queue<'_, J>) -> Result<T>,
) -> Result<T> {
    let (sender, receiver) = sync_channel(QUEUED);
    let (receiver, shared) = (Mutex::new(receiver), Shared::default());
    std::thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| serve(&receiver, &shared, &work));
        }
        let queue = Queue { sender, shared: &shared };
        let value = feed(&queue)?;
        queue.drain().map(|()| value)
    })
}

fn serve<J>(receiver: &Mutex<Receiver<J>>, shared: &Shared, work: &impl Fn(J, &mut [u8], &mut [u8]) -> Result<()>) {
    let mut memory = vec![0; 2 * CHUNK + ALIGNMENT];
    let start = memory.as_ptr().addr().wrapping_neg() % ALIGNMENT;
    let (first, second) = memory[start..start + 2 * CHUNK].split_at_mut(CHUNK);
    let next = || receiver.lock().unwrap_or_else(PoisonError::into_inner).recv().ok();
    while let Some(job) = next() {
        let has_failed = shared.lock().has_failed;
        let result = if has_failed { Ok(()) } else { work(job, first, second) };
        let mut state = shared.lock();
        if let Err(error) = result
            && !state.has_failed
        {
            (state.error, state.has_failed) = (Some(error), true);
        }
        state.unfinished -= 1;
        if state.unfinished == 0 {
            shared.idle.notify_all();
        }
    }
}
