//! The listening sockets of both protocols, which share one set of limits.

use std::io;
use std::net::SocketAddr;
use std::task::{Context, Poll};

use ballast_api::Frontend;
use ballast_rpc::accept::Listen;
use tokio::net::{TcpListener, TcpStream};

pub(super) struct Portal {
    pub(super) frontend: Frontend,
    /// The bound address, with port 0 replaced by the assigned port.
    pub(super) address: SocketAddr,
    listener: TcpListener,
}

impl Portal {
    pub(super) async fn bind(frontend: Frontend, address: SocketAddr) -> io::Result<Self> {
        let listener = TcpListener::bind(address).await?;
        Ok(Self { frontend, address: listener.local_addr()?, listener })
    }
}

impl Listen for Portal {
    type Socket = (Frontend, TcpStream, SocketAddr);

    fn poll_accept(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Self::Socket>> {
        Listen::poll_accept(&mut self.listener, cx).map_ok(|(stream, peer)| (self.frontend, stream, peer))
    }
}
