//! The server's side of a handshake.

use std::io;
use std::time::Duration;

use futures_util::StreamExt as _;
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use super::stream::{Stream, buffered};

/// The first byte of a TLS handshake record (RFC 8446, section 5.1). HTTP/2 starts with `P`.
const HANDSHAKE: u8 = 0x16;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Handshakes run concurrently, so a silent client delays nobody else.
pub(crate) fn incoming(
    sockets: impl futures_util::Stream<Item = io::Result<TcpStream>>,
) -> impl futures_util::Stream<Item = io::Result<Stream>> {
    let accepted = sockets.map(async |socket| {
        let socket = match socket {
            Ok(socket) => socket,
            Err(error) => return Some(Err(error)),
        };
        let peer = socket.peer_addr().ok();
        let result = tokio::time::timeout(HANDSHAKE_TIMEOUT, accept(socket)).await.ok()?;
        result.inspect_err(|error| tracing::debug!(?peer, %error, "TLS handshake failed")).ok().map(Ok)
    });
    accepted.buffer_unordered(usize::MAX).filter_map(std::future::ready)
}

async fn accept(socket: TcpStream) -> io::Result<Stream> {
    let Some(credentials) = super::current() else { return Ok(Stream::plain(socket)) };
    let mut first = [0];
    socket.peek(&mut first).await?;
    if first != [HANDSHAKE] {
        return Ok(Stream::plain(socket));
    }
    TlsAcceptor::from(credentials.server.clone()).accept(buffered(socket)).await.map(Stream::tls)
}
