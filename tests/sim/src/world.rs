//! All hosts, advanced in steps of a few milliseconds.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ballast_api::{PoolId, ReplicaId};
use ballast_rpc::Endpoint;
use ballast_test_support::Rng;

use crate::client::Client;
use crate::controller::Controller;
use crate::history::History;
use crate::network::{Network, endpoint};
use crate::node::Node;

const RECONCILE_MILLIS: u64 = 250;

pub(crate) struct World {
    /// Milliseconds.
    pub now: u64,
    pub random: Rng,
    pub network: Rc<Network>,
    pub nodes: Vec<Node>,
    /// Their host numbers follow those of the nodes.
    pub clients: Vec<Client>,
    pub controller: Controller,
    pub history: Arc<Mutex<History>>,
    /// Nodes that are down or crash in the next step, and when they start again.
    pub outages: BTreeMap<usize, u64>,
    pub has_rebuilt: bool,
    /// The highest applied index, and the highest term in any log at that time.
    committed: (u64, u64),
}

fn peers(nodes: &[Node]) -> Vec<(PoolId, Endpoint)> {
    nodes.iter().enumerate().map(|(at, node)| (node.id, endpoint(at))).collect()
}

impl World {
    pub(crate) fn new(seed: u64) -> Self {
        let (mut random, network) = (Rng::new(seed), Rc::new(Network::default()));
        ballast_rpc::sim::install(network.clone());
        let mut nodes: Vec<_> = (0..3 + random.below(2)).map(|_| Node::new()).collect();
        let peers = peers(&nodes);
        nodes.iter_mut().enumerate().for_each(|(at, node)| node.start(peers.clone(), network.listen(at), &mut random));
        let grace = Duration::from_secs(if random.below(3) == 0 { 2 } else { 300 });
        let controller = Controller::create(&nodes, 2 + random.below(2) as usize, grace);
        Self {
            now: 0,
            random,
            network,
            nodes,
            clients: Vec::new(),
            controller,
            history: Arc::default(),
            outages: BTreeMap::new(),
            has_rebuilt: false,
            committed: (0, 0),
        }
    }

    pub(crate) fn start_client(&mut self) {
        self.clients.push(Client::start(peers(&self.nodes), self.history.clone(), &mut self.random));
    }

    pub(crate) fn is_rebuilding(&self, node: usize) -> bool {
        self.nodes[node].store().is_some_and(|store| store.is_rebuilding())
    }

    /// Runs for at most `millis`, and returns whether the goal was reached.
    pub(crate) fn run(&mut self, millis: u64, goal: impl Fn(&Self) -> bool) -> bool {
        let end = self.now + millis;
        while self.now < end {
            self.step();
            if goal(self) {
                return true;
            }
        }
        false
    }

    fn step(&mut self) {
        let millis = 2 + self.random.below(50);
        self.now += millis;
        for host in 0..self.nodes.len() + self.clients.len() {
            let _span = tracing::error_span!("", self.now, host).entered();
            self.network.current.set(host);
            let is_up = match host.checked_sub(self.nodes.len()) {
                Some(client) => self.clients[client].host.run(self.now, millis),
                None => self.step_node(host, millis),
            };
            if is_up {
                self.check_leader_completeness();
                self.network.deliver(host, || self.random.below(8) == 0);
            }
        }
        if self.now % RECONCILE_MILLIS < millis {
            self.controller.reconcile(&self.nodes, self.now);
            self.check_roles();
        }
    }

    fn step_node(&mut self, at: usize, millis: u64) -> bool {
        self.nodes[at].run(self.now, millis, &mut self.random);
        self.has_rebuilt |= self.is_rebuilding(at);
        let Some(&until) = self.outages.get(&at) else { return true };
        if self.nodes[at].process.is_some() {
            self.nodes[at].crash(&mut self.random);
            if self.random.below(2) == 0 { self.network.reset(at) } else { self.network.silence(at) }
        } else if until <= self.now {
            let peers = peers(&self.nodes);
            self.nodes[at].start(peers, self.network.listen(at), &mut self.random);
            self.outages.remove(&at);
        }
        false
    }

    /// An entry of a later term must come after every committed one.
    fn check_leader_completeness(&mut self) {
        let (mut applied, mut newest) = (0, self.committed.1);
        for store in self.nodes.iter().filter_map(Node::store) {
            applied = applied.max(store.applied().map_or(0, |mark| mark.index));
            let Some(last) = store.log_state().last else { continue };
            let term = u64::from_le_bytes(*last.tag.first_chunk().unwrap());
            let (index, before) = self.committed;
            assert!(term <= before || last.index > index, "wrong data: term {term} replaces committed entry {index}");
            newest = newest.max(term);
        }
        if applied > self.committed.0 {
            self.committed = (applied, newest);
        }
    }

    fn check_roles(&self) {
        for (status, store) in self.nodes.iter().filter_map(|node| node.status().zip(node.store())) {
            let is_witness = ReplicaId(status.replica).is_witness();
            assert!(!is_witness || store.allocated_blocks() == 0, "the witness stores data");
            assert!(status.role != "leader" || (store.is_consistent() && !is_witness), "it must not lead: {status:?}");
        }
    }
}
