//! Direct reads that need no thread of their own.
//!
//! The reads of one turn are submitted with one system call. A lone read collects its own completion. With
//! several, a task collects them, so that a caller that stalls delays no other.
//!
//! This module only ever reports success. After an error, a timeout or a full queue, the caller repeats the
//! read on a reader thread, which handles errors and is watched for hangs.

use std::future::poll_fn;
use std::io;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{self, Poll, Waker};
use std::time::Duration;

use ballast_shard::{Flush, defer};
use futures_util::FutureExt;
use smallvec::SmallVec;
use tokio::io::unix::AsyncFd;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::buffers::Buffers;
use super::system::aio::{Context, Finished, Read};
use super::{AlignedBuf, PoolDevice};

/// Device reads in flight.
const DEPTH: usize = 512;
/// A read is handed to a thread after between one and two of these.
const TIMEOUT: Duration = Duration::from_secs(1);

/// A contiguous part of a read: its device, its byte offset there, and its place in the buffer.
pub(crate) type Piece = (Arc<PoolDevice>, u64, Range<usize>);

pub(crate) type Pieces = SmallVec<Piece, 1>;

struct Request {
    pieces: Pieces,
    buffer: AlignedBuf,
    reply: Option<oneshot::Sender<AlignedBuf>>,
}

/// What is kept while the kernel has a request's buffer.
struct InFlight {
    reply: Option<oneshot::Sender<AlignedBuf>>,
    is_late: bool,
    devices: SmallVec<Arc<PoolDevice>, 1>,
}

struct Queue {
    context: Context<InFlight>,
    completions: AsyncFd<OwnedFd>,
    unsubmitted: Vec<Request>,
    task: Waker,
    /// Whether the task's timer runs. It stops when it finds no read.
    is_timing: bool,
}

/// Empty once the reader or its task is gone.
struct Shared(Mutex<Option<Queue>>);

/// Closes the queue when it is dropped.
struct Handle(Arc<Shared>);

/// The handle that submits reads.
pub(crate) struct AsyncReader {
    queue: Handle,
    pub(crate) buffers: Arc<Buffers>,
}

impl AsyncReader {
    /// Returns the reader and its task, which ends when the reader is dropped. Call this in a tokio runtime
    /// with I/O and timers.
    pub(crate) fn new() -> io::Result<(Self, impl Future<Output = ()> + Send + 'static)> {
        let context = Context::new(DEPTH)?;
        let completions = context.completions()?;
        let queue =
            Queue { context, completions, unsubmitted: Vec::new(), task: Waker::noop().clone(), is_timing: false };
        let shared = Arc::new(Shared(Mutex::new(Some(queue))));
        Ok((Self { queue: Handle(shared.clone()), buffers: Arc::default() }, run(Handle(shared))))
    }

