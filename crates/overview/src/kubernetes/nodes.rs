//! The nodes that matter to Ballast, and the failovers away from them.

use std::collections::{BTreeMap, BTreeSet};

use ballast_api::k8s::attachments::Published;
use ballast_api::k8s::labels;
use ballast_api::k8s::records::Record as _;
use ballast_share::records::Clients;

use super::advice::Host;
use super::objects::{self, non_empty};
use crate::model::{Node, State, Volume};
use crate::names::abridge;

/// Pods or claims that a node's cause names.
const NAMED: usize = 3;

/// The Node objects, or `None` if they cannot be listed.
pub(super) struct Nodes<'a>(pub(super) Option<&'a [objects::Node]>);

/// What the volumes' attachment records say about one node.
#[derive(Default)]
pub(super) struct Attached {
    claims: BTreeSet<String>,
    fenced_claims: BTreeSet<String>,
    fenced_pods: BTreeSet<String>,
}

impl<'a> Nodes<'a> {
    fn with_hostname(&self, host: &str) -> Option<&'a objects::Node> {
        self.0?.iter().find(|node| node.metadata.label(labels::HOSTNAME).unwrap_or(&node.metadata.name) == host)
    }

    pub(super) fn host(&self, host: &str) -> Host<'a> {
        match self.with_hostname(host) {
            None if self.0.is_some() => Host::Gone,
            Some(found) if node(found).state == State::Offline => Host::NotReady(&found.metadata.name),
            Some(found) if found.spec.unschedulable => Host::Cordoned(&found.metadata.name),
            _ => Host::Usable,
        }
    }

    pub(super) fn of_host(&self, host: &str) -> Node {
        self.with_hostname(host).map_or_else(|| self.missing(host, "no Node has this hostname"), node)
    }

    fn missing(&self, name: &str, cause: &str) -> Node {
        let unknown = Node { name: name.to_owned(), ..Node::default() };
        if self.0.is_some() {
            Node { state: State::Offline, cause: Some(cause.to_owned()), ..unknown }
        } else {
            unknown
        }
    }

    /// The pools' nodes, and those with an attachment or a failover, by name. Any other dead node matters
    /// only if a component `lacks_pods`, which it may explain.
    pub(super) fn relevant(
        &self,
        of_pools: Vec<Node>,
        attached: &BTreeMap<String, Attached>,
        lacks_pods: bool,
    ) -> Vec<Node> {
        let mut nodes: BTreeMap<String, Node> = of_pools.into_iter().map(|node| (node.name.clone(), node)).collect();
        for listed in self.0.unwrap_or_default() {
            let node = node(listed);
            if attached.contains_key(&node.name) || is_tainted(listed) || (lacks_pods && node.state == State::Offline) {
                nodes.entry(node.name.clone()).or_insert(node);
            }
        }
        for (name, attached) in attached {
            attached
                .explain(nodes.entry(name.clone()).or_insert_with(|| self.missing(name, "its Node no longer exists")));
        }
        nodes.into_values().collect()
    }
}

impl Attached {
    pub(super) fn by_node(listed: &[objects::Volume], volumes: &[Volume]) -> BTreeMap<String, Self> {
        let metadata: BTreeMap<&str, _> =
            listed.iter().map(|one| (one.metadata.name.as_str(), &one.metadata)).collect();
        let mut nodes: BTreeMap<String, Self> = BTreeMap::new();
        for volume in volumes {
            let record = |key| metadata.get(volume.name.as_str()).and_then(|found| found.annotation(key)).unwrap_or("");
            let published: Published = serde_json::from_str(record(Published::KEY)).unwrap_or_default();
            let clients: Clients = serde_json::from_str(record(Clients::KEY)).unwrap_or_default();
            let iscsi = published.nodes.into_iter().map(|(node, publication)| (node, publication.fence));
            let nfs = clients.nodes().map(|node| (node.to_owned(), clients.fence_of(node).cloned()));
            for (node, fence) in iscsi.chain(nfs) {
                let attached = nodes.entry(node).or_default();
                if let Some(fence) = fence {
                    attached.fenced_claims.insert(volume.title());
                    attached.fenced_pods.extend(fence.pods.into_keys());
                } else {
                    attached.claims.insert(volume.title());
                }
            }
        }
        nodes
    }

    /// Adds what a dead or fenced node means for its pods and claims.
    fn explain(&self, node: &mut Node) {
        if !self.fenced_claims.is_empty() {
            // A failover is completed even if the node returns.
            node.state =
                if matches!(node.state, State::Healthy | State::Degraded) { State::Degraded } else { State::Offline };
        } else if node.state != State::Offline {
            return;
        }
        let facts = [
            ("failing over", &self.fenced_pods),
            ("being fenced from", &self.fenced_claims),
            ("still attached to", &self.claims),
        ];
        let facts = facts.into_iter().filter(|(_, names)| !names.is_empty());
        let facts = facts.map(|(fact, names)| format!("{fact} {}", abridge(names, NAMED)));
        node.cause = Some(node.cause.take().into_iter().chain(facts).collect::<Vec<_>>().join("; "));
    }
}

fn is_tainted(node: &objects::Node) -> bool {
    node.spec.taints.iter().any(|taint| taint.key == labels::UNRESPONSIVE_TAINT)
}

fn node(node: &objects::Node) -> Node {
    let ready = node.status.iter().flat_map(|status| &status.conditions).find(|condition| condition.type_ == "Ready");
    let cause = match ready {
        // Kubernetes calls a dead node Ready for some time after the operator has tainted it.
        _ if is_tainted(node) => {
            Some(format!("it stopped responding, and has the taint {}", labels::UNRESPONSIVE_TAINT))
        }
        Some(ready) if ready.status == "True" => None,
        _ => ready.and_then(|ready| non_empty(ready.message.trim_end_matches('.'))).or(Some(String::from("not ready"))),
    };
    let state = if cause.is_some() { State::Offline } else { State::Healthy };
    Node { name: node.metadata.name.clone(), state, cause, zone: node.metadata.label(labels::ZONE).map(str::to_owned) }
}
