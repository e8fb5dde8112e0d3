//! The annotations of a shared volume's CStorVolume.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use ballast_api::k8s::attachments::Fence;
use ballast_api::k8s::records::Record;
use serde::{Deserialize, Serialize};

use crate::login::Secret;
use crate::probe::ID_BYTES;

/// Keeps the record far below Kubernetes' limit for annotations.
pub const MAX_CLIENTS: usize = 128;
/// Each repetition of a publish call returns a new secret, and the node may have an earlier one.
const MAX_SECRETS: usize = 4;
/// The second byte of a client's loopback address. nfs-ganesha grants access by it.
pub(crate) const WRITERS: u8 = 1;
pub(crate) const READERS: u8 = 2;

/// The nodes where the volume is published. The CSI controller writes this, and the operator adds fences.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Clients {
    nodes: BTreeMap<String, Client>,
    /// Slots are not reused until this wraps, so a new client never inherits a recovery record.
    last_slot: u16,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Client {
    slot: u16,
    read_only: bool,
    /// Of its secrets, oldest first. Every node can read this record.
    digests: Vec<String>,
    /// Present once a pod failover has taken its access. Only a detach removes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    fence: Option<Fence>,
    /// A fence moves the digests here, so that it also holds in programs that do not know of fences.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    revoked: Vec<String>,
}

impl Record for Clients {
    const KEY: &'static str = "openebs.io/nfs-clients";
}

/// Why a node cannot be added.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    /// The node is a client already, with the other kind of access.
    #[error("is published to this node with another access mode")]
    OtherMode,
    /// There are [`MAX_CLIENTS`] already.
    #[error("is already published to {MAX_CLIENTS} nodes")]
    Full,
    /// The node's pods are being failed over.
    #[error("has fenced this node, which must be detached first")]
    Fenced,
}

impl Client {
    fn address(&self) -> Ipv4Addr {
        let [high, low] = self.slot.to_be_bytes();
        Ipv4Addr::new(127, if self.read_only { READERS } else { WRITERS }, high, low)
    }
}

impl Clients {
    /// The names of the nodes, in order.
    pub fn nodes(&self) -> impl Iterator<Item = &str> {
        self.nodes.keys().map(String::as_str)
    }

    /// Whether no node needs the server.
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Adds the node if it is new, and lets it log in with `secret`, if there is one.
    pub fn add(&mut self, node: &str, read_only: bool, secret: Option<&Secret>) -> Result<(), Refusal> {
        let mut client = match self.nodes.get(node) {
            Some(client) if client.fence.is_some() => return Err(Refusal::Fenced),
            Some(client) if client.read_only != read_only => return Err(Refusal::OtherMode),
            Some(client) => client.clone(),
            None if self.nodes.len() >= MAX_CLIENTS => return Err(Refusal::Full),
            None => Client { slot: self.new_slot(), read_only, ..Client::default() },
        };
        client.digests.extend(secret.map(Secret::digest));
        client.digests.drain(..client.digests.len().saturating_sub(MAX_SECRETS));
        self.nodes.insert(node.to_owned(), client);
        Ok(())
    }

    /// Removes the nodes that `is_removed` selects.
    pub fn remove(&mut self, is_removed: impl Fn(&str) -> bool) {
        self.nodes.retain(|node, _| !is_removed(node));
    }

    /// Gives up the locks of a node that is dead, so that the next server does not wait for it to
    /// reclaim them. The node may log in again.
    pub fn expire(&mut self, node: &str) {
        if let Some(client) = self.nodes.get(node).cloned() {
            let slot = self.new_slot();
            self.nodes.insert(node.to_owned(), Client { slot, ..client });
        }
    }

    /// Revokes the node's secrets and [expires](Self::expire) it. Returns false if it is unknown or already fenced.
    pub fn fence(&mut self, node: &str, fence: &Fence) -> bool {
        let Some(client) = self.nodes.get_mut(node).filter(|client| client.fence.is_none()) else { return false };
        client.fence = Some(fence.clone());
        client.revoked = std::mem::take(&mut client.digests);
        self.expire(node);
        true
    }

    /// The failover that has fenced the node.
    pub fn fence_of(&self, node: &str) -> Option<&Fence> {
        self.nodes.get(node)?.fence.as_ref()
    }

    /// An id that no later attachment of the node has. `None` unless the node may log in.
    pub fn id_of(&self, node: &str) -> Option<&str> {
        self.nodes.get(node)?.digests.last().map(|digest| id_from(digest))
    }

    /// The node with this id, even if it is fenced.
    pub fn node_with_id(&self, id: &str) -> Option<&str> {
        let has_id = |client: &Client| client.digests.iter().chain(&client.revoked).any(|digest| id_from(digest) == id);
        self.nodes.iter().find(|(_, client)| has_id(client)).map(|(node, _)| node.as_str())
    }

