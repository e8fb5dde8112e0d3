//! Which addresses may connect. No I/O.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use crate::login::Secret;
use crate::probe::ClientState;
use crate::records::Clients;

/// The name of a node, held for as long as the connection of a login is open.
pub(super) type Presence = Arc<str>;

struct Login {
    peer: IpAddr,
    secret: Secret,
    presence: Presence,
}

pub(super) struct Admissions {
    clients: Clients,
    /// The latest login of each node. Its secret is valid in `clients`.
    logins: BTreeMap<String, Login>,
}

impl Admissions {
    pub(super) fn new(clients: Clients) -> Self {
        Self { clients, logins: BTreeMap::new() }
    }

    pub(super) fn set_clients(&mut self, clients: Clients) {
        self.logins.retain(|_, login| clients.node_with(&login.secret).is_some());
        self.clients = clients;
    }

    /// Admits `peer` instead of the node's previous address. Returns the node, unless the secret is unknown.
    pub(super) fn log_in(&mut self, peer: IpAddr, secret: &Secret) -> Option<Presence> {
        let node = self.clients.node_with(secret)?;
        let presence = self.logins.get(node).map_or_else(|| node.into(), |login| login.presence.clone());
        self.logins.insert(node.to_owned(), Login { peer, secret: secret.clone(), presence: presence.clone() });
        Some(presence)
    }

    /// The address to forward the peer's connections from, if it is admitted.
    pub(super) fn source_for(&self, peer: IpAddr) -> Option<Ipv4Addr> {
        self.clients.address_for(&self.logins.values().find(|login| login.peer == peer)?.secret)
    }

    pub(super) fn state_of(&self, id: &str) -> ClientState {
        let is_open = |login: &Login| Arc::strong_count(&login.presence) > 1;
        match self.clients.node_with_id(id) {
            None => ClientState::Unknown,
            Some(node) if self.clients.fence_of(node).is_some() => ClientState::Fenced,
            Some(node) if self.logins.get(node).is_some_and(is_open) => ClientState::Alive,
            Some(_) => ClientState::Silent,
        }
    }
}
