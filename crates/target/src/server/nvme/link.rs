//! A [`Queue`] on its socket.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::pin;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;

use crate::nvme::pdu::Output;
use crate::nvme::queue::{Queue, Request};
use crate::server::reason::EndReason;
use crate::server::writer::Writer;

pub(super) struct Link {
    pub(super) queue: Queue,
    pub(super) writer: Writer<Output>,
    pub(super) peer: SocketAddr,
    pub(super) local: SocketAddr,
    stream: TcpStream,
}

impl Link {
    pub(super) fn new(stream: TcpStream, peer: SocketAddr) -> Self {
        Self { queue: Queue::new(), writer: Writer::new(), peer, local: stream.local_addr().unwrap_or(peer), stream }
    }

    pub(super) fn collect_output(&mut self) {
        while let Some(output) = self.queue.next_output() {
            self.writer.push_frame(output);
        }
    }

    pub(super) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), EndReason>> {
        self.collect_output();
        self.writer.poll_flush(cx, &mut self.stream).map_err(EndReason::Io)
    }

    pub(super) async fn flush(&mut self) -> Result<(), EndReason> {
        poll_fn(|cx| self.poll_flush(cx)).await
    }

    /// Reads once, and parses the input.
    pub(super) fn poll_input(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), EndReason>> {
        if ready!(pin!(self.stream.read_buf(self.queue.space())).poll(cx))? == 0 {
            return Poll::Ready(Err(EndReason::ClosedByInitiator));
        }
        let parsed = self.queue.parse(Instant::now());
        if parsed.is_err() {
            // Tell the host why, unless that means waiting.
            _ = self.poll_flush(cx);
        }
        Poll::Ready(parsed.map_err(EndReason::Nvme))
    }

    /// Sends all output, then waits for a command. It is safe to cancel.
    pub(super) async fn next_request(&mut self) -> Result<Request, EndReason> {
        loop {
            self.queue.admit(0);
            self.flush().await?;
            match self.queue.take() {
                Some(request) => return Ok(request),
                None => poll_fn(|cx| self.poll_input(cx)).await?,
            }
        }
    }
}
