//! A socket that fails once its slot has expired.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::opening::{Opening, Stage};
use super::slot::Slot;

/// An accepted socket, for a server that owns its sockets. It detects the end of the handshake from the traffic.
pub struct Connection<S> {
    socket: S,
    slot: Slot,
    opening: Opening,
}

impl<S> Connection<S> {
    /// For HTTP/1 without authentication. The handshake ends with the first response.
    pub fn http1(socket: S, slot: Slot) -> Self {
        Self { socket, slot, opening: Opening::Http1 }
    }

    /// For gRPC and framed streams. An `authorized` client is trusted from its first request.
    pub fn rpc(socket: S, slot: Slot, authorized: bool) -> Self {
        Self { socket, slot, opening: Opening::Rpc { authorized } }
    }

    pub(crate) fn socket(&self) -> &S {
        &self.socket
    }

    /// Updates the slot with the connection's stage, and registers for the slot's expiry.
    fn check(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        match self.opening.stage() {
            Stage::Handshake => {}
            Stage::Anonymous => self.slot.set_anonymous(),
            Stage::Trusted => self.slot.set_trusted(),
        }
        match self.slot.poll_expired(cx) {
            Poll::Ready(expired) => Err(expired.into()),
            Poll::Pending => Ok(()),
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Connection<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let read = Pin::new(&mut self.socket).poll_read(cx, buf);
        self.opening.on_read(&buf.filled()[before..]);
        self.check(cx)?;
        read
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Connection<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.opening.on_write();
        self.check(cx)?;
        Pin::new(&mut self.socket).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.opening.on_write();
        self.check(cx)?;
        Pin::new(&mut self.socket).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check(cx)?;
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check(cx)?;
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
