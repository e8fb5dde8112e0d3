//! The client's side of a handshake.

use std::io;

use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::stream::{Stream, buffered};
use super::{Mode, Role};

/// Connects to `host:port`. With TLS, the server must prove that it has the role `server`.
pub(crate) async fn dial(address: &str, server: Role) -> io::Result<Stream> {
    let socket = connect(address).await?;
    let Some(credentials) = super::current().filter(|credentials| credentials.mode != Mode::Off) else {
        return Ok(Stream::plain(socket));
    };
    let name = ServerName::try_from(server.dns_name()).map_err(io::Error::other)?;
    match TlsConnector::from(credentials.client.clone()).connect(name, buffered(socket)).await {
        Ok(stream) => Ok(Stream::tls(stream)),
        Err(_) if credentials.mode == Mode::Permissive => {
            // Not `Stream::plain`: the mode may have changed during the handshake.
            connect(address).await.map(|socket| Stream::Plain { socket, trusted: true })
        }
        Err(error) => Err(io::Error::new(error.kind(), format!("TLS handshake failed: {error}"))),
    }
}

async fn connect(address: &str) -> io::Result<TcpStream> {
    let socket = TcpStream::connect(address).await?;
    socket.set_nodelay(true)?;
    Ok(socket)
}
