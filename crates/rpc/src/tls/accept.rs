//! The server's side of a handshake.

use std::io;

use futures_util::StreamExt as _;
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use super::stream::{Stream, buffered};
use crate::accept::{Connection, Slot};

/// The first byte of a TLS handshake record (RFC 8446, section 5.1). HTTP/2 starts with `P`.
const HANDSHAKE: u8 = 0x16;

/// Handshakes run concurrently, so a silent client delays nobody else. Their slots bound their number.
pub(crate) fn incoming(
    sockets: impl futures_util::Stream<Item = ((TcpStream, std::net::SocketAddr), Slot)>,
) -> impl futures_util::Stream<Item = Connection<Stream>> {
    let accepted = sockets.map(async |((socket, peer), mut slot)| {
        let result = slot.guard(accept(socket)).await.ok()?;
        let stream = result.inspect_err(|error| tracing::debug!(%peer, %error, "TLS handshake failed")).ok()?;
        let authorized = !matches!(stream, Stream::Plain { trusted: false, .. });
        Some(Connection::rpc(stream, slot, authorized))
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
