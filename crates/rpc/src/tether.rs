//! Ends a set of connections at once, including gRPC channels that other tasks still hold.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use futures_util::future::{BoxFuture, Either, select};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Notify;

use crate::socket::Socket;

/// A cancellation signal. Clones share it, and a cut is permanent.
#[derive(Clone, Debug, Default)]
pub struct Tether(Arc<State>);

/// Not a `watch` channel, which draws on the runtime's random numbers and so would change simulated runs.
#[derive(Debug, Default)]
struct State {
    is_cut: AtomicBool,
    waiters: Notify,
}

impl Tether {
    /// Fails the tethered connections, and cancels the guarded work.
    pub fn cut(&self) {
        self.0.is_cut.store(true, Ordering::SeqCst);
        self.0.waiters.notify_waiters();
    }

    /// Whether any clone was cut.
    pub fn is_cut(&self) -> bool {
        self.0.is_cut.load(Ordering::SeqCst)
    }

    /// Runs `work`. `None` if the tether is cut first.
    pub async fn guard<F: Future>(&self, work: F) -> Option<F::Output> {
        let (cut, work) = (pin!(self.clone().wait()), pin!(work));
        match select(cut, work).await {
            Either::Left(_) => None,
            Either::Right((output, _)) => Some(output),
        }
    }

    async fn wait(self) {
        // It receives `notify_waiters` from its creation on, so no cut falls between the check and the wait.
        let notified = self.0.waiters.notified();
        if !self.is_cut() {
            notified.await;
        }
    }

    pub(crate) fn attach(&self, socket: Box<dyn Socket>) -> Tethered {
        Tethered { socket, tether: self.clone(), cut: Box::pin(self.clone().wait()) }
    }
}

/// A socket that fails once its tether is cut. One task must both read and write it.
pub(crate) struct Tethered {
    socket: Box<dyn Socket>,
    tether: Tether,
    cut: BoxFuture<'static, ()>,
}

impl Tethered {
    fn checked(&mut self, cx: &mut Context<'_>) -> io::Result<Pin<&mut Box<dyn Socket>>> {
        // The flag keeps a finished future from being polled again.
        if self.tether.is_cut() || self.cut.as_mut().poll(cx).is_ready() {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        Ok(Pin::new(&mut self.socket))
    }
}

impl AsyncRead for Tethered {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.get_mut().checked(cx)?.poll_read(cx, buf)
    }
}

impl AsyncWrite for Tethered {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().checked(cx)?.poll_write(cx, buf)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().checked(cx)?.poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().checked(cx)?.poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().checked(cx)?.poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn a_cut_wakes_a_blocked_writer_and_fails_all_later_use() {
        let tether = Tether::default();
        let (near, mut far) = tokio::io::duplex(1);
        let mut socket = tether.attach(Box::new(near));
        let writer =
            tokio::spawn(async move { socket.write_all(b"abcd").await.is_err() && socket.read_u8().await.is_err() });
        assert_eq!(tether.guard(far.read_u8()).await.unwrap().unwrap(), b'a');
        tokio::task::yield_now().await;
        tether.cut();
        assert!(writer.await.unwrap());
        assert_eq!(tether.guard(std::future::ready(1)).await, None);
    }
}
