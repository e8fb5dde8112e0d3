//! The listening sockets of both protocols, which share one set of limits.

use std::io;
use std::net::SocketAddr;
use std::task::{Context, Poll};

use ballast_api::Frontend;
use ballast_rpc::accept::Listen;
use rustix::net::sockopt;
use tokio::net::{TcpListener, TcpSocket, TcpStream};

/// As for [`TcpListener::bind`].
const BACKLOG: u32 = 128;

pub(super) struct Portal {
    pub(super) frontend: Frontend,
    /// The bound address, with port 0 replaced by the assigned port.
    pub(super) address: SocketAddr,
    listener: TcpListener,
}

impl Portal {
    /// Binds the portals of one protocol. If one network has lost its address, the other paths must still work, and that
    /// portal works again when its address returns. An error comes with its address.
    pub(super) async fn bind_all(
        frontend: Frontend,
        addresses: &[SocketAddr],
    ) -> Result<Vec<Self>, (SocketAddr, io::Error)> {
        let results = futures_util::future::join_all(addresses.iter().map(TcpListener::bind)).await;
        let has_path = results.iter().any(Result::is_ok);
        let open = |result: io::Result<TcpListener>, address| {
            let listener = match result {
                Err(error) if has_path && error.kind() == io::ErrorKind::AddrNotAvailable => bind_absent(address)?,
                result => result?,
            };
            Ok(Self { frontend, address: listener.local_addr()?, listener })
        };
        results.into_iter().zip(addresses).map(|(result, at)| open(result, *at).map_err(|error| (*at, error))).collect()
    }
}

fn bind_absent(address: SocketAddr) -> io::Result<TcpListener> {
    tracing::warn!(%address, "this machine lacks the portal's address; the portal will work once it has it");
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    // Linux applies this option to both families.
    sockopt::set_ip_freebind(&socket, true)?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

impl Listen for Portal {
    type Socket = (Frontend, TcpStream, SocketAddr);

    fn poll_accept(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Self::Socket>> {
        Listen::poll_accept(&mut self.listener, cx).map_ok(|(stream, peer)| (self.frontend, stream, peer))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_absent_address_is_bound_only_beside_one_that_exists() {
        // The second is reserved for documentation (RFC 5737). Nothing is sent to it.
        let addresses = ["127.0.0.1:0", "192.0.2.1:0"].map(|address| address.parse().unwrap());
        let portals = Portal::bind_all(Frontend::Iscsi, &addresses).await.unwrap();
        assert_eq!(Vec::from_iter(portals.iter().map(|portal| portal.address.ip())), addresses.map(|it| it.ip()));
        if TcpListener::bind(addresses[1]).await.is_err() {
            assert!(Portal::bind_all(Frontend::Iscsi, &addresses[1..]).await.is_err());
        }
    }
}
