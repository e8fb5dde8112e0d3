//! Faults that must line up to do harm, which random ones rarely do. Each starts from a healthy volume.

use ballast_api::control::TransferLeadershipRequest;
use ballast_api::control::pool_control_server::PoolControl as _;
use ballast_pool::sim::SimDisks;
use tonic::Request;

use crate::client::Client;
use crate::network::LinkFault;
use crate::volume::MAIN;
use crate::world::World;
use crate::{admin, damage, verify};

/// Long enough for the others to elect a leader, if they wrongly may.
const LEADER_AWAY_MILLIS: u64 = 6000;
/// Pools learn each other's progress once a second.
const PROBED_MILLIS: u64 = 2500;

fn until_the_next_write(world: &mut World) {
    let goal = world.volumes[0].acknowledged() + 1 + world.random.below(2);
    world.run(1000, |world| world.volumes[0].acknowledged() >= goal);
}

/// Makes `node` lead the main volume.
pub(crate) fn lead_on(world: &mut World, node: usize) {
    let replica = world.nodes[node].status(MAIN).unwrap().replica;
    for _ in 0..5 {
        let Some((leader, _)) = world.leader().filter(|(leader, _)| *leader != node) else { break };
        let request = TransferLeadershipRequest { volume: MAIN.to_bytes(), replica, ..Default::default() };
        world.nodes[leader].call(|pool| async move { pool.transfer_leadership(Request::new(request)).await });
        world.run(4000, |world| world.leader().is_some_and(|(leader, _)| leader == node));
    }
    world.recover();
}

/// The leader and the third of three replicas, such that `follower` is neither.
fn cast_around(world: &mut World, follower: usize) -> (usize, usize) {
    let (leader, absent) = ((follower + 1) % 3, (follower + 2) % 3);
    lead_on(world, leader);
    (leader, absent)
}

/// One member is down while the leader writes with another, whose disk may be stalled. Both lose power
/// just as a write is acknowledged, and the leader returns last.
pub(crate) fn lose_the_only_durable_copy(world: &mut World) {
    let Some((leader, _)) = world.leader() else { return };
    let mut others: Vec<usize> = (0..world.nodes.len()).filter(|node| *node != leader).collect();
    others.retain(|node| world.nodes[*node].status(MAIN).is_some());
    others.rotate_left(world.random.index(2));
    let [absent, partner] = others[..] else { return };
    world.outages.insert(absent, u64::MAX);
    world.wait(4000);
    if world.random.below(4) > 0 {
        world.nodes[partner].stalled_until = world.now + 1000;
    }
    until_the_next_write(world);
    world.outages.extend([(absent, 0), (partner, 0), (leader, world.now + LEADER_AWAY_MILLIS)]);
    world.wait(LEADER_AWAY_MILLIS);
}

/// The same, but the partner has flushed the write, and its last batch then rots.
pub(crate) fn damage_the_last_batch(world: &mut World, partner: usize) {
    let (leader, absent) = cast_around(world, partner);
    world.outages.insert(absent, u64::MAX);
    world.wait(1000);
    until_the_next_write(world);
    let newest = damage::payload(&world.nodes[partner], MAIN).pop();
    world.switch_off(partner, 0);
    world.switch_off(leader, world.now + LEADER_AWAY_MILLIS);
    match newest.filter(|_| world.random.percent(60)) {
        Some(block) => damage::spoil_logged(world, partner, MAIN, block),
        None => damage::spoil_last_header(&world.nodes[partner].disks, &mut world.random),
    }
    world.outages.insert(absent, 0);
    world.wait(LEADER_AWAY_MILLIS);
    world.recover();
}

/// The leader writes with one follower only. That one's disk is then reverted, while the leader is down.
pub(crate) fn revert_the_only_other_copy(world: &mut World, partner: usize, with_memory: bool) {
    let (leader, absent) = cast_around(world, partner);
    world.network.disturb(leader, [absent], LinkFault::Cut);
    if with_memory {
        let node = &mut world.nodes[partner];
        node.restored_opening = node.process.as_ref().map(|process| process.pool.stamp().opening);
    }
    let image = world.nodes[partner].disks.copy();
    world.wait(PROBED_MILLIS);
    world.switch_off(leader, world.now + LEADER_AWAY_MILLIS);
    world.switch_off(partner, 0);
    world.nodes[partner].disks = image;
    world.wait(LEADER_AWAY_MILLIS);
    world.recover();
}

/// The same, but the third replica is down and sees nothing. All three then start together.
pub(crate) fn revert_while_all_are_down(world: &mut World, partner: usize) {
    let (leader, absent) = cast_around(world, partner);
    world.switch_off(absent, u64::MAX);
    let image = world.nodes[partner].disks.copy();
    world.wait(2 * PROBED_MILLIS);
    world.switch_off(leader, 0);
    world.switch_off(partner, 0);
    world.nodes[partner].disks = image;
    world.outages.insert(absent, 0);
    world.wait(PROBED_MILLIS);
    world.recover();
}

