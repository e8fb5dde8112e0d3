//! Accepts logins, and forwards the NFS connections of admitted addresses to nfs-ganesha.

use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use ballast_rpc::accept::{Acceptor, Limits, Slot};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use rustix::net::sockopt;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

use super::admissions::Admissions;
use super::watchdog::Probes;
use crate::login::{ACCEPTED, HEARTBEAT, REFUSED, SECRET_BYTES, Secret, TIMEOUT};
use crate::probe::{self, ClientState, OBSERVATION};
use crate::records::{Clients, MAX_CLIENTS};

/// Per port. A node has at most 16 connections, with the mount option `nconnect`.
const MAX_CONNECTIONS: usize = 20 * MAX_CLIENTS;
/// After a move, a node's NFS client often connects before its plugin has logged in.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(3);
const BUFFER_BYTES: usize = 256 << 10;
/// Ends the connection of a node that has gone.
const PEER_TIMEOUT: Duration = Duration::from_secs(60);

const _: () = assert!(
    HEARTBEAT.as_millis() + TIMEOUT.as_millis() < OBSERVATION.as_millis(),
    "a probe must outlast a dead node's login"
);

pub(super) struct Gate {
    admissions: watch::Sender<Admissions>,
    ganesha: SocketAddr,
    probes: Probes,
}

impl Gate {
    pub(super) fn new(clients: Clients, ganesha: SocketAddr, probes: Probes) -> Self {
        Self { admissions: watch::Sender::new(Admissions::new(clients)), ganesha, probes }
    }

    /// Closes the connections of nodes that are no longer listed.
    pub(super) fn set_clients(&self, clients: Clients) {
        self.admissions.send_modify(|admissions| admissions.set_clients(clients));
    }

    pub(super) async fn serve(&self, logins: TcpListener, connections: TcpListener) -> Infallible {
        let logins = Acceptor::new(logins, Limits::auxiliary("NFS login", MAX_CONNECTIONS, ADMISSION_TIMEOUT));
        let connections = Acceptor::new(connections, Limits::data("NFS", MAX_CONNECTIONS, ADMISSION_TIMEOUT));
        tokio::select! {
            never = serve_each(logins, |stream, peer, slot| self.login(stream, peer, slot)) => never,
            never = serve_each(connections, |stream, peer, slot| self.connection(stream, peer, slot)) => never,
        }
    }

    async fn login(&self, mut stream: TcpStream, peer: IpAddr, mut slot: Slot) -> io::Result<()> {
        let mut text = [0; SECRET_BYTES];
        slot.guard(stream.read_exact(&mut text)).await??;
        let text = String::from_utf8_lossy(&text);
        if let Some(id) = text.strip_prefix(probe::PREFIX) {
            slot.set_anonymous();
            let state = slot.guard(self.observe(id)).await?;
            return timeout(PEER_TIMEOUT, stream.write_u8(state as u8)).await?;
        }
        // Ends the login soon after the node stops acknowledging. A live one would have given up by then.
        sockopt::set_tcp_user_timeout(&stream, TIMEOUT.as_millis().try_into().unwrap_or(u32::MAX))?;
        let secret: Secret = text.parse().map_err(io::Error::other)?;
        let mut node = None;
        self.admissions.send_if_modified(|admissions| {
            node = admissions.log_in(peer, &secret);
            node.is_some()
        });
        if let Some(node) = node {
            slot.set_trusted();
            info!(%node, %peer, "admitted");
            while self.admissions.borrow().source_for(peer).is_some() {
                timeout(PEER_TIMEOUT, stream.write_u8(ACCEPTED)).await??;
                sleep(HEARTBEAT).await;
            }
        }
        timeout(PEER_TIMEOUT, stream.write_u8(REFUSED)).await?
    }

