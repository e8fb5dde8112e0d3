//! Separates framed streams from gRPC connections, by their first byte.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::{Stream, StreamExt};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tonic::transport::server::Connected;

use super::{Call, MAGIC, SILENCE_TIMEOUT, Socket};
use crate::tls::Caller;

/// Accepts or drops a call. It must not block.
pub type Handler = Arc<dyn Fn(Call) + Send + Sync>;

/// Passes framed streams to `handler`, and yields all other connections. Greetings are read
/// concurrently, so a silent client delays no other.
pub(crate) fn route<S: Socket>(
    sockets: impl Stream<Item = io::Result<S>>,
    caller_of: fn(&S) -> Caller,
    handler: Handler,
) -> impl Stream<Item = io::Result<Peeked<S>>> {
    let routed = sockets.map(move |socket| {
        let handler = Arc::clone(&handler);
        async move {
            let mut socket = match socket {
                Ok(socket) => socket,
                Err(error) => return Some(Err(error)),
            };
            let caller = caller_of(&socket);
            let identify = async move {
                let first = socket.read_u8().await.ok()?;
                if first != MAGIC[0] {
                    return Some(Ok(Peeked { first: Some(first), socket, caller }));
                }
                handler(Call::read(first, Box::new(socket), caller).await.ok()?);
                None
            };
            tokio::time::timeout(SILENCE_TIMEOUT, identify).await.ok()?
        }
    });
    routed.buffer_unordered(usize::MAX).filter_map(std::future::ready)
}

/// A connection whose first byte has been read, and is returned again.
pub(crate) struct Peeked<S> {
    first: Option<u8>,
    socket: S,
    caller: Caller,
}

impl<S> Connected for Peeked<S> {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        self.caller.clone()
    }
}

impl<S: Socket> AsyncRead for Peeked<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.first.take_if(|_| buf.remaining() > 0) {
            Some(first) => {
                buf.put_slice(&[first]);
                Poll::Ready(Ok(()))
            }
            None => Pin::new(&mut self.socket).poll_read(cx, buf),
        }
    }
}

impl<S: Socket> AsyncWrite for Peeked<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