    /// Fills the pieces of `buffer`. `None` means that the caller must read on a thread.
    pub(crate) async fn read(&self, pieces: Pieces, buffer: AlignedBuf) -> Option<AlignedBuf> {
        let shared = &self.queue.0;
        let (reply, mut result) = oneshot::channel();
        shared.lock().as_mut()?.push(Request { pieces, buffer, reply: Some(reply) });
        defer(shared);
        poll_fn(|cx| {
            let mut queue = shared.lock();
            // Under the lock, an open channel proves that the queue still has this read.
            match result.try_recv() {
                Err(oneshot::error::TryRecvError::Empty) => {}
                done => return Poll::Ready(done.ok()),
            }
            if let Some(queue) = queue.as_mut().filter(|queue| queue.len() == 1) {
                queue.reap(cx.waker());
            }
            result.poll_unpin(cx).map(Result::ok)
        })
        .await
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Option<Queue>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Flush for Shared {
    fn flush(&self) {
        if let Some(queue) = self.lock().as_mut() {
            queue.submit();
        }
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        let queue = self.0.lock().take();
        queue.inspect(|queue| queue.task.wake_by_ref());
    }
}

impl Queue {
    fn len(&self) -> usize {
        self.unsubmitted.len() + self.context.len()
    }

    fn push(&mut self, request: Request) {
        self.unsubmitted.push(request);
        if self.len() == 2 {
            self.reap(&self.task.clone());
        }
        if !std::mem::replace(&mut self.is_timing, true) {
            self.task.wake_by_ref();
        }
    }

    /// Completes the finished reads. The next completion wakes `collector` and no other task.
    fn reap(&mut self, collector: &Waker) {
        while let Poll::Ready(Ok(mut ready)) =
            self.completions.poll_read_ready(&mut task::Context::from_waker(collector))
        {
            // Each completion is a new edge, so the event counter is never read.
            ready.clear_ready();
            self.context.reap(finish);
        }
    }

    fn submit(&mut self) {
        let reads = self.unsubmitted.iter_mut().filter_map(|Request { pieces, buffer, reply }| {
            let parts = pieces.iter().map(|(device, offset, range)| Some((device.async_fd()?, *offset, range.clone())));
            let parts = parts.collect::<Option<_>>()?;
            let devices = pieces.iter().map(|(device, ..)| Arc::clone(device)).collect();
            let owner = InFlight { reply: reply.take(), is_late: false, devices };
            owner.devices.iter().for_each(|device| device.in_flight.begin_unwatched());
            Some(Read { parts, buffer: std::mem::take(buffer), owner })
        });
        self.context.submit(reads, finish);
        // The pieces have kept the descriptors open until now.
        self.unsubmitted.clear();
    }

    /// Gives up on the reads that were already in flight at the last call.
    fn expire(&mut self) {
        for read in self.context.in_flight() {
            if std::mem::replace(&mut read.is_late, true) {
                read.reply = None;
            }
        }
        self.is_timing = self.len() > 0;
    }
}

async fn run(handle: Handle) {
    let mut check = std::pin::pin!(tokio::time::sleep(TIMEOUT));
    poll_fn(|cx| {
        let mut queue = handle.0.lock();
        let Some(queue) = queue.as_mut() else { return Poll::Ready(()) };
        queue.task.clone_from(cx.waker());
        queue.reap(cx.waker());
        while queue.is_timing && check.as_mut().poll(cx).is_ready() {
            queue.expire();
            check.as_mut().reset(Instant::now() + TIMEOUT);
        }
        Poll::Pending
    })
    .await;
}

fn finish(Finished { owner, buffer, result }: Finished<InFlight>) {
    for device in &owner.devices {
        device.in_flight.end_unwatched();
        // Some file systems cannot promise that a submission does not block.
        if result.is_err_and(|kind| matches!(kind, io::ErrorKind::Unsupported | io::ErrorKind::InvalidInput)) {
            device.disable_async_reads();
        }
    }
    if let (Ok(()), Some(reply)) = (result, owner.reply) {
        let _ = reply.send(buffer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::device::FileDevice;
    use crate::types::IoBackend;

    #[test]
    fn reads_fill_their_pieces_and_failures_are_left_to_the_caller() {
        let dir = tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
        let path = dir.path().join("disk");
        std::fs::write(&path, (0..=255).flat_map(|block| [block; 4096]).collect::<Vec<u8>>()).unwrap();
        std::fs::File::open(&path).unwrap().sync_all().unwrap();
        let file = FileDevice::open(&path, IoBackend::Threads).unwrap();
        crate::device::Device::read_direct_at(&file, 0, &mut [0; 4096]).unwrap();
        let device = Arc::new(PoolDevice::new(Arc::new(file)));
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let Ok((reader, task)) = AsyncReader::new() else {
                return println!("SKIPPED: the kernel has no asynchronous I/O");
            };
            let task = tokio::spawn(task);
            let read = |first: u64| {
                let pieces =
                    vec![(Arc::clone(&device), first * 4096, 0..8192), (Arc::clone(&device), 4096, 12288..16384)];
                reader.read(pieces.into(), AlignedBuf::new(16384))
            };
            if read(0).await.is_none() && device.async_fd().is_none() {
                return println!("SKIPPED: this file system has no asynchronous direct reads");
            }
            // More than the queue holds, so some are refused.
            let all = futures_util::future::join_all((0..600).map(|n| read(n % 200))).await;
            assert!(all.iter().flatten().count() >= 16);
            for (n, buffer) in
                all.iter().enumerate().filter_map(|(n, buffer)| Some(((n % 200) as u8, buffer.as_ref()?)))
            {
                assert!(buffer.as_slice() == [[n; 4096], [n + 1; 4096], [0; 4096], [1; 4096]].concat());
            }
            let mut stalled = Box::pin(read(1));
            let early = (&mut stalled).now_or_never();
            assert!(read(2).await.is_some(), "a caller that stops polling delays no other");
            assert!(early.is_some() || (&mut stalled).await.is_some());
            drop(stalled);
            assert!(read(255).await.is_none(), "it ends beyond the file");
            assert!(!device.in_flight.any());
            drop(reader);
            task.await.unwrap();
        });
    }
}
