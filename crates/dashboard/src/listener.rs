//! Connects axum to the shared accept loop.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use axum::serve::Listener;
use ballast_rpc::accept::{Acceptor, Connection, Limits};
use tokio::net::{TcpListener, TcpStream};

/// A browser opens at most six.
const MAX_CONNECTIONS: usize = 128;
/// From accepting a connection to the start of its first response.
const FIRST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct LimitedListener(Acceptor<TcpListener>);

impl LimitedListener {
    pub(crate) fn new(listener: TcpListener) -> Self {
        Self(Acceptor::new(listener, Limits::auxiliary("dashboard", MAX_CONNECTIONS, FIRST_RESPONSE_TIMEOUT)))
    }
}

impl Listener for LimitedListener {
    type Io = Connection<TcpStream>;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Self::Io, SocketAddr) {
        let ((socket, peer), slot) = self.0.accept().await;
        (Connection::http1(socket, slot), peer)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.listener().local_addr()
    }
}
