//! Listening sockets and gRPC server settings.

use std::future::Future;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use tokio::net::{TcpListener, UnixListener};
use tonic::transport::server::{Connected, Router, Server};

use crate::accept::{Acceptor, Connection, Limits};
use crate::endpoint::{CONNECTION_WINDOW, STREAM_WINDOW};
use crate::framed::{Handler, route};
use crate::tls::Caller;
use crate::{Endpoint, EndpointError};

/// Largest HTTP/2 frame we accept: a whole 128 KiB write with its headers, instead of nine frames of 16 KiB.
const MAX_FRAME: u32 = 1 << 20;

/// Keepalive pings detect a client that is frozen or has lost its host, and so never closes its connection.
const PING_INTERVAL: Duration = Duration::from_secs(5);
/// A connection is closed if a ping is not acknowledged within this time.
const PING_TIMEOUT: Duration = Duration::from_secs(3);

/// A pool has a connection from each target that it leads, and a few from each peer.
const DATA_CONNECTIONS: usize = 16_384;
const CONTROL_CONNECTIONS: usize = 256;
/// For TLS, and then the HTTP/2 preface or the greeting of a framed stream.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Calls in flight on one connection. Further ones wait.
const MAX_STREAMS: u32 = 1024;

/// A gRPC server whose flow-control windows and frames are sized for block payloads.
pub fn server() -> Server {
    Server::builder()
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(MAX_FRAME)
        .max_concurrent_streams(MAX_STREAMS)
        .http2_keepalive_interval(Some(PING_INTERVAL))
        .http2_keepalive_timeout(Some(PING_TIMEOUT))
        .tcp_nodelay(true)
}

/// A bound socket.
pub enum Listener {
    /// A unix socket; its file is removed when the server ends.
    Unix(UnixListener, PathBuf),
    /// A TCP socket.
    Tcp(TcpListener),
}

impl Listener {
    /// Binds to the endpoint, replacing any stale socket file. The caller must hold a lock which guarantees that no
    /// other process is serving there.
    pub async fn bind(endpoint: &Endpoint) -> Result<Self, EndpointError> {
        let failed = |source| EndpointError::Listen { endpoint: endpoint.to_string(), source };
        match endpoint {
            Endpoint::Unix(path) => {
                match std::fs::remove_file(path) {
                    Err(error) if error.kind() != ErrorKind::NotFound => return Err(failed(error)),
                    Ok(()) | Err(_) => {}
                }
                Ok(Self::Unix(UnixListener::bind(path).map_err(failed)?, path.clone()))
            }
            Endpoint::Tcp(address) => Ok(Self::Tcp(TcpListener::bind(address).await.map_err(failed)?)),
        }
    }

    /// Serves gRPC until `stop` resolves and the open streams have ended.
    pub async fn serve(self, router: Router, stop: impl Future<Output = ()>) -> Result<(), tonic::transport::Error> {
        self.run(Limits::auxiliary("gRPC", CONTROL_CONNECTIONS, HANDSHAKE_TIMEOUT), router, Arc::new(drop), stop).await
    }

    /// Like [`Self::serve`], for a port that carries I/O. It passes framed streams to `framed`, and does
    /// not wait for those.
    pub async fn serve_with(
        self,
        router: Router,
        framed: Handler,
        stop: impl Future<Output = ()>,
    ) -> Result<(), tonic::transport::Error> {
        self.run(Limits::data("pool", DATA_CONNECTIONS, HANDSHAKE_TIMEOUT), router, framed, stop).await
    }

    async fn run(
        self,
        limits: Limits,
        router: Router,
        framed: Handler,
        stop: impl Future<Output = ()>,
    ) -> Result<(), tonic::transport::Error> {
        match self {
            Self::Unix(listener, path) => {
                let sockets = Acceptor::new(listener, limits).into_stream();
                let sockets = sockets.map(|(socket, slot)| Ok(Connection::rpc(socket, slot, true)));
                let result = router.serve_with_incoming_shutdown(route(sockets, |_| Caller::LOCAL, framed), stop).await;
                _ = std::fs::remove_file(path);
                result
            }
            Self::Tcp(listener) => {
                let sockets = crate::tls::incoming(Acceptor::new(listener, limits).into_stream()).map(Ok);
                let incoming = route(sockets, |connection| connection.socket().connect_info(), framed);
                router.serve_with_incoming_shutdown(incoming, stop).await
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

    use super::*;

    fn free_port(ip: IpAddr) -> std::io::Result<u16> {
        Ok(std::net::TcpListener::bind(SocketAddr::new(ip, 0))?.local_addr()?.port())
    }

    #[tokio::test]
    async fn listener_binds_ipv4_and_ipv6_wildcard_addresses() {
        let v4 = ("0.0.0.0", IpAddr::V4(Ipv4Addr::LOCALHOST), "127.0.0.1");
        let v6 = ("[::]", IpAddr::V6(Ipv6Addr::LOCALHOST), "[::1]");
        for (all, loopback, name) in [v4, v6] {
            let mut bound = None;
            for _ in 0..10 {
                // The host may lack IPv6, and another process may take the port.
                let Ok(port) = free_port(loopback) else { break };
                bound = Listener::bind(&format!("{all}:{port}").parse().unwrap()).await.ok().map(|bound| (port, bound));
                if bound.is_some() {
                    break;
                }
            }
            let Some((port, listener)) = bound else {
                assert!(free_port(loopback).is_err(), "{all} cannot be listened on");
                continue;
            };
            let Listener::Tcp(socket) = &listener else { panic!("{all}") };
            assert!(socket.local_addr().unwrap().ip().is_unspecified());
            // The client's handshake needs a response, so the server must be running.
            let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
            let router = server().add_routes(tonic::service::Routes::default());
            let serving = tokio::spawn(listener.serve(router, async move { _ = stopped.await }));
            let endpoint: Endpoint = format!("{name}:{port}").parse().unwrap();
            drop(endpoint.connect().await.unwrap());
            stop.send(()).unwrap();
            serving.await.unwrap().unwrap();
        }
    }
}
