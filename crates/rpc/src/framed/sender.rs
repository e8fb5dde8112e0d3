//! The sending half of a connection.
//!
//! A caller encodes its message into the connection's queue, which is written at the end of the caller's turn.
//! The connection's own task writes only while the socket is full. It also sends pings, and detects a peer that
//! has stopped reading.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker, ready};

use ballast_shard::{Flush, defer};
use futures_util::FutureExt;
use tokio::io::{AsyncWrite, WriteHalf};
use tokio::sync::{Notify, Semaphore};
use tokio::task::coop::unconstrained;

use super::codec::Encoder;
use super::liveness::{SILENT_TICKS, ticks};
use super::message::Message;
use crate::socket::Socket;

/// The queue's capacity. A message is charged its approximate size, up to a limit that lets 32 large ones queue.
const QUEUE_BYTES: usize = 512 << 10;
const MAX_CHARGE: usize = QUEUE_BYTES / 32;
const HEADER_CHARGE: usize = 128;
/// From this size on, the queue is written without waiting for the end of the turn.
const EAGER_BYTES: usize = 256 << 10;
const MAX_SLICES: usize = 128;

/// The connection accepts no more messages.
#[derive(Debug, thiserror::Error)]
#[error("the connection is closed")]
pub struct Closed;

/// Sends messages in order. Dropping it ends the stream after those that are queued.
pub struct Sender<M> {
    outbox: Arc<Outbox>,
    message: PhantomData<fn(M)>,
}

struct Outbox {
    /// `None` once the connection's task has ended.
    queue: Mutex<Option<Queue>>,
    /// Free capacity. Senders get it in the order of their arrival.
    space: Semaphore,
    closed: Notify,
}

struct Queue {
    socket: WriteHalf<Box<dyn Socket>>,
    encoder: Encoder,
    /// The bytes that the socket has accepted.
    written: u64,
    /// The stream offset at which each queued message ends, and its charge.
    ends: VecDeque<(u64, usize)>,
    /// The last write was incomplete. Only the task writes, so that the socket keeps its waker.
    is_blocked: bool,
    is_ending: bool,
    /// No message was queued since the last tick.
    is_idle: bool,
    task: Waker,
}

impl<M: Message> Sender<M> {
    /// Also returns the connection's task. It fails with `TimedOut` if the peer stops reading.
    pub(super) fn new(
        socket: WriteHalf<Box<dyn Socket>>,
        greeting: &[u8],
    ) -> (Self, impl Future<Output = io::Result<()>> + use<M>) {
        let mut encoder = Encoder::default();
        encoder.raw(greeting);
        let queue = Queue {
            socket,
            encoder,
            written: 0,
            ends: VecDeque::new(),
            is_blocked: false,
            is_ending: false,
            is_idle: true,
            task: Waker::noop().clone(),
        };
        let outbox = Arc::new(Outbox {
            queue: Mutex::new(Some(queue)),
            space: Semaphore::new(QUEUE_BYTES),
            closed: Notify::new(),
        });
        let task = Task(outbox.clone()).run();
        (Self { outbox, message: PhantomData }, task)
    }

    /// Queues a message when there is space for it.
    pub async fn send(&self, mut message: M) -> Result<(), Closed> {
        let mut charge = HEADER_CHARGE;
        message.payloads(|payload| charge = MAX_CHARGE.min(charge + HEADER_CHARGE + payload.len()));
        unconstrained(self.outbox.space.acquire_many(charge as u32)).await.map_err(|_| Closed)?.forget();
        self.enqueue(message, charge)
    }

    /// Queues a message even if the queue is full. The caller must bound the number of these.
    pub fn push(&self, message: M) -> Result<(), Closed> {
        self.enqueue(message, 0)
    }

    fn enqueue(&self, message: M, charge: usize) -> Result<(), Closed> {
        let mut guard = self.outbox.queue();
        let queue = guard.as_mut().filter(|queue| !queue.is_ending).ok_or(Closed)?;
        queue.encoder.message(message);
        let bytes = queue.encoder.len();
        queue.ends.push_back((queue.written + bytes as u64, charge));
        queue.is_idle = false;
        drop(guard);
        if bytes < EAGER_BYTES {
            defer(&self.outbox);
        } else {
            self.outbox.flush();
        }
        Ok(())
    }

