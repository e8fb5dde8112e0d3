//! The end of a seed: every replica must hold what the history says, and pass the pool's own checks.

use ballast_api::control::VolumeRef;
use ballast_api::control::pool_control_server::PoolControl as _;
use ballast_api::{BlockCount, Lba};
use ballast_planner::internal::membership::is_damaged;
use ballast_pool::{Replica, inspect_on};
use futures_util::FutureExt as _;
use tonic::Request;

use crate::admin::start_verification;
use crate::block;
use crate::client::{self, Client};
use crate::controller::leader;
use crate::volume::Volume;
use crate::world::World;

const FREE_MILLIS: u64 = 20_000;
const CONVERGE_MILLIS: u64 = 90_000;
/// Allows for one retry of a repair.
const REPAIR_MILLIS: u64 = 30_000;

pub(crate) fn replicas(world: &World, volume: &Volume) -> Vec<Replica> {
    world.holders(volume.id).into_iter().filter_map(|node| world.nodes[node].store(volume.id)).collect()
}

pub(crate) fn converge(world: &mut World) {
    let has_converged = |world: &World, volume: &Volume| {
        let replicas = replicas(world, volume);
        let last = replicas.iter().filter_map(|replica| replica.log_state().last).max_by_key(|mark| mark.index);
        // A volume with lost blocks is not scaled down, and a block without any good copy may stay in a snapshot.
        let statuses = || Vec::from_iter(world.nodes.iter().filter_map(|node| node.status(volume.id)));
        let keeps_replicas =
            !world.destroyed.is_empty() && volume.controller.is_settled && is_damaged(statuses().iter());
        let wanted = volume.controller.wanted;
        (replicas.len() == wanted || (replicas.len() > wanted && keeps_replicas))
            && replicas.iter().all(|replica| replica.applied() == last)
    };
    world.expect(CONVERGE_MILLIS, "the replicas did not converge", |world| {
        world.clients.iter().all(Client::has_stopped) && world.volumes.iter().all(|volume| has_converged(world, volume))
    });
}

/// The values of the volume and of its snapshots; `None` for a block that cannot be read.
fn contents(replica: &Replica) -> Vec<Option<u64>> {
    let value =
        |read: Option<Result<ballast_pool::BlockData, _>>| read.unwrap().ok().map(|data| block::decode(&data.payload));
    let mut all: Vec<_> =
        client::blocks().map(|lba| value(replica.read(Lba(lba), BlockCount(1)).now_or_never())).collect();
    for info in replica.snapshots() {
        let view = replica.open_snapshot(info.id).now_or_never().unwrap().unwrap();
        all.extend(client::blocks().map(|lba| value(view.read(Lba(lba), BlockCount(1)).now_or_never())));
    }
    all
}

/// A scrub must repair every block of which any replica has a copy.
fn scrub(world: &mut World) {
    for process in world.nodes.iter().filter_map(|node| node.process.as_ref()) {
        process.pool.start_scrub().unwrap();
        while process.pool.scrub_step().unwrap() {}
    }
    let is_repaired = |world: &World, volume: &Volume| {
        let readable = |replica| contents(replica).iter().map(Option::is_some).collect::<Vec<_>>();
        let replicas = replicas(world, volume);
        replicas.windows(2).all(|pair| readable(&pair[0]) == readable(&pair[1]))
    };
    for _ in 0..REPAIR_MILLIS / 500 {
        world.wait(500);
        if world.volumes.iter().all(|volume| is_repaired(world, volume)) {
            return converge(world);
        }
    }
    world.expect(1, "a damaged block was not repaired", |_| false);
}

/// The replicas must find that they agree.
fn compare_maps(world: &mut World, at: usize) {
    let (id, wanted) = (world.volumes[at].id, replicas(world, &world.volumes[at]).len());
    for _ in 0..10 {
        let Some((node, before)) = leader(&world.nodes, id) else {
            world.wait(2000);
            continue;
        };
        start_verification(world, id, node);
        let has_agreed = |world: &World| {
            let result = world.nodes[node].status(id).and_then(|status| status.verification);
            result.is_some_and(|result| result.index > before.last_index && result.agreeing.len() == wanted)
        };
        if world.run(3000, has_agreed) {
            return;
        }
    }
    world.expect(1, "the replicas did not verify their maps", |_| false);
}

/// Returns whether a block was lost on all replicas, which only faults that damaged every copy may cause.
pub(crate) fn compare_replicas(world: &mut World) -> bool {
    world.clients.iter().for_each(Client::stop);
    converge(world);
    if world.workload.expects_rot {
        scrub(world);
    }
    let mut is_any_lost = false;
    for volume in &world.volumes {
        let replicas = replicas(world, volume);
        for replica in &replicas {
            let values = contents(replica);
            for (lba, value) in client::blocks().zip(&values) {
                let mut history = volume.history.lock().unwrap();
                let start = history.tick();
                value.iter().for_each(|value| history.read(lba, *value, start));
            }
            replica.snapshots().iter().for_each(|snapshot| _ = volume.read_snapshot(replica, snapshot.id));
            assert_eq!(replica.snapshots(), replicas[0].snapshots(), "wrong data: snapshots differ");
            assert_eq!(values, contents(&replicas[0]), "wrong data: replicas differ");
            assert_eq!(replica.usage().mapped, replicas[0].usage().mapped, "wrong data: mapped blocks");
            for (lba, _) in
                Vec::from_iter(client::blocks()).iter().cycle().zip(&values).filter(|(_, value)| value.is_none())
            {
                assert!(world.destroyed.contains(lba), "the last good copy was destroyed: block {lba}");
                is_any_lost = true;
            }
        }
    }
    (0..world.volumes.len()).for_each(|at| compare_maps(world, at));
    for node in &world.nodes {
        // Blocks that only a log still holds are not repaired.
        let report = inspect_on(node.disks.copy().devices(), !world.workload.expects_rot).unwrap();
        assert!(report.problems.is_empty(), "{report}");
    }
    is_any_lost
}

/// Deleting the volumes must free every block, without any further I/O.
pub(crate) fn delete_everything(world: &mut World) {
    let mut volumes: Vec<_> = world.volumes.drain(..).map(|volume| volume.id).collect();
    let first = world.random.index(volumes.len());
    volumes.rotate_left(first);
    for volume in volumes {
        for node in &world.nodes {
            let request = VolumeRef { volume: volume.to_bytes(), ..VolumeRef::default() };
            node.call(|pool| async move { pool.delete_replica(Request::new(request)).await });
        }
        world.wait(200);
    }
    let allocated = |world: &World| -> Vec<u64> {
        world.nodes.iter().flat_map(|node| &node.process).map(|process| process.pool.stats().allocated_bytes).collect()
    };
    let is_freed = world.run(FREE_MILLIS, |world| allocated(world).iter().all(|bytes| *bytes == 0));
    assert!(is_freed, "bytes stay allocated: {:?}", allocated(world));
}
