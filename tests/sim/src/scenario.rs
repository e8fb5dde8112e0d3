//! One seed: random faults under load, then recovery, then a comparison of all replicas.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use ballast_api::control::pool_control_server::PoolControl as _;
use ballast_api::control::snapshot_request::Action;
use ballast_api::control::{GrowVolumeRequest, SnapshotRequest, TransferLeadershipRequest};
use ballast_api::{BlockCount, Lba, ReplicaId, SnapshotId};
use ballast_pool::{Replica, SnapshotInfo, inspect_on};
use futures_util::FutureExt as _;
use tonic::Request;

use crate::client::{self, Client, RUN, VOLUME};
use crate::controller::leader;
use crate::world::World;

const ROUNDS: usize = 7;
const RECOVERY_MILLIS: u64 = 90_000;
/// Includes the client's timeouts for a silent leader and for a connection to it.
pub(crate) const FAILOVER_MILLIS: u64 = 20_000;

/// Panics at a violation. The summary is the same for each run of a seed.
pub(crate) fn run(seed: u64) -> String {
    let mut world = World::new(seed);
    world.start_client();
    recover(&mut world);
    match world.random.below(8) {
        0 | 1 => survive_one_loss(&mut world),
        2 => lose_the_only_durable_copy(&mut world),
        _ => {}
    }
    for _ in 0..ROUNDS {
        administer(&mut world);
        inject_fault(&mut world);
        // A rebuild that starts brings the next fault forward, so that it is often hit.
        let (millis, soon, was) = (world.random.below(5000), world.random.below(600), rebuilding(&world));
        if world.run(millis, |world| rebuilding(world).is_some_and(|node| Some(node) != was)) {
            world.run(soon, |_| false);
        }
    }
    recover(&mut world);
    verify(&mut world);
    let (history, mut hash) = (world.history.lock().unwrap(), DefaultHasher::new());
    history.hash(&mut hash);
    format!(
        "{} ms, writes: {}, rebuilt: {}, history: {:x}",
        world.now,
        history.acknowledged,
        world.has_rebuilt,
        hash.finish()
    )
}

fn rebuilding(world: &World) -> Option<usize> {
    (0..world.nodes.len()).find(|node| world.is_rebuilding(*node))
}

pub(crate) fn expect(world: &mut World, millis: u64, what: &str, goal: impl Fn(&World) -> bool) {
    if !world.run(millis, goal) {
        let statuses: Vec<_> = world.nodes.iter().map(|node| format!("{:?}", node.status())).collect();
        panic!("{what} within {millis} ms\n{}", statuses.join("\n"));
    }
}

pub(crate) fn expect_writes(world: &mut World, millis: u64, what: &str) {
    // More than can be in flight.
    let goal = world.history.lock().unwrap().acknowledged + 3;
    expect(world, millis, what, |world| world.history.lock().unwrap().acknowledged >= goal);
}

fn survive_one_loss(world: &mut World) {
    let node = world.random.below(3) as usize;
    world.outages.insert(node, u64::MAX);
    expect_writes(world, FAILOVER_MILLIS, "a healthy volume did not survive one loss");
    world.outages.insert(node, 0);
}

/// One member is down while the leader writes with another, whose disk may be stalled. Both lose power
/// just as a write is acknowledged, and the leader returns last. Random faults rarely line up like this.
fn lose_the_only_durable_copy(world: &mut World) {
    let Some((leader, _)) = leader(&world.nodes) else { return };
    let mut others: Vec<usize> = (0..world.nodes.len()).filter(|node| *node != leader).collect();
    others.retain(|node| world.nodes[*node].status().is_some());
    others.rotate_left(world.random.below(2) as usize);
    let [absent, partner] = others[..] else { return };
    world.outages.insert(absent, u64::MAX);
    world.run(4000, |_| false);
    if world.random.below(4) > 0 {
        world.nodes[partner].stalled_until = world.now + 1000;
    }
    let goal = world.history.lock().unwrap().acknowledged + 1 + world.random.below(2);
    world.run(1000, |world| world.history.lock().unwrap().acknowledged >= goal);
    world.outages.extend([(absent, 0), (partner, 0), (leader, world.now + 6000)]);
    world.run(6000, |_| false);
}

fn inject_fault(world: &mut World) {
    let (nodes, hosts) = (world.nodes.len(), world.nodes.len() + world.clients.len());
    let likely = [leader(&world.nodes).map(|(node, _)| node), rebuilding(world), None][world.random.below(3) as usize];
    let node = likely.unwrap_or(world.random.below(nodes as u64) as usize);
    let (kind, until) = (world.random.below(16), world.now + world.random.below(7000));
    tracing::info!(world.now, kind, node, until, "fault");
    let mut cuts = world.network.cuts.take();
    if world.random.below(3) > 0 {
        cuts.clear();
    }
    match (kind, &mut world.nodes[node].process) {
        (0..4, _) => _ = world.outages.insert(node, until),
        (4, _) => world.outages.extend((0..nodes).map(|node| (node, world.now + world.random.below(2000)))),
        // The replicas that were away return just as this one leaves.
        (5, _) => {
            world.outages.values_mut().for_each(|until| *until = 0);
            world.outages.insert(node, until + 3000);
        }
        // Clients still reach an isolated node.
        (6 | 7, _) => cuts.extend((0..nodes).flat_map(|other| [(node, other), (other, node)])),
        (8, _) => cuts
            .extend((0..hosts * hosts).map(|pair| (pair / hosts, pair % hosts)).filter(|_| world.random.below(4) == 0)),
        (9, _) => world.network.reset(node),
        (10, Some(process)) => process.host.paused_until = until,
        (11, Some(process)) => process.host.percent = 90 + world.random.below(21),
        (12, _) => world.nodes[node].stalled_until = until,
        _ => {}
    }
    world.network.cuts.replace(cuts);
}

