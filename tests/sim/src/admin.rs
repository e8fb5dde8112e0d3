//! What an administrator does to the volumes.

use ballast_api::control::pool_control_server::PoolControl as _;
use ballast_api::control::snapshot_request::Action;
use ballast_api::control::{GrowVolumeRequest, SnapshotRef, SnapshotRequest, TransferLeadershipRequest, VolumeRef};
use ballast_api::{SnapshotId, VolumeId};
use tonic::Request;

use crate::controller::leader;
use crate::volume::MAIN;
use crate::world::World;

/// Longer than the idle period after which a group goes quiet.
const QUIET_MILLIS: u64 = 14_000;

pub(crate) fn administer(world: &mut World) {
    let at = world.random.index(world.volumes.len());
    let id = world.volumes[at].id;
    let Some((node, status)) = leader(&world.nodes, id) else { return };
    let (kind, volume) = (world.random.below(54), id.to_bytes());
    let existing = status.snapshots.get(world.random.index(2));
    tracing::info!(world.now, kind, at, "administration");
    world.set_idle(false);
    match (kind, existing.map(|snapshot| SnapshotId::from_slice(&snapshot.snapshot).unwrap())) {
        (0..16, _) => _ = take_snapshot(world, at, node),
        (16..24, Some(snapshot)) => change_snapshot(world, (id, node), Action::Delete, snapshot, || {}),
        (24..30, Some(snapshot)) => roll_back(world, at, node, snapshot),
        (30..34, _) if world.bad_disk.is_none() => world.volumes[at].controller.wanted = 1 + world.random.index(3),
        (34, _) => world.volumes[at].controller.rebalance_from = Some(world.random.index(world.nodes.len())),
        (35..38, _) => world.volumes[at].controller.draining = Some(world.random.index(world.nodes.len())),
        (38..43, _) => world.start_client(at, kind > 40),
        (43..45, _) => {
            let request = GrowVolumeRequest { volume, blocks: status.blocks + 100, ..Default::default() };
            world.nodes[node].call(|pool| async move { pool.grow_volume(Request::new(request)).await });
        }
        (45..49, _) if !status.members.is_empty() => {
            let replica = world.random.pick(&status.members).replica;
            let request = TransferLeadershipRequest { volume, replica, ..Default::default() };
            world.nodes[node].call(|pool| async move { pool.transfer_leadership(Request::new(request)).await });
        }
        (49..53, _) => start_verification(world, id, node),
        // The next fault meets a quiet group.
        (53, _) => {
            world.set_idle(true);
            world.run(QUIET_MILLIS, |world| world.nodes[node].is_quiet(id));
        }
        _ => {}
    }
}

pub(crate) fn start_verification(world: &World, volume: VolumeId, leader: usize) {
    let request = VolumeRef { volume: volume.to_bytes(), ..Default::default() };
    world.nodes[leader].call(|pool| async move { pool.verify_volume(Request::new(request)).await });
}

fn change_snapshot(
    world: &World,
    (volume, leader): (VolumeId, usize),
    action: Action,
    snapshot: SnapshotId,
    done: impl FnOnce() + Send + 'static,
) {
    let (volume, snapshot, name) = (volume.to_bytes(), snapshot.to_bytes(), world.now.to_string());
    let request = SnapshotRequest { volume, action: action.into(), snapshot, name, ..Default::default() };
    world.nodes[leader]
        .call(|pool| async move { pool.change_snapshot(Request::new(request)).await.inspect(|_| done()) });
}

pub(crate) fn take_snapshot(world: &World, volume: usize, leader: usize) -> SnapshotId {
    let (id, history) = (SnapshotId::random(), world.volumes[volume].history.clone());
    history.lock().unwrap().begin_snapshot(id);
    let done = move || history.lock().unwrap().acknowledge_snapshot(id);
    change_snapshot(world, (world.volumes[volume].id, leader), Action::Take, id, done);
    id
}

fn roll_back(world: &World, volume: usize, leader: usize, snapshot: SnapshotId) {
    let volume = &world.volumes[volume];
    let stored = world.nodes[leader].stored_id(volume.id, snapshot);
    let Some(values) = world.nodes[leader].store(volume.id).and_then(|store| volume.read_snapshot(&store, stored))
    else {
        return;
    };
    let history = volume.history.clone();
    let start = history.lock().unwrap().write_all(&values);
    change_snapshot(world, (volume.id, leader), Action::Rollback, snapshot, move || {
        history.lock().unwrap().acknowledge(start)
    });
}

/// Clones a snapshot of the healthy main volume, often on only some of its pools.
pub(crate) fn clone_main(world: &mut World) {
    world.wait(2000);
    let ((leader, status), mut holders) = (world.leader().unwrap(), world.holders(MAIN));
    let snapshot = take_snapshot(world, 0, leader);
    let has_it = |world: &World, node: &usize| {
        world.nodes[*node].store(MAIN).unwrap().snapshots().iter().any(|held| held.id == snapshot)
    };
    world
        .expect(5000, "a snapshot did not reach every replica", |world| holders.iter().all(|node| has_it(world, node)));
    let values = world.volumes[0].read_snapshot(&world.nodes[leader].store(MAIN).unwrap(), snapshot).unwrap();
    let wanted = holders.len();
    holders.truncate(wanted - world.random.index(2));
    let origin = SnapshotRef { volume: MAIN.to_bytes(), snapshot: snapshot.to_bytes() };
    let at = world.add_volume(&holders, Some((origin, status.blocks)));
    world.volumes[at].controller.wanted = wanted;
    {
        let mut history = world.volumes[at].history.lock().unwrap();
        let start = history.write_all(&values);
        history.acknowledge(start);
    }
    world.start_client(at, false);
    world.expect_writes(10_000, "a clone took no writes");
}
