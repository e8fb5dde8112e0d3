//! Pools with two networks between them. Each address is a relay.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ballast_api::control::pool_control_client::PoolControlClient;
use ballast_api::control::{Empty, StorageNetworkReport};
use ballast_api::{BLOCK_SIZE, BlockCount, Lba, ReplicaId, TargetId};
use ballast_replica::peer::directory::Directory;
use ballast_replica::raft::settings::KEEP_ENTRIES;
use ballast_rpc::Endpoint;

use crate::support::load::{FILL_AT, FILL_SPAN, Load, fill, purge};
use crate::support::operator::pool_status;
use crate::support::relay::{BLACK_HOLE, OPEN, Relay, WRONG_MTU};
use crate::support::{Group, block};

struct Rig {
    group: Group,
    target: TargetId,
    primary: Vec<Arc<Relay>>,
    storage: Vec<Arc<Relay>>,
}

impl Rig {
    async fn new(members: usize, spares: usize) -> Self {
        let group = Group::with_spares(members, spares, 600 << 20).await;
        let (mut primary, mut storage) = (Vec::new(), Vec::new());
        for node in &group.nodes {
            primary.push(Relay::start(&node.endpoint).await);
            storage.push(Relay::start(&node.endpoint).await);
        }
        let rig = Self { group, target: TargetId::random(), primary, storage };
        (0..members + spares).for_each(|n| rig.set_peers(n));
        rig
    }

    fn directory(&self, n: usize) -> Directory {
        self.group.nodes[n].members.upgrade().unwrap().directory().clone()
    }

    /// As from the hint file, which has only the primary addresses.
    fn set_peers(&self, n: usize) {
        let peers = self.group.nodes.iter().zip(&self.primary);
        self.directory(n).set(peers.map(|(node, relay)| (node.id, Endpoint::Tcp(relay.address.to_string()))));
    }

    fn configure(&self, n: usize, address: Option<SocketAddr>) {
        self.directory(n).use_storage_network("127.0.0.0/8".parse().unwrap(), move || address);
    }

    fn join(&self, n: usize) {
        self.configure(n, Some(self.storage[n].address));
    }

    async fn load(&self) -> Load {
        self.group.open(self.target, true).await;
        let load = Load::start(&self.group, self.target);
        load.await_writes(200).await;
        load
    }

    async fn report(&self, n: usize) -> Option<StorageNetworkReport> {
        self.group.nodes[n].control().await.report(Empty {}).await.unwrap().into_inner().storage_network
    }

    /// Waits until each of the pools has these numbers of links.
    async fn await_links(&self, pools: &[usize], connected: usize, fallen_back: usize) {
        for &n in pools {
            until(&format!("pool {n} has {connected} links connected and {fallen_back} fallen back"), async || {
                let report = self.report(n).await.unwrap();
                report.connected.len() == connected && report.fallen_back.len() == fallen_back
            })
            .await;
        }
    }

    async fn verify(self, load: Load) {
        load.stop_and_verify(&self.group, self.target).await;
        self.group.stop().await;
    }
}

async fn until(what: &str, condition: impl AsyncFn() -> bool) {
    let wait = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(120), wait).await.expect(what);
}

fn set_limit(network: &[Arc<Relay>], bytes: usize) {
    network.iter().for_each(|relay| relay.set_limit(bytes));
}

