//! How the operator asks a server about a client, before and after fencing it.
//!
//! In place of a secret, it sends `?` and the client's id to the login port. The server responds with one byte.
//! A probe changes nothing.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::login::{SECRET_BYTES, TIMEOUT};

pub(crate) const PREFIX: &str = "?";
pub(crate) const ID_BYTES: usize = SECRET_BYTES - PREFIX.len();
/// How long the server watches a client. It lets a live node find a server that has just started.
pub(crate) const OBSERVATION: Duration = Duration::from_secs(5);

/// What a server knows of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[repr(u8)]
pub enum ClientState {
    /// Its node acknowledges heartbeats.
    Alive = b'A',
    /// It does not.
    Silent = b'S',
    /// The server forwards none of its requests, and the volume has responded since.
    Fenced = b'F',
    /// The id is not listed, or requests from before the fence may still wait for the volume.
    Unknown = b'U',
}

/// Asks about the client with this [id](crate::records::Clients::id_of).
pub async fn send(server: SocketAddr, id: &str) -> io::Result<ClientState> {
    let mut stream = timeout(TIMEOUT, TcpStream::connect(server)).await??;
    stream.write_all(format!("{PREFIX}{id}").as_bytes()).await?;
    let response = timeout(OBSERVATION + TIMEOUT, stream.read_u8()).await??;
    let known = [ClientState::Alive, ClientState::Silent, ClientState::Fenced];
    Ok(known.into_iter().find(|state| *state as u8 == response).unwrap_or(ClientState::Unknown))
}