    async fn observe(&self, id: &str) -> ClientState {
        let mut admissions = self.admissions.subscribe();
        let is_fenced = |now: &Admissions| now.state_of(id) == ClientState::Fenced;
        if admissions.borrow().state_of(id) == ClientState::Unknown {
            return ClientState::Unknown;
        }
        let confirmation = async {
            _ = admissions.wait_for(is_fenced).await;
            self.probes.await_success().await;
        };
        let is_confirmed = timeout(OBSERVATION, confirmation).await.is_ok();
        match self.admissions.borrow().state_of(id) {
            ClientState::Fenced if !is_confirmed => ClientState::Unknown,
            state => state,
        }
    }

    async fn connection(&self, stream: TcpStream, peer: IpAddr, mut slot: Slot) -> io::Result<()> {
        let mut admissions = self.admissions.subscribe();
        _ = slot.guard(async { admissions.wait_for(|now| now.source_for(peer).is_some()).await.is_ok() }).await;
        let Some(source) = admissions.borrow().source_for(peer) else {
            warn!(%peer, "refused an NFS connection: no node has logged in from this address");
            return Ok(());
        };
        slot.set_trusted();
        tokio::select! {
            biased;
            _ = admissions.wait_for(|now| now.source_for(peer) != Some(source)) => Ok(()),
            result = self.forward(stream, source) => result,
        }
    }

    async fn forward(&self, mut client: TcpStream, source: Ipv4Addr) -> io::Result<()> {
        let socket = TcpSocket::new_v4()?;
        socket.bind((source, 0).into())?;
        let mut server = timeout(PEER_TIMEOUT, socket.connect(self.ganesha)).await??;
        server.set_nodelay(true)?;
        let ((from_client, mut to_client), (mut from_server, mut to_server)) = (client.split(), server.split());
        let mut from_client = BufReader::with_capacity(BUFFER_BYTES, from_client);
        let responses = async {
            let mut buffer = vec![0; BUFFER_BYTES];
            while let length @ 1.. = from_server.read(&mut buffer).await? {
                self.probes.await_verdict().await;
                to_client.write_all(&buffer[..length]).await?;
            }
            Ok(())
        };
        tokio::select! {
            result = tokio::io::copy_buf(&mut from_client, &mut to_server) => result.map(drop),
            result = responses => result,
        }
    }
}

async fn serve_each<F>(mut acceptor: Acceptor<TcpListener>, serve: impl Fn(TcpStream, IpAddr, Slot) -> F) -> Infallible
where
    F: Future<Output = io::Result<()>>,
{
    let mut open = FuturesUnordered::new();
    loop {
        tokio::select! {
            Some(result) = open.next() => {
                if let Err(error) = result {
                    debug!(%error, "connection failed");
                }
            }
            ((stream, peer), slot) = acceptor.accept() => match configure(stream) {
                Ok(stream) => open.push(serve(stream, peer.ip().to_canonical(), slot)),
                Err(error) => warn!(%error, "cannot configure a connection"),
            },
        }
    }
}

