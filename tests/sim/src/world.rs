//! All hosts, advanced in steps of a few milliseconds.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use ballast_api::control::{ReplicaStatus, SnapshotRef};
use ballast_api::{PoolId, ReplicaId, VolumeId};
use ballast_replica::planted::RarePath;
use ballast_rpc::Endpoint;
use ballast_test_support::Rng;

use crate::client::{Client, Workload};
use crate::controller::{Controller, leader};
use crate::host::{FIRST_SECOND, set_wall_clock};
use crate::network::{Network, endpoint};
use crate::node::Node;
use crate::volume::{MAIN, Volume};

const RECONCILE_MILLIS: u64 = 250;
const RECOVERY_MILLIS: u64 = 90_000;

pub(crate) struct World {
    /// Milliseconds.
    pub now: u64,
    pub random: Rng,
    pub network: Rc<Network>,
    pub nodes: Vec<Node>,
    /// Their host numbers follow those of the nodes.
    pub clients: Vec<Client>,
    /// The first is [`MAIN`].
    pub volumes: Vec<Volume>,
    /// Nodes that are down or crash in the next step, and when they start again.
    pub outages: BTreeMap<usize, u64>,
    /// The one node whose disk damages flushed data. Every volume then has three replicas.
    pub bad_disk: Option<usize>,
    /// The addresses at which a fault has damaged what may have been a version's only copy. No other block may be lost.
    pub destroyed: BTreeSet<u64>,
    pub has_rebuilt: bool,
    pub had_full_pool: bool,
    pub rotted_while_relocating: bool,
    /// The histories record when each second begins.
    pub has_wall_clock: bool,
    pub workload: Workload,
    grace: Duration,
}

/// Four nodes without a block cache, and no bad disk.
#[derive(Clone, Copy)]
pub(crate) struct Layout {
    pub replicas: usize,
    pub grace: Duration,
    pub reads_may_fail: bool,
}

fn peers(nodes: &[Node]) -> Vec<(PoolId, Endpoint)> {
    nodes.iter().enumerate().map(|(at, node)| (node.id, endpoint(at))).collect()
}

impl World {
    /// A world with the main volume under load.
    pub(crate) fn new(seed: u64) -> Self {
        Self::with_layout(seed, None)
    }

    /// Without a layout, the seed chooses one.
    pub(crate) fn with_layout(seed: u64, layout: Option<Layout>) -> Self {
        let mut random = Rng::new(seed);
        let network = Rc::new(Network::new(*random.pick(&[16 << 10, 64 << 10, 4 << 20])));
        ballast_rpc::sim::install(network.clone());
        let (count, cache) = if layout.is_some() { (4, 0) } else { (3 + random.below(2), 64 << 10) };
        let mut nodes: Vec<_> = (0..count).map(|_| Node::new(cache)).collect();
        let peers = peers(&nodes);
        nodes.iter_mut().enumerate().for_each(|(at, node)| node.start(peers.clone(), network.listen(at), &mut random));
        let grace = Duration::from_secs(if random.below(3) == 0 { 2 } else { 300 });
        let bad_disk = random.percent(35).then(|| random.index(3));
        let replicas = if bad_disk.is_some() || random.percent(40) { 3 } else { 2 };
        let Layout { replicas, grace, reads_may_fail } =
            layout.unwrap_or(Layout { replicas, grace, reads_may_fail: bad_disk.is_some() });
        let bad_disk = if layout.is_some() { None } else { bad_disk };
        let workload = Workload { shares_crcs: random.percent(50), expects_rot: reads_may_fail };
        let (clients, volumes, outages) = Default::default();
        let mut world = Self {
            now: 0,
            random,
            network,
            nodes,
            clients,
            volumes,
            outages,
            bad_disk,
            destroyed: BTreeSet::new(),
            has_rebuilt: false,
            had_full_pool: false,
            rotted_while_relocating: false,
            has_wall_clock: false,
            workload,
            grace,
        };
        world.add_volume(&[0, 1, 2][..replicas], None);
        world.start_client(0, false);
        world
    }

    /// Returns its position in `volumes`.
    pub(crate) fn add_volume(&mut self, founders: &[usize], origin: Option<(SnapshotRef, u64)>) -> usize {
        let id = VolumeId::from_bytes([1 + self.volumes.len() as u8; 16]);
        self.volumes.push(Volume::new(id, Controller::create((id, origin), &self.nodes, founders, self.grace)));
        self.volumes.len() - 1
    }

    pub(crate) fn start_client(&mut self, volume: usize, is_standby: bool) {
        let (Volume { id, history, .. }, random) = (&self.volumes[volume], Rng::new(self.random.next_u64()));
        self.clients.push(Client::start(
            (*id, history.clone()),
            peers(&self.nodes),
            (self.workload, is_standby),
            random,
        ));
    }