fn administer(world: &mut World) {
    let Some((node, status)) = leader(&world.nodes) else { return };
    let kind = world.random.below(24);
    let existing = status.snapshots.get(world.random.below(2) as usize).map(|snapshot| snapshot.snapshot.clone());
    tracing::info!(world.now, kind, "administration");
    let (action, snapshot) = match (kind, existing) {
        (0..8, _) => (Action::Take, SnapshotId::random().to_bytes()),
        (8..13, Some(snapshot)) => (Action::Delete, snapshot),
        (13 | 14, Some(snapshot)) => (Action::Rollback, snapshot),
        (15 | 16, _) => return world.controller.wanted = 1 + world.random.below(3) as usize,
        (17 | 18, _) => return world.controller.draining = Some(world.random.below(world.nodes.len() as u64) as usize),
        (19 | 20, _) => return world.start_client(),
        (21, _) => {
            let request =
                GrowVolumeRequest { volume: VOLUME.to_bytes(), blocks: status.blocks + 100, ..Default::default() };
            return world.nodes[node].call(|pool| async move { pool.grow_volume(Request::new(request)).await });
        }
        (22 | 23, _) => {
            let Some(successor) = status.members.get(world.now as usize % status.members.len().max(1)) else { return };
            let request = TransferLeadershipRequest {
                volume: VOLUME.to_bytes(),
                replica: successor.replica,
                ..Default::default()
            };
            return world.nodes[node].call(|pool| async move { pool.transfer_leadership(Request::new(request)).await });
        }
        _ => return,
    };
    let request = SnapshotRequest {
        volume: VOLUME.to_bytes(),
        action: action.into(),
        snapshot,
        name: world.now.to_string(),
        ..Default::default()
    };
    let history = world.history.clone();
    let rollback = (action == Action::Rollback).then(|| history.lock().unwrap().roll_back(client::blocks()));
    world.nodes[node].call(|pool| async move {
        let response = pool.change_snapshot(Request::new(request)).await?;
        rollback.into_iter().for_each(|start| history.lock().unwrap().acknowledge(start));
        Ok(response)
    });
}

/// Ends all faults. The volume must take writes and become healthy under load.
pub(crate) fn recover(world: &mut World) {
    tracing::info!(world.now, "the faults end");
    world.network.cuts.take();
    world.outages.values_mut().for_each(|until| *until = 0);
    for node in &mut world.nodes {
        node.stalled_until = 0;
        node.process.iter_mut().for_each(|process| process.host.paused_until = 0);
    }
    world.controller.draining = None;
    expect_writes(world, RECOVERY_MILLIS, "no write completed");
    world.controller.is_settled = false;
    expect(world, RECOVERY_MILLIS, "the volume did not become healthy", |world| world.controller.is_settled);
}

fn replicas(world: &World) -> Vec<Replica> {
    let with_data =
        world.nodes.iter().filter(|node| node.status().is_some_and(|status| !ReplicaId(status.replica).is_witness()));
    with_data.filter_map(|node| node.store()).collect()
}

pub(crate) fn verify(world: &mut World) {
    world.clients.iter().for_each(Client::stop);
    expect(world, RECOVERY_MILLIS, "the replicas did not converge", |world| {
        let replicas = replicas(world);
        let last = replicas.iter().filter_map(|replica| replica.log_state().last).max_by_key(|mark| mark.index);
        world.clients.iter().all(Client::has_stopped)
            && replicas.len() == world.controller.wanted
            && replicas.iter().all(|replica| replica.applied() == last)
    });
    let (replicas, mut history) = (replicas(world), world.history.lock().unwrap());
    for replica in &replicas {
        for run in client::runs() {
            let (start, data) =
                (history.tick(), replica.read(Lba(run), BlockCount(RUN)).now_or_never().unwrap().unwrap());
            (run..).zip(client::values(&data.payload)).for_each(|(lba, value)| history.read(lba, value, start));
        }
        assert_eq!(replica.usage().mapped, replicas[0].usage().mapped, "wrong data: mapped blocks");
    }
    let all: Vec<_> = replicas.iter().map(|replica| snapshots(replica).now_or_never().unwrap()).collect();
    assert!(all.iter().all(|one| *one == all[0]), "wrong data: snapshots differ: {all:?}");
    for node in &world.nodes {
        let report = inspect_on(node.disks.copy().devices(), true).unwrap();
        assert!(report.problems.is_empty(), "{report}");
    }
}

async fn snapshots(replica: &Replica) -> Vec<(SnapshotInfo, Vec<u64>)> {
    let mut all = Vec::new();
    for info in replica.snapshots() {
        let (view, mut values) = (replica.open_snapshot(info.id).await.unwrap(), Vec::new());
        for run in client::runs() {
            values.extend(client::values(&view.read(Lba(run), BlockCount(RUN)).await.unwrap().payload));
        }
        all.push((info, values));
    }
    all
}
