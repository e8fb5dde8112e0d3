//! Framed streams, which carry the `Volume` and `Peer` messages without HTTP/2.
//!
//! gRPC copies a payload twice on each side and passes it between several tasks. Here a payload is
//! sent from where it is, with a vectored write, and a large one is received directly into memory that is
//! aligned for direct I/O. The messages are the same protobuf types.
//!
//! A framed stream uses the gRPC port and its TLS settings. The client starts with a greeting that is
//! not an HTTP/2 preface. A server that does not know it, or refuses the caller, does not return the
//! greeting, and the client then uses gRPC.
//!
//! ```text
//! client:  MAGIC 24 | service 1 | sending pool 16 | frames ...
//! server:  MAGIC 24 | protocol version 4          | frames ...
//! ```

mod codec;
mod incoming;
mod liveness;
mod message;
mod route;
mod sender;
#[cfg(test)]
mod tests;

use std::io;
use std::time::Duration;

use ballast_api::PoolId;
use futures_util::{Stream, StreamExt};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::Status;

use crate::socket::Socket;
use crate::tls::Caller;
use crate::{Endpoint, EndpointError};
pub use incoming::Incoming;
use liveness::SILENCE_TIMEOUT;
pub use message::Message;
pub use route::Handler;
pub(crate) use route::route;
pub use sender::{Closed, Sender};

/// As long as the HTTP/2 preface, so that a gRPC server rejects it without waiting for more.
const MAGIC: &[u8; 24] = b"ballast framed stream 1\n";

/// The service that a client requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Service {
    /// A target's stream to a volume's leader.
    Volume,
    /// The Raft messages from this pool.
    Peer(PoolId),
}

impl Service {
    fn encode(self) -> [u8; 17] {
        let mut bytes = [0; 17];
        if let Self::Peer(pool) = self {
            bytes[0] = 1;
            bytes[1..].copy_from_slice(pool.as_bytes());
        }
        bytes
    }

    fn decode([kind, pool @ ..]: [u8; 17]) -> Option<Self> {
        match kind {
            0 => Some(Self::Volume),
            1 => Some(Self::Peer(PoolId::from_bytes(pool))),
            _ => None,
        }
    }
}

/// A connection whose greeting the server has returned.
pub struct Connection {
    socket: Box<dyn Socket>,
    protocol: u32,
}

impl Connection {
    /// Connects to a pool within `dial_timeout`. `None` means that the caller must use gRPC, which
    /// either works or explains the failure.
    pub async fn open(
        endpoint: &Endpoint,
        service: Service,
        dial_timeout: Duration,
    ) -> Result<Option<Self>, EndpointError> {
        let dialed = tokio::time::timeout(dial_timeout, endpoint.dial()).await;
        let Ok(socket) = dialed.map_err(|_| EndpointError::TimedOut(dial_timeout))? else { return Ok(None) };
        let greeted = tokio::time::timeout(SILENCE_TIMEOUT, Self::greet(socket, service)).await;
        Ok(greeted.map_err(|_| EndpointError::TimedOut(SILENCE_TIMEOUT))?.ok())
    }

    async fn greet(mut socket: Box<dyn Socket>, service: Service) -> io::Result<Self> {
        socket.write_all(&[MAGIC.as_slice(), &service.encode()].concat()).await?;
        socket.flush().await?;
        let first = socket.read_u8().await?;
        read_magic(first, &mut socket).await?;
        Ok(Self { protocol: socket.read_u32_le().await?, socket })
    }

    /// The server's [`ballast_api::protocol`] version.
    pub fn protocol(&self) -> u32 {
        self.protocol
    }

    /// Returns the sender of requests, and the responses.
    pub fn split<Request: Message, Response: Message>(self) -> (Sender<Request>, Incoming<Response>) {
        incoming::split(self.socket, &[])
    }

    /// Sends `requests` from a new task, and returns the responses.
    pub fn start<Request: Message, Response: Message>(
        self,
        requests: impl Stream<Item = Request> + Send + Unpin + 'static,
    ) -> Incoming<Response> {
        forward(requests.map(Ok), self.split())
    }
}

/// A client's greeting. Dropping it refuses the client.
pub struct Call {
    socket: Box<dyn Socket>,
    service: Service,
    caller: Caller,
}

impl Call {
    /// Reads the greeting that starts with `first`.
    async fn read(first: u8, mut socket: Box<dyn Socket>, caller: Caller) -> io::Result<Self> {
        read_magic(first, &mut socket).await?;
        let mut service = [0; 17];
        socket.read_exact(&mut service).await?;
        Ok(Self { service: Service::decode(service).ok_or(io::ErrorKind::Unsupported)?, socket, caller })
    }

    /// The requested service.
    pub fn service(&self) -> Service {
        self.service
    }

    /// The client's identity. The handler must authorize it.
    pub fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Accepts the client. Returns the sender of responses, and the requests.
    pub fn split<Request: Message, Response: Message>(self) -> (Sender<Response>, Incoming<Request>) {
        incoming::split(self.socket, &[MAGIC.as_slice(), &ballast_api::protocol::CURRENT.to_le_bytes()].concat())
    }

    /// Sends `responses` from a new task, and returns the requests. An error ends the stream, and the
    /// client receives its message.
    pub fn accept<Request: Message, Response: Message>(
        self,
        responses: impl Stream<Item = Result<Response, Status>> + Send + Unpin + 'static,
    ) -> Incoming<Request> {
        forward(responses, self.split())
    }
}

fn forward<In, Out: Message>(
    outgoing: impl Stream<Item = Result<Out, Status>> + Send + 'static,
    (sender, incoming): (Sender<Out>, Incoming<In>),
) -> Incoming<In> {
    tokio::spawn(async move {
        let mut outgoing = std::pin::pin!(outgoing.take_until(sender.closed()));
        while let Some(next) = outgoing.next().await {
            tokio::task::coop::consume_budget().await;
            match next {
                Ok(message) => _ = sender.send(message).await,
                Err(status) => return sender.fail(status.message()),
            }
        }
    });
    incoming
}

/// The first byte is checked alone, because an HTTP/2 server may send fewer bytes than the rest.
async fn read_magic(first: u8, socket: &mut Box<dyn Socket>) -> io::Result<()> {
    let mut rest = [0; MAGIC.len() - 1];
    if first == MAGIC[0] {
        socket.read_exact(&mut rest).await?;
    }
    if rest == MAGIC[1..] { Ok(()) } else { Err(io::ErrorKind::InvalidData.into()) }
}