    pub(crate) fn set_idle(&self, is_idle: bool) {
        self.clients.iter().for_each(|client| client.set_idle(is_idle));
    }

    /// The wall clock, which all pools share.
    pub(crate) fn second(&self) -> u64 {
        u64::from(FIRST_SECOND) + self.now / 1000
    }

    /// The leader of the main volume.
    pub(crate) fn leader(&self) -> Option<(usize, ReplicaStatus)> {
        leader(&self.nodes, MAIN)
    }

    /// The running nodes that store a volume's data.
    pub(crate) fn holders(&self, volume: VolumeId) -> Vec<usize> {
        let holds =
            |at: &usize| self.nodes[*at].status(volume).is_some_and(|status| !ReplicaId(status.replica).is_witness());
        (0..self.nodes.len()).filter(holds).collect()
    }

    /// A node on which the main volume is being rebuilt.
    pub(crate) fn rebuilding(&self) -> Option<usize> {
        self.nodes.iter().position(|node| node.store(MAIN).is_some_and(|store| store.is_rebuilding()))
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

    pub(crate) fn wait(&mut self, millis: u64) {
        self.run(millis, |_| false);
    }

    pub(crate) fn expect(&mut self, millis: u64, what: &str, goal: impl Fn(&Self) -> bool) {
        if !self.run(millis, goal) {
            let of = |volume: &Volume| {
                self.nodes.iter().map(|node| format!("{:?}\n", node.status(volume.id))).collect::<String>()
            };
            panic!("{what} within {millis} ms, at {}\n{}", self.now, self.volumes.iter().map(of).collect::<String>());
        }
    }

    /// Every volume must acknowledge more writes than can be in flight.
    pub(crate) fn expect_writes(&mut self, millis: u64, what: &str) {
        let goals: Vec<u64> = self.volumes.iter().map(|volume| volume.acknowledged() + 3).collect();
        self.expect(millis, what, |world| {
            world.volumes.iter().zip(&goals).all(|(volume, goal)| volume.acknowledged() >= *goal)
        });
    }

    /// Ends all faults. The volumes must take writes and become healthy under load.
    pub(crate) fn recover(&mut self) {
        tracing::info!(self.now, "the faults end");
        self.network.faults.take();
        self.outages.values_mut().for_each(|until| *until = 0);
        for node in &mut self.nodes {
            (node.stalled_until, node.batch_millis, node.is_full) = (0, 0, false);
            node.has_read_errors = false;
            node.process.iter_mut().for_each(|process| process.host.paused_until = 0);
        }
        self.clients.iter_mut().for_each(|client| client.host.paused_until = 0);
        self.set_idle(false);
        self.volumes.iter_mut().for_each(|volume| volume.controller.draining = None);
        self.expect_writes(RECOVERY_MILLIS, "no write completed");
        self.volumes.iter_mut().for_each(|volume| volume.controller.is_settled = false);
        let is_settled = |world: &Self| world.volumes.iter().all(|volume| volume.controller.is_settled);
        self.expect(RECOVERY_MILLIS, "a volume did not become healthy", is_settled);
    }

    /// Cuts a node's power between two steps. It starts again at `until`.
    pub(crate) fn switch_off(&mut self, node: usize, until: u64) {
        self.nodes[node].switch_off();
        self.network.reset(node);
        self.outages.insert(node, until);
    }

    fn step(&mut self) {
        let millis = 2 + self.random.below(50);
        self.now += millis;
        set_wall_clock(self.second() as u32);
        if self.has_wall_clock && self.now % 1000 < millis {
            self.volumes.iter().for_each(|volume| volume.history.lock().unwrap().begin_second(self.second()));
        }
        for host in 0..self.nodes.len() + self.clients.len() {
            let _span = tracing::error_span!("", self.now, host).entered();
            self.network.current.set(host);
            let is_up = match host.checked_sub(self.nodes.len()) {
                Some(client) => self.clients[client].host.run(self.now, millis),
                None => self.step_node(host, millis),
            };
            if is_up {
                self.network.deliver(host, millis, || self.random.below(8) == 0);
            }
        }
        assert!(!RarePath::StreamOutlivedPurge.was_reached(), "the log was purged under a replication stream");
        self.has_rebuilt |= self.rebuilding().is_some();
        if self.now % RECONCILE_MILLIS < millis {
            self.volumes.iter_mut().for_each(|volume| volume.review(&self.nodes, self.now));
        }
    }

    fn step_node(&mut self, at: usize, millis: u64) -> bool {
        self.nodes[at].run(self.now, millis, &mut self.random);
        let Some(&until) = self.outages.get(&at) else {
            self.volumes.iter_mut().for_each(|volume| volume.check_leader_completeness(&self.nodes));
            return true;
        };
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
}