    /// The node that may log in with this secret.
    pub fn node_with(&self, secret: &Secret) -> Option<&str> {
        self.find(secret).map(|(node, _)| node.as_str())
    }

    /// The loopback address from which the gate connects for the holder of this secret.
    pub(crate) fn address_for(&self, secret: &Secret) -> Option<Ipv4Addr> {
        self.find(secret).map(|(_, client)| client.address())
    }

    pub(crate) fn has_address(&self, address: IpAddr) -> bool {
        self.nodes.values().any(|client| client.address() == address.to_canonical())
    }

    fn find(&self, secret: &Secret) -> Option<(&String, &Client)> {
        let digest = secret.digest();
        self.nodes.iter().find(|(_, client)| client.digests.contains(&digest))
    }

    fn new_slot(&mut self) -> u16 {
        loop {
            self.last_slot = self.last_slot.wrapping_add(1);
            if self.nodes.values().all(|client| client.slot != self.last_slot) {
                return self.last_slot;
            }
        }
    }
}

fn id_from(digest: &str) -> &str {
    digest.get(..ID_BYTES).unwrap_or(digest)
}

/// The volume's server. The operator writes this.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct Server {
    /// The address of its Service. It never changes, because mounts refer to it.
    pub address: Option<IpAddr>,
    /// Whether it serves.
    pub state: ServerState,
    /// The node that has the volume attached for it.
    pub node: Option<String>,
    /// The number of nodes where the volume is published.
    pub clients: usize,
    /// Why it is blocked.
    pub problem: Option<String>,
}

/// The state of a server's pod.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ServerState {
    /// No node needs it.
    #[default]
    Stopped,
    /// Its pod is starting or moving.
    Starting,
    /// Its pod runs.
    Running,
    /// Its pod cannot be created or started.
    Blocked,
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.state)?;
        if let Some(node) = self.node.as_ref().filter(|_| self.state == ServerState::Running) {
            write!(f, " on {node}")?;
        }
        write!(f, ", {} client node{}", self.clients, if self.clients == 1 { "" } else { "s" })
    }
}

impl Record for Server {
    const KEY: &'static str = "openebs.io/nfs-server";
}

/// The size of the volume, in bytes, when the server's node last expanded its file system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Expanded(pub u64);

impl Record for Expanded {
    const KEY: &'static str = "openebs.io/nfs-expanded";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_publish_keeps_the_address_and_the_latest_secrets() {
        let (mut clients, secrets) = (Clients::default(), [(); 5].map(|()| Secret::generate()));
        secrets.iter().for_each(|secret| clients.add("a", false, Some(secret)).unwrap());
        let addresses = secrets.each_ref().map(|secret| clients.address_for(secret));
        assert_eq!(addresses[0], None);
        assert_eq!(addresses[1..], [Some(Ipv4Addr::new(127, WRITERS, 0, 1)); 4]);
        assert_eq!(clients.add("a", true, None), Err(Refusal::OtherMode));
    }

    #[test]
    fn expired_or_republished_node_gets_an_unused_address() {
        let (mut clients, secret) = (Clients::default(), Secret::generate());
        clients.add("stays", true, None).unwrap();
        clients.add("a", true, Some(&secret)).unwrap();
        clients.expire("a");
        assert_eq!(clients.address_for(&secret), Some(Ipv4Addr::new(127, READERS, 0, 3)));
        clients.remove(|node| node == "a");
        assert_eq!(clients.node_with(&secret), None);
        clients.last_slot = 0;
        clients.add("a", true, Some(&secret)).unwrap();
        assert_eq!(clients.address_for(&secret), Some(Ipv4Addr::new(127, READERS, 0, 2)));
    }

    #[test]
    fn fenced_node_keeps_its_id_and_is_refused_until_it_is_detached() {
        let (mut clients, secret) = (Clients::default(), Secret::generate());
        clients.add("a", false, Some(&secret)).unwrap();
        let (id, address) = (clients.id_of("a").unwrap().to_owned(), clients.address_for(&secret).unwrap());
        assert!(clients.fence("a", &Fence::default()) && !clients.fence("a", &Fence::default()));
        assert_eq!((clients.node_with(&secret), clients.node_with_id(&id)), (None, Some("a")));
        assert!(!clients.has_address(address.into()));
        assert_eq!(clients.add("a", false, None), Err(Refusal::Fenced));
        clients.remove(|_| true);
        clients.add("a", false, Some(&Secret::generate())).unwrap();
        assert_eq!(clients.node_with_id(&id), None);
    }

    #[test]
    fn number_of_clients_is_limited() {
        let mut clients = Clients::default();
        (0..MAX_CLIENTS).for_each(|node| clients.add(&node.to_string(), false, None).unwrap());
        assert_eq!(clients.add("another", false, None), Err(Refusal::Full));
        assert_eq!(clients.add("0", false, None), Ok(()));
    }
}
