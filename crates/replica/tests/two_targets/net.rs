//! The network between two target hosts and three pools, as relays with individually injected
//! faults.
//!
//! ```text
//! host A --r-A-0--> pool 0 --r-0-1--> pool 1     one relay for each pair of client and pool: a unix socket
//! host B --r-B-0-->        --r-0-2--> pool 2     that forwards bytes to and from the pool's socket
//! ```
//!
//! A relay keeps reading while it delays bytes, so the sender cannot detect the delay. Bytes that
//! were read are delivered even if the sender has closed the connection since. This is how an old
//! target's write arrives after a takeover.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use ballast_api::PoolId;
use ballast_api::control::{Peer, PeerTable};
use ballast_rpc::Endpoint;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{mpsc, watch};

use crate::support::Group;

pub const POOLS: usize = 3;
pub const HOSTS: usize = 2;
/// The clients' names in relay paths. Each has one character, so that all paths have the same
/// length.
const CLIENTS: [&str; POOLS + HOSTS] = ["0", "1", "2", "A", "B"];

/// A fault that lasts until the relay is healed.
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// Existing connections are closed, and new ones are refused.
    Cut,
    /// Bytes to the pool are delayed, on existing and new connections.
    HoldUp,
    /// Bytes from the pool are delayed.
    HoldDown,
    /// Bytes are delayed in both directions.
    Hold,
    /// Bytes to the pool are delayed on existing connections; new connections work.
    FreezeUp,
    /// Existing connections are closed for the client, and the bytes that it sent reach the pool
    /// when the relay is healed. New connections work.
    Orphan,
}

pub const FAULTS: [Fault; 6] =
    [Fault::Cut, Fault::HoldUp, Fault::HoldDown, Fault::Hold, Fault::FreezeUp, Fault::Orphan];

/// The faults of one connection. A relay also has a gate for its next connection.
#[derive(Clone, Copy, Default)]
struct Gate {
    hold_up: bool,
    hold_down: bool,
    /// The client's end is closed.
    orphan: bool,
    cut: bool,
}

struct Relay {
    next: Mutex<Gate>,
    connections: Mutex<Vec<watch::Sender<Gate>>>,
    /// Bytes to the pool that were delayed and then delivered.
    late: AtomicU64,
}

/// All relays of one group.
pub struct Net {
    relays: Vec<Arc<Relay>>,
    dir: PathBuf,
    pools: Vec<PoolId>,
}

impl Net {
    /// Restarts a group's pools with relays between them and in front of them.
    pub async fn around(group: &mut Group) -> Self {
        for node in &mut group.nodes {
            node.stop().await;
        }
        let dir = group.dir.path().to_owned();
        let mut relays = Vec::new();
        for client in 0..CLIENTS.len() {
            for (pool, node) in group.nodes.iter().enumerate() {
                let Endpoint::Unix(to) = node.endpoint.clone() else { panic!("test pools listen on unix sockets") };
                // A pool's leader hint names its own relay, which must be rewritten to the target's
                // relay.
                let rename = (client >= POOLS).then(|| (socket(&dir, pool, 0), socket(&dir, client, 0)));
                let rename = rename.map(|(from, to)| (without_pool(&from), without_pool(&to)));
                relays.push(Relay::start(&socket(&dir, client, pool), to, rename));
            }
        }
        let pools = group.nodes.iter().map(|node| node.id).collect();
        let net = Self { relays, dir, pools };
        for node in &mut group.nodes {
            node.start().await;
        }
        for (client, node) in group.nodes.iter().enumerate() {
            let peer = |(pool, at): (PoolId, Endpoint)| Peer { pool: pool.to_bytes(), endpoint: at.to_string() };
            let peers = net.endpoints(client).into_iter().map(peer).collect();
            node.control().await.set_peers(PeerTable { peers }).await.unwrap();
        }
        net
    }

    /// The relays through which a client reaches the pools.
    fn endpoints(&self, client: usize) -> Vec<(PoolId, Endpoint)> {
        let endpoint = |(n, pool): (usize, &PoolId)| (*pool, Endpoint::Unix(socket(&self.dir, client, n)));
        self.pools.iter().enumerate().map(endpoint).collect()
    }

    /// The relays through which a target on `host` reaches the pools.
    pub fn endpoints_for_host(&self, host: usize) -> Vec<(PoolId, Endpoint)> {
        self.endpoints(POOLS + host)
    }

    pub fn number(&self, pool: PoolId) -> Option<usize> {
        self.pools.iter().position(|known| *known == pool)
    }

    pub fn inject_at_host(&self, host: usize, pool: usize, fault: Fault) {
        self.relays[(POOLS + host) * POOLS + pool].inject(fault);
    }

    pub fn inject_between_pools(&self, from: usize, to: usize, fault: Fault) {
        self.relays[from * POOLS + to].inject(fault);
    }

    pub fn heal_hosts(&self) {
        self.relays[POOLS * POOLS..].iter().for_each(|relay| relay.heal());
    }

    pub fn heal_pools(&self) {
        self.relays[..POOLS * POOLS].iter().for_each(|relay| relay.heal());
    }

    /// Bytes of targets that reached a pool late.
    pub fn late_bytes(&self) -> u64 {
        self.relays[POOLS * POOLS..].iter().map(|relay| relay.late.load(Ordering::Relaxed)).sum()
    }
}

fn socket(dir: &Path, client: usize, pool: usize) -> PathBuf {
    dir.join(format!("r-{}-{pool}", CLIENTS[client]))
}

