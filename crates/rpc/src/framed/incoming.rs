//! The receiving half of a connection, which also reports why the connection has ended.

use std::io;
use std::marker::PhantomData;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::future::Fuse;
use futures_util::{FutureExt, Stream};
use tokio::io::{AsyncReadExt, ReadHalf};
use tokio::sync::oneshot;
use tokio::time::Interval;
use tonic::Status;

use super::codec::Decoder;
use super::liveness::{SILENCE_TIMEOUT, SILENT_TICKS, ticks};
use super::message::Message;
use super::sender::Sender;
use crate::socket::Socket;

/// How long queued messages may still be sent after the incoming half has ended.
const LINGER: Duration = Duration::from_secs(1);

/// The messages from the other side. The connection closes shortly after this ends or is dropped.
pub struct Incoming<M> {
    socket: ReadHalf<Box<dyn Socket>>,
    decoder: Decoder,
    ticks: Interval,
    silent_ticks: u32,
    /// `None` once the stream has ended.
    open: Option<oneshot::Sender<()>>,
    /// Fires when the peer has stopped reading. It may well go on sending pings.
    blocked: Fuse<oneshot::Receiver<()>>,
    message: PhantomData<M>,
}

pub(super) fn split<In: Message, Out: Message>(
    socket: Box<dyn Socket>,
    greeting: &[u8],
) -> (Sender<Out>, Incoming<In>) {
    let ((socket, writer), (open, closed)) = (tokio::io::split(socket), oneshot::channel());
    let (report_blocked, blocked) = oneshot::channel();
    let (sender, sending) = Sender::new(writer, greeting);
    tokio::spawn(async move {
        let linger = async {
            _ = closed.await;
            tokio::time::sleep(LINGER).await;
        };
        // Any other failed write also fails the next read, which reports it.
        tokio::select! {
            biased;
            sent = sending => {
                if sent.is_err_and(|error| error.kind() == io::ErrorKind::TimedOut) {
                    _ = report_blocked.send(());
                }
            }
            () = linger => {}
        }
    });
    let incoming = Incoming {
        socket,
        decoder: Decoder::default(),
        ticks: ticks(),
        silent_ticks: 0,
        open: Some(open),
        blocked: blocked.fuse(),
        message: PhantomData,
    };
    (sender, incoming)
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