async fn await_replication(load: &Load, used: &[Arc<Relay>], unused: &[Arc<Relay>]) {
    let bytes = |network: &[Arc<Relay>]| network.iter().map(|relay| relay.bytes()).sum::<usize>();
    until("only one network carries the writes", async || {
        let (used_before, unused_before) = (bytes(used), bytes(unused));
        load.await_writes(100).await;
        bytes(used) - used_before >= 100 * BLOCK_SIZE && bytes(unused) - unused_before < 10 * BLOCK_SIZE
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replication_falls_back_and_returns_and_cutting_either_network_loses_no_write() {
    let rig = Rig::new(3, 0).await;
    let load = rig.load().await;
    (0..3).for_each(|n| rig.join(n));
    rig.await_links(&[0, 1, 2], 2, 0).await;
    await_replication(&load, &rig.storage, &rig.primary).await;

    set_limit(&rig.storage, BLACK_HOLE);
    rig.await_links(&[0, 1, 2], 0, 2).await;
    await_replication(&load, &rig.primary, &rig.storage).await;

    set_limit(&rig.storage, OPEN);
    rig.await_links(&[0, 1, 2], 2, 0).await;
    await_replication(&load, &rig.storage, &rig.primary).await;

    set_limit(&rig.primary, BLACK_HOLE);
    load.await_writes(100).await;
    rig.verify(load).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pool_without_the_setting_and_one_behind_a_wrong_mtu_stay_on_the_primary_network() {
    let rig = Rig::new(3, 0).await;
    let load = rig.load().await;
    rig.storage[1].set_limit(WRONG_MTU);
    (0..2).for_each(|n| rig.join(n));
    rig.await_links(&[0], 0, 1).await;
    rig.await_links(&[1], 1, 0).await;
    assert_eq!(rig.report(2).await, None);
    load.await_writes(100).await;
    rig.verify(load).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_address_that_moves_to_another_pool_is_left_and_the_new_one_is_learned() {
    let mut rig = Rig::new(3, 1).await;
    // Its journal is behind those of the members, so their stamps would look like a reversion to it.
    let stranger = 3;
    rig.group.create(stranger, 4, Vec::new()).await.unwrap();
    let load = rig.load().await;
    (0..3).for_each(|n| rig.join(n));
    rig.await_links(&[0, 1, 2], 2, 0).await;

    // The probes' connections survive this, so each new connection must find out by itself.
    let (leader, _) = rig.group.leader().await;
    let (follower, moved) = ((leader + 1) % 3, (leader + 2) % 3);
    let id = rig.group.nodes[moved].id;
    rig.storage[moved].redirect(&rig.group.nodes[stranger].endpoint);
    if let Ok(channel) = rig.directory(leader).link(id).unwrap().bulk_channel().await {
        assert_eq!(pool_status(PoolControlClient::new(channel)).await.pool, id.to_bytes());
    }
    drop(rig.directory(follower).link(id).unwrap().open_stream(rig.group.volume, ReplicaId(0)).await);
    rig.await_links(&[leader], 1, 1).await;

    rig.group.nodes[moved].stop().await;
    rig.storage[moved] = Relay::start(&rig.group.nodes[moved].endpoint).await;
    rig.group.nodes[moved].start().await;
    rig.join(moved);
    rig.set_peers(moved);
    rig.await_links(&[0, 1, 2], 2, 0).await;
    await_replication(&load, &rig.storage, &rig.primary).await;
    assert!(!rig.group.status(stranger).await.unwrap().recovering);
    rig.verify(load).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pool_that_inherits_a_primary_address_is_not_taken_for_reverted() {
    let rig = Rig::new(3, 1).await;
    let stranger = 3;
    rig.group.create(stranger, 4, Vec::new()).await.unwrap();
    let load = rig.load().await;
    let moved = rig.group.nodes[1].id;
    // A new link probes first, and so learns a recent stamp.
    for (endpoint, is_own) in [(&rig.group.nodes[1].endpoint, true), (&rig.group.nodes[stranger].endpoint, false)] {
        rig.directory(0).set([(moved, endpoint.clone())]);
        assert_eq!(rig.directory(0).link(moved).unwrap().reach().await.is_ok(), is_own);
    }
    assert!(!rig.group.status(stranger).await.unwrap().recovering);
    rig.set_peers(0);
    rig.verify(load).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rebuild_moves_to_the_storage_network_and_also_reaches_a_pool_without_an_address() {
    const ENTRIES: u64 = 2 * KEEP_ENTRIES;
    let rig = Rig::new(1, 2).await;
    let (_, mut client) = rig.group.open(rig.target, true).await;
    fill(&mut client, ENTRIES).await;
    purge(&rig.group, 0).await;
    (0..2).for_each(|n| rig.join(n));
    rig.configure(2, None);
    // This rebuild starts on the primary network, and cannot finish there.
    rig.primary[1].set_limit(WRONG_MTU);
    rig.group.add(1, 2).await;
    rig.group.add(2, 3).await;
    rig.group.set_voters(&[1, 2, 3]).await;
    for (n, relay) in [(1, &rig.storage[1]), (2, &rig.primary[2])] {
        let replica = rig.group.nodes[n].pool.as_ref().unwrap().replica(rig.group.volume).unwrap();
        assert!(replica.log_state().purged.is_some(), "pool {n} was rebuilt");
        let data = replica.read(Lba(FILL_AT), BlockCount(1)).await.unwrap();
        assert_eq!(data.payload, block(FILL_AT, (ENTRIES - 1) / FILL_SPAN));
        assert!(relay.bytes() >= FILL_SPAN as usize * BLOCK_SIZE, "pool {n}");
    }
    assert_eq!(rig.report(2).await.unwrap().address, None);
    rig.group.stop().await;
}
