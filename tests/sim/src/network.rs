//! TCP between simulated hosts. Bytes move only in [`Network::deliver`]; a partition delays them.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io;

use ballast_rpc::Endpoint;
use futures_util::FutureExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

pub(crate) fn endpoint(host: usize) -> Endpoint {
    Endpoint::Tcp(format!("host{host}.invalid:1"))
}

struct Connection {
    hosts: [usize; 2],
    /// The far ends of the client's and the server's socket.
    ends: [DuplexStream; 2],
}

#[derive(Default)]
pub(crate) struct Network {
    /// The host whose code is running.
    pub current: Cell<usize>,
    /// Directions in which nothing is delivered.
    pub cuts: RefCell<BTreeSet<(usize, usize)>>,
    /// Hosts without power. They do not even reset connections.
    silent: RefCell<BTreeSet<usize>>,
    listeners: RefCell<BTreeMap<usize, UnboundedSender<DuplexStream>>>,
    connections: RefCell<Vec<Connection>>,
}

impl ballast_rpc::sim::Network for Network {
    fn connect(&self, host: &str) -> io::Result<DuplexStream> {
        let to = host.trim_matches(|c: char| !c.is_ascii_digit()).parse().unwrap();
        let ((client, near), (server, far)) = (duplex(usize::MAX), duplex(usize::MAX));
        let accepted = self.listeners.borrow().get(&to).is_some_and(|listener| listener.send(server).is_ok());
        if !accepted && !self.silent.borrow().contains(&to) {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        self.connections.borrow_mut().push(Connection { hosts: [self.current.get(), to], ends: [near, far] });
        Ok(client)
    }
}

impl Network {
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

    /// Delivers what `from` has sent, on the connections that `is_delayed` does not pick.
    pub(crate) fn deliver(&self, from: usize, mut is_delayed: impl FnMut() -> bool) {
        let (cuts, silent) = (self.cuts.borrow(), self.silent.borrow());
        let mut bytes = Vec::with_capacity(16 << 10);
        self.connections.borrow_mut().retain_mut(|Connection { hosts, ends }| {
            let Some(side) = hosts.iter().position(|host| *host == from) else { return true };
            let to = hosts[1 - side];
            if cuts.contains(&(from, to)) || silent.contains(&to) || is_delayed() {
                return true;
            }
            while let Some(count) = ends[side].read_buf(&mut bytes).now_or_never() {
                if count.unwrap() == 0 {
                    return false;
                }
                _ = ends[1 - side].write_all(&bytes).now_or_never().unwrap();
                bytes.clear();
            }
            true
        });
    }
}
