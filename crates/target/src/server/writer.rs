//! The send queue of a connection. Queued PDUs are batched into vectored writes.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::AsyncWrite;

use crate::iscsi::digest::Digests;
use crate::iscsi::framing::WirePdu;
use crate::iscsi::pdu::OutPdu;
use crate::nvme::pdu::Output;

/// The most slices in one vectored write. 32 responses with header and data need 64.
const MAX_SLICES: usize = 128;

/// Encoded bytes: a header, shared data and a trailer.
pub(super) trait Frame {
    fn pieces(&self) -> [&[u8]; 3];

    fn size(&self) -> usize {
        self.pieces().iter().map(|piece| piece.len()).sum()
    }
}

impl Frame for WirePdu {
    fn pieces(&self) -> [&[u8]; 3] {
        Self::pieces(self)
    }
}

impl Frame for Output {
    fn pieces(&self) -> [&[u8]; 3] {
        Self::pieces(self)
    }
}

/// PDUs that have not been fully written to the socket.
pub(super) struct Writer<F = WirePdu> {
    queue: VecDeque<F>,
    /// Bytes of the first PDU that are already sent.
    sent: usize,
    bytes: usize,
    /// Total bytes written to the socket.
    written: u64,
    digests: Digests,
}

impl Writer {
    pub(super) fn set_digests(&mut self, digests: Digests) {
        self.digests = digests;
    }

    pub(super) fn push(&mut self, pdu: OutPdu) {
        self.push_frame(WirePdu::new(pdu, self.digests));
    }
}

impl<F: Frame> Writer<F> {
    pub(super) fn new() -> Self {
        Self { queue: VecDeque::new(), sent: 0, bytes: 0, written: 0, digests: Digests::default() }
    }

    pub(super) fn push_frame(&mut self, frame: F) {
        self.bytes += frame.size();
        self.queue.push_back(frame);
    }

    /// Bytes queued and not yet written.
    pub(super) fn backlog(&self) -> usize {
        self.bytes
    }

    /// The stream offset up to which the socket has accepted data.
    pub(super) fn written(&self) -> u64 {
        self.written
    }

    /// The stream offset of the end of the last queued PDU.
    pub(super) fn end(&self) -> u64 {
        self.written + self.bytes as u64
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Writes until the queue is empty or the socket full.
    pub(super) fn poll_flush<W: AsyncWrite + Unpin>(
        &mut self,
        cx: &mut Context<'_>,
        socket: &mut W,
    ) -> Poll<io::Result<()>> {
        while !self.queue.is_empty() {
            let n = {
                let mut slices = [IoSlice::new(&[]); MAX_SLICES];
                let mut used = 0;
                let mut skip = self.sent;
                for pdu in &self.queue {
                    if used + 3 > MAX_SLICES {
                        break;
                    }
                    for piece in pdu.pieces() {
                        let cut = skip.min(piece.len());
                        skip -= cut;
                        if cut < piece.len() {
                            slices[used] = IoSlice::new(&piece[cut..]);
                            used += 1;
                        }
                    }
                }
                ready!(Pin::new(&mut *socket).poll_write_vectored(cx, &slices[..used]))?
            };
            if n == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.advance(n);
        }
        Poll::Ready(Ok(()))
    }

    fn advance(&mut self, n: usize) {
        self.bytes -= n;
        self.written += n as u64;
        self.sent += n;
        while let Some(first) = self.queue.front().map(F::size)
            && self.sent >= first
        {
            self.sent -= first;
            self.queue.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use proptest::prelude::*;
    use std::task::Waker;

    /// A socket that accepts at most `step` bytes per write.
    struct ShortWriter {
        received: Vec<u8>,
        step: usize,
    }

    impl AsyncWrite for ShortWriter {
        fn poll_write(mut self: Pin<&mut Self>, _: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
            let n = buf.len().min(self.step);
            self.received.extend_from_slice(&buf[..n]);
            Poll::Ready(Ok(n))
        }

        fn poll_write_vectored(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            bufs: &[IoSlice<'_>],
        ) -> Poll<io::Result<usize>> {
            let mut left = self.step;
            for buf in bufs {
                let taken = buf.len().min(left);
                self.received.extend_from_slice(&buf[..taken]);
                left -= taken;
            }
            Poll::Ready(Ok(self.step - left))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    proptest! {
        #[test]
        fn partial_writes_lose_and_repeat_nothing(
            lens in prop::collection::vec(0usize..3000, 1..100), step in 1usize..9000, header: bool, data: bool,
        ) {
            let digests = Digests { header, data };
            let mut writer = Writer::new();
            writer.set_digests(digests);
            let mut expected = Vec::new();
            for (i, len) in lens.iter().enumerate() {
                let pdu = OutPdu::new([i as u8; 48], Bytes::from(vec![!(i as u8); *len]));
                expected.extend(WirePdu::new(pdu.clone(), digests).pieces().concat());
                writer.push(pdu);
            }
            prop_assert_eq!((writer.backlog(), writer.written(), writer.end()), (expected.len(), 0, expected.len() as u64));
            let mut socket = ShortWriter { received: Vec::new(), step };
            let done = writer.poll_flush(&mut Context::from_waker(Waker::noop()), &mut socket);
            prop_assert!(matches!(done, Poll::Ready(Ok(()))));
            prop_assert!(socket.received == expected && writer.is_empty() && writer.backlog() == 0);
            prop_assert_eq!((writer.written(), writer.end()), (expected.len() as u64, expected.len() as u64));
        }
    }
}