    /// Ends the stream with an error, whose text the peer receives.
    pub fn fail(&self, text: &str) {
        self.outbox.end(Some(text));
    }

    /// Whether the connection has ended.
    pub fn is_closed(&self) -> bool {
        self.outbox.space.is_closed()
    }

    /// Returns when the connection has ended.
    pub async fn closed(&self) {
        let closed = self.outbox.closed.notified();
        if !self.is_closed() {
            closed.await;
        }
    }
}

impl<M> Drop for Sender<M> {
    fn drop(&mut self) {
        self.outbox.end(None);
    }
}

impl Outbox {
    fn queue(&self) -> MutexGuard<'_, Option<Queue>> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn end(&self, error: Option<&str>) {
        if let Some(queue) = self.queue().as_mut().filter(|queue| !queue.is_ending) {
            error.inspect(|text| queue.encoder.error(text));
            queue.is_ending = true;
            queue.task.wake_by_ref();
        }
    }

    fn poll_write(&self, queue: &mut Queue, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = queue.poll_write(cx);
        queue.is_blocked = !matches!(result, Poll::Ready(Ok(())));
        let sent = std::iter::from_fn(|| queue.ends.pop_front_if(|(end, _)| *end <= queue.written));
        self.space.add_permits(sent.map(|(_, charge)| charge).sum());
        debug_assert!(queue.is_blocked || queue.ends.is_empty(), "an empty queue has all its capacity");
        result
    }
}

impl Flush for Outbox {
    fn flush(&self) {
        if let Some(queue) = self.queue().as_mut().filter(|queue| !queue.is_blocked && !queue.is_ending) {
            // The task repeats a write that fails, and handles the error.
            _ = unconstrained(poll_fn(|cx| self.poll_write(queue, cx))).now_or_never();
            if queue.is_blocked {
                queue.task.wake_by_ref();
            }
        }
    }
}

impl Queue {
    fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.encoder.len() > 0 {
            let mut slices = [IoSlice::new(&[]); MAX_SLICES];
            let used = self.encoder.slices(&mut slices);
            let bytes = ready!(Pin::new(&mut self.socket).poll_write_vectored(cx, &slices[..used]))?;
            if bytes == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.encoder.advance(bytes);
            self.written += bytes as u64;
        }
        let socket = Pin::new(&mut self.socket);
        if self.is_ending { socket.poll_shutdown(cx) } else { socket.poll_flush(cx) }
    }
}

/// The connection's task. Dropping it closes this half of the socket.
struct Task(Arc<Outbox>);

impl Task {
    async fn run(self) -> io::Result<()> {
        let (mut ticks, mut blocked_ticks, mut written) = (ticks(), 0, 0);
        poll_fn(|cx| {
            let mut guard = self.0.queue();
            let Some(queue) = guard.as_mut() else { return Poll::Ready(Ok(())) };
            queue.task.clone_from(cx.waker());
            loop {
                if self.0.poll_write(queue, cx)?.is_ready() && queue.is_ending {
                    return Poll::Ready(Ok(()));
                }
                if std::mem::replace(&mut written, queue.written) != queue.written || !queue.is_blocked {
                    blocked_ticks = 0;
                }
                ready!(ticks.poll_tick(cx));
                if queue.is_blocked {
                    blocked_ticks += 1;
                } else if std::mem::replace(&mut queue.is_idle, true) {
                    queue.encoder.ping();
                }
                #[cfg(feature = "sim")]
                if crate::sim_network::blocks_for_ever() {
                    continue;
                }
                if blocked_ticks > SILENT_TICKS {
                    return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
                }
            }
        })
        .await
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        let queue = self.0.queue().take();
        drop(queue);
        self.0.space.close();
        self.0.closed.notify_waiters();
    }
}
