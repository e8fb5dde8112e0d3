//! A TCP connection with or without TLS.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;
use tonic::transport::server::Connected;

use super::Caller;

/// rustls reads 4 KiB at a time, which would be more than one system call per block.
const READ_BUFFER: usize = 64 << 10;
/// Plaintext that is encrypted before a write to the socket.
const WRITE_BUFFER: usize = 256 << 10;

pub(super) fn buffered(socket: TcpStream) -> BufReader<TcpStream> {
    BufReader::with_capacity(READ_BUFFER, socket)
}

pub(crate) enum Stream {
    /// `trusted`: opened while TLS was optional. Such a connection may carry streams that are already
    /// authorized, so it is reset once TLS is required.
    Plain {
        socket: TcpStream,
        trusted: bool,
    },
    Tls(Box<TlsStream<BufReader<TcpStream>>>),
}

impl Stream {
    pub(super) fn plain(socket: TcpStream) -> Self {
        Self::Plain { socket, trusted: !super::is_required() }
    }

    pub(super) fn tls(stream: impl Into<TlsStream<BufReader<TcpStream>>>) -> Self {
        let mut stream = stream.into();
        match &mut stream {
            TlsStream::Client(client) => client.get_mut().1.set_buffer_limit(Some(WRITE_BUFFER)),
            TlsStream::Server(server) => server.get_mut().1.set_buffer_limit(Some(WRITE_BUFFER)),
        }
        Self::Tls(Box::new(stream))
    }

    fn writer(self: Pin<&mut Self>) -> Pin<&mut (dyn AsyncWrite + Unpin)> {
        Pin::new(match self.get_mut() {
            Self::Plain { socket, .. } => socket,
            Self::Tls(stream) => stream,
        })
    }
}

impl Connected for Stream {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        match self {
            Self::Plain { .. } => Caller::PLAINTEXT,
            Self::Tls(stream) => Caller::certified(stream.get_ref().1.peer_certificates().and_then(<[_]>::first)),
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain { trusted: true, .. } if super::is_required() => {
                Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionReset, "TLS is now required")))
            }
            Self::Plain { socket, .. } => Pin::new(socket).poll_read(cx, buf),
            Self::Tls(stream) => Pin::new(stream).poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.writer().poll_write(cx, buf)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.writer().poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writer().poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writer().poll_shutdown(cx)
    }
}
