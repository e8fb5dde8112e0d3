//! Moves frames between a socket and streams of messages, and detects a peer that has stopped
//! sending or reading.

use std::io::{self, IoSlice};
use std::marker::PhantomData;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::future::Fuse;
use futures_util::{FutureExt, Stream, StreamExt};
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::oneshot;
use tokio::time::{Interval, MissedTickBehavior};
use tonic::Status;

use super::codec::{Decoder, Encoder};
use super::{Message, SILENCE_TIMEOUT, Socket};

/// Both directions check for idleness this often. An idle sender pings at every check.
const TICK: Duration = Duration::from_millis(SILENCE_TIMEOUT.as_millis() as u64 / SILENT_TICKS as u64);
const SILENT_TICKS: u32 = 4;
/// How long queued messages may still be sent after the incoming half has ended.
const LINGER: Duration = Duration::from_secs(1);
/// The sender stops taking messages at this size, so that urgent ones do not queue behind much data.
const BATCH_BYTES: usize = 512 << 10;
const MAX_SLICES: usize = 128;
/// How often the sender lets other tasks run before it writes, so that the messages of many volumes share a write.
const GATHER_TURNS: u32 = 4;
/// From this size on, a write is worth its system call.
const GATHER_BYTES: usize = 64 << 10;

/// The messages from the other side. The connection closes shortly after this ends or is dropped.
pub struct Incoming<M> {
    socket: ReadHalf<Box<dyn Socket>>,
    decoder: Decoder,
    /// Ticks are counted rather than time, so that a pause of this process is not blamed on the peer.
    ticks: Interval,
    silent_ticks: u32,
    /// `None` once the stream has ended.
    open: Option<oneshot::Sender<()>>,
    /// Fires when the peer has stopped reading. It may well go on sending pings.
    blocked: Fuse<oneshot::Receiver<()>>,
    message: PhantomData<M>,
}

