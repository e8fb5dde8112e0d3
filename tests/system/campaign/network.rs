//! Carries the traffic between pools over TCP, through relays that can stall or close its connections.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Result, ensure};
use ballast_api::control::{Empty, Peer, PeerTable};
use ballast_rpc::Endpoint;
use ballast_rpc::control::{self, CHANGE_TIMEOUT};
use ballast_rpc::tls::Role;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UnixStream};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{Notify, watch};

use super::preload::preload;

/// The numbers of the sending and the receiving pool.
type Direction = (usize, usize);

/// Stands for the pool that connects over the storage network, where all peers of a pool use the same address.
const STORAGE: usize = usize::MAX;

#[derive(Default)]
struct Links {
    stalled: watch::Sender<BTreeSet<Direction>>,
    reset: Notify,
    bytes: AtomicU64,
    storage_bytes: AtomicU64,
}

pub(crate) struct Network {
    runtime: Runtime,
    links: Arc<Links>,
    sockets: Vec<PathBuf>,
    /// By the pool that connects, and then by its peer.
    relays: Vec<Vec<SocketAddr>>,
    /// Each pool's relay on the storage network; empty without one.
    storage: Vec<SocketAddr>,
}

impl Network {
    pub(crate) fn start(data_dir: &Path, pools: usize, has_storage: bool) -> Result<Self> {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let sockets: Vec<_> = (0..pools).map(|pool| data_dir.join(format!("run/pool-{pool}.sock"))).collect();
        let links = Arc::<Links>::default();
        let listen = |from, to: usize| {
            let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0"))?;
            let address = listener.local_addr();
            let (links, socket) = (links.clone(), sockets[to].clone());
            runtime.spawn(async move {
                while let Ok((stream, _)) = listener.accept().await {
                    tokio::spawn(links.clone().relay(stream, socket.clone(), (from, to)));
                }
            });
            address
        };
        let relays =
            (0..pools).map(|from| (0..pools).map(|to| listen(from, to)).collect()).collect::<io::Result<_>>()?;
        let on_storage = if has_storage { pools } else { 0 };
        let storage = (0..on_storage).map(|to| listen(STORAGE, to)).collect::<io::Result<_>>()?;
        Ok(Self { runtime, links, sockets, relays, storage })
    }

    pub(crate) fn has_storage(&self) -> bool {
        !self.storage.is_empty()
    }

    /// Puts the pools that `up` starts on the storage network, if there is one.
    pub(crate) fn configure(&self, up: &mut Command) -> Result<()> {
        if self.has_storage() {
            preload(up, "storageport")?.env("BALLAST_STORAGE_NETWORK", "127.0.0.0/8");
        }
        for (pool, relay) in self.storage.iter().enumerate() {
            up.env(format!("STORAGEPORT_{pool}"), relay.port().to_string());
        }
        Ok(())
    }

    /// Points every pool at the relays. The supervisor undoes that when a pool restarts.
    pub(crate) fn attach(&self) -> Result<()> {
        let endpoints: Vec<_> = self.sockets.iter().cloned().map(Endpoint::Unix).collect();
        let mut ids = Vec::new();
        for endpoint in &endpoints {
            let status = async |channel| control::pool(channel).status(Empty {}).await;
            ids.push(self.runtime.block_on(control::call(Role::Pool, endpoint, CHANGE_TIMEOUT, status))?.pool);
        }
        for (endpoint, relays) in endpoints.iter().zip(&self.relays) {
            let peers =
                ids.iter().zip(relays).map(|(id, relay)| Peer { pool: id.clone(), endpoint: relay.to_string() });
            let set = async |channel| control::pool(channel).set_peers(PeerTable { peers: peers.collect() }).await;
            self.runtime.block_on(control::call(Role::Pool, endpoint, CHANGE_TIMEOUT, set))?;
        }
        Ok(())
    }

    /// Holds back the bytes in these directions until [`Self::heal`].
    pub(crate) fn stall(&self, directions: impl IntoIterator<Item = Direction>) {
        self.links.stalled.send_modify(|stalled| stalled.extend(directions));
    }

    /// Holds back the connections to these pools on the storage network until [`Self::heal`].
    pub(crate) fn stall_storage(&self, pools: impl IntoIterator<Item = usize>) {
        self.stall(pools.into_iter().flat_map(|pool| [(STORAGE, pool), (pool, STORAGE)]));
    }

    pub(crate) fn heal(&self) {
        self.links.stalled.send_modify(BTreeSet::clear);
    }

    /// Closes every connection, and drops the bytes in flight.
    pub(crate) fn reset(&self) {
        self.links.reset.notify_waiters();
    }

    /// Fails unless each network has carried traffic.
    pub(crate) fn check_use(&self) -> Result<()> {
        let primary = self.links.bytes.load(Ordering::Relaxed);
        let storage = self.links.storage_bytes.load(Ordering::Relaxed);
        println!("campaign: relayed {} MiB, and {} MiB on the storage network", primary >> 20, storage >> 20);
        ensure!(primary > 0, "the pools did not use the relays");
        ensure!(storage > 0 || !self.has_storage(), "the pools did not use the storage network");
        Ok(())
    }
}

impl Links {
    async fn relay(self: Arc<Self>, client: TcpStream, socket: PathBuf, (from, to): Direction) -> io::Result<()> {
        client.set_nodelay(true)?;
        let (from_client, to_client) = client.into_split();
        let (from_server, to_server) = UnixStream::connect(socket).await?.into_split();
        tokio::select! {
            result = self.forward(from_client, to_server, (from, to)) => result,
            result = self.forward(from_server, to_client, (to, from)) => result,
            () = self.reset.notified() => Ok(()),
        }
    }

    async fn forward(
        &self,
        mut reader: impl AsyncRead + Unpin,
        mut writer: impl AsyncWrite + Unpin,
        direction: Direction,
    ) -> io::Result<()> {
        let (mut buffer, mut stalled) = (vec![0; 64 << 10], self.stalled.subscribe());
        let is_storage = direction.0 == STORAGE || direction.1 == STORAGE;
        let bytes = if is_storage { &self.storage_bytes } else { &self.bytes };
        loop {
            let len = reader.read(&mut buffer).await?;
            _ = stalled.wait_for(|stalled| !stalled.contains(&direction)).await;
            if len == 0 {
                return Ok(());
            }
            writer.write_all(&buffer[..len]).await?;
            bytes.fetch_add(len as u64, Ordering::Relaxed);
        }
    }
}
