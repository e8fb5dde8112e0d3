//! Which addresses may connect. No I/O.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use crate::login::Secret;
use crate::records::Clients;

pub(super) struct Admissions {
    clients: Clients,
    /// The latest login of each node. Its secret is valid in `clients`.
    logins: BTreeMap<String, (IpAddr, Secret)>,
}

impl Admissions {
    pub(super) fn new(clients: Clients) -> Self {
        Self { clients, logins: BTreeMap::new() }
    }

    pub(super) fn set_clients(&mut self, clients: Clients) {
        self.logins.retain(|_, (_, secret)| clients.node_with(secret).is_some());
        self.clients = clients;
    }

    /// Admits `peer` instead of the node's previous address. Returns the node, unless the secret is unknown.
    pub(super) fn log_in(&mut self, peer: IpAddr, secret: &Secret) -> Option<String> {
        let node = self.clients.node_with(secret)?.to_owned();
        self.logins.insert(node.clone(), (peer, secret.clone()));
        Some(node)
    }

    /// The address to forward the peer's connections from, if it is admitted.
    pub(super) fn source_for(&self, peer: IpAddr) -> Option<Ipv4Addr> {
        let (_, secret) = self.logins.values().find(|(address, _)| *address == peer)?;
        self.clients.address_for(secret)
    }
}
