//! The rewind window. Every point must show the volume as it was at the start of each second that it
//! claims, on every replica.

use std::sync::Mutex;

use ballast_api::control::pool_control_server::PoolControl as _;
use ballast_api::control::{RewindWindowRequest, SnapshotAtRequest};
use ballast_api::{SnapshotId, VolumeId};
use ballast_replica::simulated_rewind::seconds_of;
use tonic::Request;

use crate::client::Client;
use crate::controller::leader;
use crate::drills::lead_on;
use crate::verify;
use crate::volume::MAIN;
use crate::world::World;

/// Leaders compare their points with their members' every 64 s.
const ALIGN_MILLIS: u64 = 70_000;

/// The snapshots of past seconds that were acknowledged, with their volume and second.
static PINNED: Mutex<Vec<(VolumeId, SnapshotId, u64)>> = Mutex::new(Vec::new());

fn set_window(world: &World, (volume, node): (VolumeId, usize), window_s: u32, budget_bytes: u64) {
    let request = RewindWindowRequest { volume: volume.to_bytes(), window_s, budget_bytes, ..Default::default() };
    world.nodes[node].call(|pool| async move { pool.set_rewind_window(Request::new(request)).await });
}

/// Whether the main volume's history reaches from `since` to now, without a gap.
fn covers(world: &World, since: u64) -> bool {
    let status = world.leader().and_then(|(_, status)| status.rewind);
    status
        .and_then(|status| status.available.last().copied().filter(|range| range.last_s == status.now_s))
        .is_some_and(|range| range.first_s <= since)
}

fn start(world: &mut World, window_s: u32) {
    for _ in 0..30 {
        if let Some((node, _)) = world.leader() {
            set_window(world, (MAIN, node), window_s, 0);
        }
        if world.run(2000, |world| covers(world, u64::MAX)) {
            return;
        }
    }
    world.expect(1, "no history was recorded", |_| false);
}

/// Sets a window on the healthy main volume. Its history must survive a restart of all pools.
pub(crate) fn begin(world: &mut World) {
    let window = *world.random.pick(&[5, 20, 600]);
    start(world, window);
    if window == 600 && world.random.percent(30) {
        let since = world.second();
        world.wait(3000);
        (0..world.nodes.len()).for_each(|node| world.switch_off(node, world.now + 500));
        world.wait(1000);
        world.expect(20_000, "the history did not survive a restart", |world| covers(world, since));
    }
}

/// Checks the points so far, and then pins a second or changes the window.
pub(crate) fn administer(world: &mut World) {
    check(world);
    let at = world.random.index(world.volumes.len());
    let volume = world.volumes[at].id;
    let Some((node, _)) = leader(&world.nodes, volume) else { return };
    if world.random.percent(25) {
        let (window, budget) = (*world.random.pick(&[0, 5, 20, 600]), *world.random.pick(&[0, 0, 200 << 10]));
        return set_window(world, (volume, node), window, budget);
    }
    let (id, time_s) = (SnapshotId::random(), world.second().saturating_sub(world.random.below(12)));
    let (snapshot, name) = (id.to_bytes(), format!("at {}", world.now));
    let request = SnapshotAtRequest { volume: volume.to_bytes(), snapshot, name, time_s, ..Default::default() };
    world.nodes[node].call(|pool| async move {
        pool.snapshot_at(Request::new(request)).await.inspect(|_| PINNED.lock().unwrap().push((volume, id, time_s)))
    });
}

fn check(world: &World) {
    for volume in &world.volumes {
        let stores = world.nodes.iter().filter_map(|node| node.store(volume.id));
        for store in stores.filter(|store| store.is_consistent()) {
            let points = store.snapshots().into_iter().filter(|info| seconds_of(info.id).is_some());
            // Reading takes a hold, which costs a checkpoint, so only the newest are read before the end.
            points.rev().take(4).for_each(|info| _ = volume.read_snapshot(&store, info.id));
        }
    }
}

/// Once the replicas have converged, each must list the snapshots in the order of their contents, and
/// have the point of every pinned second. Returns the number of such snapshots.
pub(crate) fn check_pins(world: &World) -> usize {
    let mut found = 0;
    for volume in &world.volumes {
        for node in world.holders(volume.id).into_iter().map(|at| &world.nodes[at]) {
            let (held, mut last) = (node.store(volume.id).unwrap().snapshots(), 0);
            for listed in node.status(volume.id).unwrap().snapshots {
                let id = SnapshotId::from_slice(&listed.snapshot).unwrap();
                let stored = node.stored_id(volume.id, id);
                let at = held.iter().position(|info| info.id == stored).expect("wrong data: a snapshot is missing");
                assert!(std::mem::replace(&mut last, at) <= at, "wrong data: snapshots are out of order");
                if let Some((.., second)) = PINNED.lock().unwrap().iter().find(|pin| (pin.0, pin.1) == (volume.id, id))
                {
                    assert!(seconds_of(stored).unwrap().contains(second), "wrong data: another second was pinned");
                    found += 1;
                }
            }
        }
    }
    found
}

/// After the faults, recording must resume by itself. Turning it off must delete every point that is not pinned.
pub(crate) fn end(world: &mut World) {
    start(world, 600);
    if world.random.percent(50) {
        return;
    }
    let is_cleared = |world: &World| {
        let Some((node, status)) = world.leader() else { return false };
        status.rewind.is_none() && world.nodes[node].store(MAIN).unwrap().snapshots().len() <= status.snapshots.len()
    };
    check(world);
    for _ in 0..10 {
        world.leader().into_iter().for_each(|(node, _)| set_window(world, (MAIN, node), 0, 0));
        if world.run(3000, is_cleared) {
            return;
        }
    }
    world.expect(1, "the history was not deleted", |_| false);
}

/// A full pool may have deleted points outside the log. The leader's next comparison must then delete them on the
/// other replicas. Returns whether any were left to delete.
pub(crate) fn await_alignment(world: &mut World) -> bool {
    let is_aligned = |world: &World| {
        world.volumes.iter().all(|volume| {
            verify::replicas(world, volume).windows(2).all(|pair| pair[0].snapshots() == pair[1].snapshots())
        })
    };
    if !world.had_full_pool {
        return false;
    }
    world.clients.iter().for_each(Client::stop);
    verify::converge(world);
    let was_aligned = is_aligned(world);
    if !was_aligned {
        check(world);
        world.expect(ALIGN_MILLIS, "wrong data: the points were not aligned", is_aligned);
    }
    !was_aligned
}

/// The leader's pool deletes points, and the window is turned off before the leader's next comparison. Returns whether
/// the other replicas were left with points to delete.
pub(crate) fn shed_before_the_window_ends(world: &mut World) -> bool {
    world.has_wall_clock = true;
    start(world, 600);
    world.wait(8000);
    let (leader, _) = world.leader().unwrap();
    // Without its followers, the leader cannot delete the points through the log.
    [1, 2].into_iter().for_each(|step| world.switch_off((leader + step) % 3, u64::MAX));
    (world.nodes[leader].is_full, world.had_full_pool) = (true, true);
    world.run(20_000, |world| world.nodes[leader].store(MAIN).unwrap().snapshots().len() <= 1);
    world.recover();
    lead_on(world, leader);
    set_window(world, (MAIN, leader), 0, 0);
    world.wait(3000);
    await_alignment(world)
}