/// A node returns with its disk as it was long ago.
pub(crate) fn restore_an_old_image(world: &mut World, node: usize, image: SimDisks) {
    world.wait(PROBED_MILLIS);
    tracing::info!(world.now, node, "reverted");
    world.switch_off(node, 0);
    world.nodes[node].disks = image;
    world.wait(PROBED_MILLIS);
    world.recover();
}

/// The leader's blocks rot while one follower has only their older versions.
pub(crate) fn rot_beside_a_stale_copy(world: &mut World, leader: usize) {
    lead_on(world, leader);
    world.wait(2000);
    world.network.faults.borrow_mut().insert((leader, (leader + 1) % 3), LinkFault::DropsLarge);
    world.wait(1000);
    for _ in 0..4 {
        world.wait(500);
        for block in damage::payload(&world.nodes[leader], MAIN) {
            damage::spoil_logged(world, leader, MAIN, block);
        }
    }
    world.recover();
}

/// Two nodes are restored while the third is down, and the target restarts. Only their stored stamps expose them.
pub(crate) fn restore_a_majority_beside_stored_stamps(world: &mut World) {
    let intact = world.random.index(3);
    let images = [1, 2].map(|nth| (intact + nth) % 3).map(|node| (node, world.nodes[node].disks.copy()));
    world.wait(4000);
    for node in &mut world.nodes {
        node.stored_stamp = node.process.as_ref().map(|process| process.pool.lasting_stamp());
    }
    world.clients.iter().for_each(Client::stop);
    verify::converge(world);
    world.clients[0].host.paused_until = u64::MAX;
    world.switch_off(intact, u64::MAX);
    for (node, image) in images {
        let until = world.now + world.random.below(3000);
        world.switch_off(node, until);
        world.nodes[node].disks = image;
    }
    world.start_client(0, false);
    world.wait(15_000);
    assert!(world.leader().is_none(), "wrong data: the restored pools have elected a leader");
    world.recover();
}

/// A clone's replica is lost with its origin's. Returns whether the new one shares the origin's blocks.
pub(crate) fn rebuild_a_clone(world: &mut World) -> bool {
    admin::clone_main(world);
    let Some(clone) = world.volumes.get(1).map(|volume| volume.id) else { return false };
    world.recover();
    let node = *world.random.pick(&world.holders(MAIN));
    let spare = (0..world.nodes.len()).find(|node| !world.holders(MAIN).contains(node)).unwrap();
    for volume in [0, 1] {
        world.volumes[volume].controller.draining = Some(node);
        let id = world.volumes[volume].id;
        // Faults interrupt the clone's rebuild.
        for _ in 0..2 * volume {
            world.run(5000, |world| world.nodes[spare].store(id).is_some_and(|store| store.is_rebuilding()));
            let millis = world.random.below(400);
            world.wait(millis);
            world.outages.insert(world.random.index(world.nodes.len()), world.now + 500);
            world.wait(1000);
        }
        world.expect(90_000, "the drain did not finish", |world| {
            world.nodes[node].process.is_some() && world.nodes[node].store(id).is_none()
        });
    }
    world.recover();
    world.nodes[spare].store(clone).is_some_and(|store| store.origin().is_some())
}

/// The controller drops the leader's object, as it can on the report of a deposed leader.
pub(crate) fn drop_the_leaders_object(world: &mut World) {
    if let Some((_, leader)) = world.leader().filter(|_| world.holders(MAIN).len() > 1) {
        world.volumes[0].controller.drop_object(leader.replica);
        world.recover();
    }
}

/// Entries that only the leader has are damaged. It must then send them, to the one follower that returns.
pub(crate) fn damage_uncommitted_entries(world: &mut World, leader: usize) {
    lead_on(world, leader);
    let [returning, absent] = [1, 2].map(|step| (leader + step) % 3);
    world.switch_off(returning, u64::MAX);
    world.switch_off(absent, u64::MAX);
    world.wait(1500);
    // It would send the entries from memory.
    world.switch_off(leader, 0);
    world.wait(1000);
    if let Some(newest) = damage::payload(&world.nodes[leader], MAIN).pop() {
        damage::spoil_logged(world, leader, MAIN, newest);
    }
    world.outages.insert(returning, 0);
    world.expect_writes(60_000, "a damaged entry blocks writes");
    world.recover();
}

/// A follower is reverted while its appends hang, so that a heartbeat finds out. The purge must wait for the stream.
pub(crate) fn revert_behind_a_stalled_stream(world: &mut World, follower: usize) {
    let (leader, _) = cast_around(world, follower);
    let image = world.nodes[follower].disks.copy();
    world.wait(PROBED_MILLIS);
    world.network.faults.borrow_mut().insert((leader, follower), LinkFault::DropsLarge);
    let [down, stalled] = [1500, 8000].map(|millis| world.random.below(millis));
    world.switch_off(follower, world.now + down);
    world.nodes[follower].disks = image;
    world.wait(down + stalled);
    world.recover();
}