fn configure(stream: TcpStream) -> io::Result<TcpStream> {
    sockopt::set_socket_keepalive(&stream, true)?;
    sockopt::set_tcp_keepidle(&stream, PEER_TIMEOUT / 2)?;
    sockopt::set_tcp_keepintvl(&stream, PEER_TIMEOUT / 6)?;
    sockopt::set_tcp_user_timeout(&stream, PEER_TIMEOUT.as_millis().try_into().unwrap_or(u32::MAX))?;
    Ok(stream)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::login::{Login, LoginError};

    /// Responds to each connection with its source address, and keeps it open.
    async fn ganesha(listener: TcpListener) {
        let mut open = Vec::new();
        loop {
            let (mut stream, peer) = listener.accept().await.unwrap();
            let IpAddr::V4(peer) = peer.ip() else { panic!() };
            stream.write_u32(peer.into()).await.unwrap();
            open.push(stream);
        }
    }

    async fn connect(from: [u8; 4], to: SocketAddr) -> (TcpStream, Option<Ipv4Addr>) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((from, 0).into()).unwrap();
        let mut stream = socket.connect(to).await.unwrap();
        let source = stream.read_u32().await.ok().map(Ipv4Addr::from);
        (stream, source)
    }

    #[tokio::test]
    async fn only_the_address_of_a_login_is_forwarded_and_only_while_its_node_is_listed() {
        let bind = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (logins, connections, upstream) = (bind().await, bind().await, bind().await);
        let [login, nfs, server] = [&logins, &connections, &upstream].map(|listener| listener.local_addr().unwrap());
        let (mut clients, secret) = (Clients::default(), Secret::generate());
        clients.add("a", false, Some(&secret)).unwrap();
        let gate = Gate::new(clients, server, Probes::default());
        let test = async {
            assert!(matches!(Login::open(login, &Secret::generate()).await, Err(LoginError::Refused)));
            drop(Login::open(login, &secret).await.unwrap());
            let (mut stream, source) = connect([127, 0, 0, 1], nfs).await;
            assert_eq!(source, Some(Ipv4Addr::new(127, 1, 0, 1)));

            gate.set_clients(Clients::default());
            assert_eq!(stream.read(&mut [0]).await.unwrap(), 0);
            assert!(matches!(Login::open(login, &secret).await, Err(LoginError::Refused)));
        };
        let stranger = async { assert_eq!(connect([127, 0, 0, 9], nfs).await.1, None) };
        tokio::select! {
            _ = async { tokio::join!(gate.serve(logins, connections), ganesha(upstream)) } => unreachable!(),
            _ = async { tokio::join!(test, stranger) } => {}
        }
    }

    #[tokio::test]
    async fn idle_sockets_do_not_keep_a_node_from_logging_in() {
        let bind = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (logins, connections, upstream) = (bind().await, bind().await, bind().await);
        let [login, server] = [&logins, &upstream].map(|listener| listener.local_addr().unwrap());
        let (mut clients, secret) = (Clients::default(), Secret::generate());
        clients.add("a", false, Some(&secret)).unwrap();
        let gate = Gate::new(clients, server, Probes::default());
        let test = async {
            let mut idle = Vec::new();
            for _ in 0..300 {
                idle.push(TcpStream::connect(login).await.unwrap());
            }
            Login::open(login, &secret).await.map(drop)
        };
        tokio::select! {
            never = gate.serve(logins, connections) => match never {},
            result = test => result.unwrap(),
        }
    }

    #[tokio::test]
    async fn a_probe_tells_live_from_silent_nodes_and_confirms_a_fence_only_while_the_volume_responds() {
        let bind = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (logins, connections, upstream) = (bind().await, bind().await, bind().await);
        let [login, nfs, server] = [&logins, &connections, &upstream].map(|listener| listener.local_addr().unwrap());
        let (mut clients, secret, probes) = (Clients::default(), Secret::generate(), Probes::default());
        clients.add("a", false, Some(&secret)).unwrap();
        let id = clients.id_of("a").unwrap().to_owned();
        let gate = Gate::new(clients.clone(), server, probes.clone());
        let state = async || probe::send(login, &id).await.unwrap();
        let test = async {
            assert_eq!(probe::send(login, &"0".repeat(id.len())).await.unwrap(), ClientState::Unknown);
            let open = Login::open(login, &secret).await.unwrap();
            let (mut stream, _) = connect([127, 0, 0, 1], nfs).await;
            assert_eq!(state().await, ClientState::Alive);
            drop(open);
            assert_eq!(state().await, ClientState::Silent);

            clients.fence("a", &Default::default());
            gate.set_clients(clients);
            assert_eq!(stream.read(&mut [0]).await.unwrap(), 0);
            assert!(matches!(Login::open(login, &secret).await, Err(LoginError::Refused)));
            assert_eq!(state().await, ClientState::Unknown);
            let volume = async {
                loop {
                    sleep(Duration::from_millis(10)).await;
                    probes.record_success();
                }
            };
            tokio::select! {
                () = volume => unreachable!(),
                state = state() => assert_eq!(state, ClientState::Fenced),
            }
        };
        tokio::select! {
            _ = async { tokio::join!(gate.serve(logins, connections), ganesha(upstream)) } => unreachable!(),
            () = test => {}
        }
    }
}
