//! TCP between simulated hosts. Bytes move only in [`Network::deliver`]; a fault delays them.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io;

use ballast_rpc::Endpoint;
use futures_util::FutureExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// The most bytes that are read from a socket at once.
const CHUNK: usize = 16 << 10;
/// Anything with a block of payload is larger.
const SMALL: usize = 4000;

pub(crate) fn endpoint(host: usize) -> Endpoint {
    Endpoint::Tcp(format!("host{host}.invalid:1"))
}

/// What is wrong with one direction between two hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkFault {
    Cut,
    /// Large packets are lost, which stalls the connection that sent one.
    DropsLarge,
    /// Bytes per millisecond, for each connection.
    Narrow(u64),
}

struct Connection {
    hosts: [usize; 2],
    /// The far ends of the client's and the server's socket.
    ends: [DuplexStream; 2],
    /// What each side has sent and the other has not received.
    in_flight: [Vec<u8>; 2],
}

#[derive(Default)]
pub(crate) struct Network {
    /// The host whose code is running.
    pub current: Cell<usize>,
    /// By sender and receiver.
    pub faults: RefCell<BTreeMap<(usize, usize), LinkFault>>,
    /// The size of each socket buffer.
    buffer: usize,
    /// Hosts without power. They do not even reset connections.
    silent: RefCell<BTreeSet<usize>>,
    listeners: RefCell<BTreeMap<usize, UnboundedSender<DuplexStream>>>,
    connections: RefCell<Vec<Connection>>,
}

impl ballast_rpc::sim::Network for Network {
    fn connect(&self, host: &str) -> io::Result<DuplexStream> {
        let to = host.trim_matches(|c: char| !c.is_ascii_digit()).parse().unwrap();
        let ((client, near), (server, far)) = (duplex(self.buffer), duplex(self.buffer));
        let accepted = self.listeners.borrow().get(&to).is_some_and(|listener| listener.send(server).is_ok());
        if !accepted && !self.silent.borrow().contains(&to) {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let connection =
            Connection { hosts: [self.current.get(), to], ends: [near, far], in_flight: Default::default() };
        self.connections.borrow_mut().push(connection);
        Ok(client)
    }
}

impl Network {
    pub(crate) fn new(buffer: usize) -> Self {
        Self { buffer, ..Self::default() }
    }

    pub(crate) fn listen(&self, host: usize) -> UnboundedReceiver<DuplexStream> {
        self.reset(host);
        self.silent.borrow_mut().remove(&host);
        let (sender, incoming) = unbounded_channel();
        self.listeners.borrow_mut().insert(host, sender);
        incoming
    }

    /// Breaks a host's connections and drops what is in flight.
    pub(crate) fn reset(&self, host: usize) {
        self.connections.borrow_mut().retain(|connection| !connection.hosts.contains(&host));
    }

    pub(crate) fn silence(&self, host: usize) {
        self.silent.borrow_mut().insert(host);
    }

    /// Applies a fault to both directions between `host` and each of `others`.
    pub(crate) fn disturb(&self, host: usize, others: impl IntoIterator<Item = usize>, fault: LinkFault) {
        let pairs = others.into_iter().flat_map(|other| [(host, other), (other, host)]);
        self.faults.borrow_mut().extend(pairs.map(|pair| (pair, fault)));
    }

    /// Delivers what `from` has sent in `millis`, on the connections that `is_delayed` does not pick.
    pub(crate) fn deliver(&self, from: usize, millis: u64, mut is_delayed: impl FnMut() -> bool) {
        let (faults, silent) = (self.faults.borrow(), self.silent.borrow());
        self.connections.borrow_mut().retain_mut(|connection| {
            let Some(side) = connection.hosts.iter().position(|host| *host == from) else { return true };
            let to = connection.hosts[1 - side];
            let fault = faults.get(&(from, to)).copied();
            fault == Some(LinkFault::Cut)
                || silent.contains(&to)
                || is_delayed()
                || connection.carry(side, fault, millis)
        });
    }
}

impl Connection {
    /// Returns `false` if the sender has closed the connection.
    fn carry(&mut self, side: usize, fault: Option<LinkFault>, millis: u64) -> bool {
        let mut budget = if let Some(LinkFault::Narrow(rate)) = fault { (rate * millis) as usize } else { usize::MAX };
        let bytes = &mut self.in_flight[side];
        while budget > 0 {
            if bytes.is_empty() {
                bytes.reserve(CHUNK);
                match self.ends[side].read_buf(bytes).now_or_never() {
                    Some(Ok(1..)) => {}
                    Some(_) => return false,
                    None => break,
                }
            }
            if fault == Some(LinkFault::DropsLarge) && bytes.len() > SMALL {
                break;
            }
            let Some(written) = self.ends[1 - side].write(&bytes[..bytes.len().min(budget)]).now_or_never() else {
                break;
            };
            // A closed socket discards what it is sent.
            let count = written.unwrap_or(bytes.len());
            budget = budget.saturating_sub(count);
            bytes.drain(..count);
        }
        true
    }
}