fn ticks() -> Interval {
    let mut ticks = tokio::time::interval_at(tokio::time::Instant::now() + TICK, TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

pub(super) fn start<In: Message, Out: Message>(
    socket: Box<dyn Socket>,
    greeting: Vec<u8>,
    outgoing: impl Stream<Item = Result<Out, Status>> + Send + Unpin + 'static,
) -> Incoming<In> {
    let ((socket, writer), (open, closed)) = (tokio::io::split(socket), oneshot::channel());
    let (report_blocked, blocked) = oneshot::channel();
    tokio::spawn(async move {
        let linger = async {
            _ = closed.await;
            tokio::time::sleep(LINGER).await;
        };
        // Any other failed write also fails the next read, which reports it.
        tokio::select! {
            biased;
            sent = send(writer, greeting, outgoing) => {
                if sent.is_err_and(|error| error.kind() == io::ErrorKind::TimedOut) {
                    _ = report_blocked.send(());
                }
            }
            () = linger => {}
        }
    });
    Incoming {
        socket,
        decoder: Decoder::default(),
        ticks: ticks(),
        silent_ticks: 0,
        open: Some(open),
        blocked: blocked.fuse(),
        message: PhantomData,
    }
}

async fn send<M: Message>(
    mut socket: WriteHalf<Box<dyn Socket>>,
    greeting: Vec<u8>,
    mut outgoing: impl Stream<Item = Result<M, Status>> + Unpin,
) -> io::Result<()> {
    let (mut encoder, mut ticks, mut idle) = (Encoder::default(), ticks(), true);
    encoder.raw(&greeting);
    loop {
        write(&mut socket, &mut encoder, &mut ticks).await?;
        let mut next = tokio::select! {
            biased;
            next = outgoing.next() => next,
            _ = ticks.tick() => {
                if std::mem::replace(&mut idle, true) {
                    encoder.ping();
                }
                continue;
            }
        };
        idle = false;
        let mut turns = GATHER_TURNS;
        loop {
            match next {
                Some(Ok(message)) => encoder.message(message),
                end => {
                    end.and_then(Result::err).inspect(|status| encoder.error(status.message()));
                    write(&mut socket, &mut encoder, &mut ticks).await?;
                    return tokio::time::timeout(SILENCE_TIMEOUT, socket.shutdown()).await?;
                }
            }
            let mut ready = (encoder.len() < BATCH_BYTES).then(|| outgoing.next().now_or_never()).flatten();
            while ready.is_none() && turns > 0 && encoder.len() < GATHER_BYTES {
                turns -= 1;
                let_ready_tasks_run().await;
                ready = outgoing.next().now_or_never();
            }
            let Some(ready) = ready else { break };
            next = ready;
        }
    }
}

/// Goes to the back of the run queue. Tokio's `yield_now` would also wait for a poll of the sockets, which adds latency.
async fn let_ready_tasks_run() {
    let mut has_yielded = false;
    std::future::poll_fn(|cx| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Polls `step` until it is ready, or fails once it has been blocked for [`SILENCE_TIMEOUT`].
async fn unless_blocked<T>(
    ticks: &mut Interval,
    mut step: impl FnMut(&mut Context<'_>) -> Poll<io::Result<T>>,
) -> io::Result<T> {
    let mut blocked_ticks = 0;
    std::future::poll_fn(|cx| {
        loop {
            if let Poll::Ready(result) = step(cx) {
                return Poll::Ready(result);
            }
            ready!(ticks.poll_tick(cx));
            blocked_ticks += 1;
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

async fn write(socket: &mut WriteHalf<Box<dyn Socket>>, encoder: &mut Encoder, ticks: &mut Interval) -> io::Result<()> {
    while encoder.len() > 0 {
        let written = unless_blocked(ticks, |cx| {
            let mut slices = [IoSlice::new(&[]); MAX_SLICES];
            let used = encoder.slices(&mut slices);
            tokio::io::AsyncWrite::poll_write_vectored(Pin::new(&mut *socket), cx, &slices[..used])
        });
        match written.await? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            bytes => encoder.advance(bytes),
        }
    }
    unless_blocked(ticks, |cx| tokio::io::AsyncWrite::poll_flush(Pin::new(&mut *socket), cx)).await
}

impl<M: Message> Incoming<M> {
    fn poll_message(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<M>, String>> {
        loop {
            if let Some(message) = self.decoder.next().map_err(|error| error.to_string())? {
                return Poll::Ready(Ok(Some(message)));
            }
            let read = pin!(self.socket.read_buf(&mut self.decoder.space())).poll(cx);
            match read.map_err(|error| error.to_string())? {
                Poll::Ready(0) if self.decoder.is_between_frames() => return Poll::Ready(Ok(None)),
                Poll::Ready(0) => {
                    return Poll::Ready(Err(String::from("the connection closed in the middle of a frame")));
                }
                Poll::Ready(_) => self.silent_ticks = 0,
                Poll::Pending if self.blocked.poll_unpin(cx) == Poll::Ready(Ok(())) => {
                    return Poll::Ready(Err(format!("nothing could be sent for {SILENCE_TIMEOUT:?}")));
                }
                Poll::Pending => {
                    ready!(self.ticks.poll_tick(cx));
                    self.silent_ticks += 1;
                    if self.silent_ticks > SILENT_TICKS {
                        return Poll::Ready(Err(format!("nothing was received for {SILENCE_TIMEOUT:?}")));
                    }
                }
            }
        }
    }
}

impl<M: Message> Stream for Incoming<M> {
    type Item = Result<M, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.open.is_none() {
            return Poll::Ready(None);
        }
        let next = ready!(self.poll_message(cx)).map_err(Status::unavailable).transpose();
        if !matches!(next, Some(Ok(_))) {
            self.open = None;
        }
        Poll::Ready(next)
    }
}