fn without_pool(path: &Path) -> Vec<u8> {
    let mut bytes = path.as_os_str().as_encoded_bytes().to_vec();
    bytes.pop();
    bytes
}

/// Replaces a path with another of the same length. A path that is split across two reads is left
/// unchanged, and the target then uses the pool's relay.
fn rename(bytes: &mut [u8], from: &[u8], to: &[u8]) {
    let mut at = 0;
    while let Some(found) = bytes[at..].windows(from.len()).position(|window| window == from) {
        bytes[at + found..at + found + from.len()].copy_from_slice(to);
        at += found + from.len();
    }
}

impl Relay {
    fn start(at: &Path, to: PathBuf, rename: Option<(Vec<u8>, Vec<u8>)>) -> Arc<Self> {
        let listener = UnixListener::bind(at).unwrap();
        let relay = Arc::new(Self { next: Mutex::default(), connections: Mutex::default(), late: AtomicU64::new(0) });
        let this = relay.clone();
        // This task and those that it spawns end with the test's runtime.
        tokio::spawn(async move {
            while let Ok((near, _)) = listener.accept().await {
                let gate = *this.next.lock().unwrap();
                if gate.cut {
                    continue;
                }
                let Ok(far) = UnixStream::connect(&to).await else { continue };
                this.connect(gate, near, far, rename.clone());
            }
        });
        relay
    }

    fn connect(self: &Arc<Self>, gate: Gate, near: UnixStream, far: UnixStream, rename: Option<(Vec<u8>, Vec<u8>)>) {
        let (change, gate) = watch::channel(gate);
        self.connections.lock().unwrap().push(change);
        let ((near_read, near_write), (far_read, far_write)) = (near.into_split(), far.into_split());
        let (up, buffered_up) = mpsc::unbounded_channel();
        let (down, buffered_down) = mpsc::unbounded_channel();
        tokio::spawn(read_into_buffer(near_read, up, None, gate.clone(), |gate| gate.cut || gate.orphan));
        tokio::spawn(read_into_buffer(far_read, down, rename, gate.clone(), |gate| gate.cut));
        let relay = self.clone();
        let late = move |bytes| _ = relay.late.fetch_add(bytes as u64, Ordering::Relaxed);
        tokio::spawn(deliver(buffered_up, far_write, gate.clone(), |gate| gate.hold_up, |gate| gate.cut, late));
        tokio::spawn(deliver(
            buffered_down,
            near_write,
            gate,
            |gate| gate.hold_down,
            |gate| gate.cut || gate.orphan,
            |_| (),
        ));
    }

    fn inject(&self, fault: Fault) {
        let change = |gate: &mut Gate| match fault {
            Fault::Cut => gate.cut = true,
            Fault::HoldUp | Fault::FreezeUp => gate.hold_up = true,
            Fault::HoldDown => gate.hold_down = true,
            Fault::Hold => (gate.hold_up, gate.hold_down) = (true, true),
            Fault::Orphan => (gate.hold_up, gate.orphan) = (true, true),
        };
        if matches!(fault, Fault::FreezeUp | Fault::Orphan) {
            *self.next.lock().unwrap() = Gate::default();
        } else {
            change(&mut self.next.lock().unwrap());
        }
        let mut connections = self.connections.lock().unwrap();
        connections.retain(|connection| !connection.is_closed());
        connections.iter().for_each(|connection| connection.send_modify(change));
    }

    fn heal(&self) {
        *self.next.lock().unwrap() = Gate::default();
        let heal = |gate: &mut Gate| (gate.hold_up, gate.hold_down) = (false, false);
        self.connections.lock().unwrap().iter().for_each(|connection| connection.send_modify(heal));
    }
}

/// Reads bytes as they arrive, whether or not they can be delivered.
async fn read_into_buffer(
    mut from: OwnedReadHalf,
    to: mpsc::UnboundedSender<Vec<u8>>,
    names: Option<(Vec<u8>, Vec<u8>)>,
    mut gate: watch::Receiver<Gate>,
    ended: fn(&Gate) -> bool,
) {
    let mut buffer = vec![0; 64 << 10];
    loop {
        let count = tokio::select! {
            // Read pending bytes before handling a close.
            biased;
            count = from.read(&mut buffer) => count.unwrap_or(0),
            _ = gate.wait_for(ended) => return,
        };
        if count == 0 {
            return;
        }
        let mut bytes = buffer[..count].to_vec();
        if let Some((old, new)) = &names {
            rename(&mut bytes, old, new);
        }
        if to.send(bytes).is_err() {
            return;
        }
    }
}

/// Delivers the buffered bytes whenever the gate is open.
async fn deliver(
    mut from: mpsc::UnboundedReceiver<Vec<u8>>,
    mut to: OwnedWriteHalf,
    mut gate: watch::Receiver<Gate>,
    held: fn(&Gate) -> bool,
    ended: fn(&Gate) -> bool,
    late: impl Fn(usize),
) {
    loop {
        let bytes = tokio::select! {
            bytes = from.recv() => bytes,
            _ = gate.wait_for(ended) => return,
        };
        let Some(bytes) = bytes else { break };
        let was_held = held(&gate.borrow());
        if gate.wait_for(|gate| ended(gate) || !held(gate)).await.is_ok_and(|gate| ended(&gate)) {
            return;
        }
        let written = tokio::select! {
            written = to.write_all(&bytes) => written,
            _ = gate.wait_for(ended) => return,
        };
        if written.is_err() {
            return;
        }
        if was_held {
            late(bytes.len());
        }
    }
    _ = to.shutdown().await;
}
