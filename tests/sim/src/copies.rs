//! Scenarios in which Ballast's own actions could destroy the last good copy of a block, and others with
//! faults on several disks at once. The seed chooses one.

use std::time::Duration;

use ballast_api::ReplicaRole;
use ballast_replica::planted::Safeguard;

use crate::client::{self, Client};
use crate::node::Process;
use crate::volume::MAIN;
use crate::world::{Layout, World};
use crate::{admin, damage, drills, verify};

/// Seeds that differ by this number run the same scenario.
pub(crate) const SCENARIOS: u64 = 8;
pub(crate) const READ_ERRORS: u64 = 0;
pub(crate) const ROT: u64 = 1;
const ROT_AND_READ_ERRORS: u64 = 2;
pub(crate) const REVERTED_MEMORY: u64 = 3;
pub(crate) const REVERTED_UNDER_A_TARGET: u64 = 4;
pub(crate) const REVERTED_MAJORITY: u64 = 5;
pub(crate) const SLOW_DISKS: u64 = 6;

const SLOW_BATCH_MILLIS: u64 = 2000;

pub(crate) fn run(seed: u64) -> String {
    let (scenario, variant) = (seed % SCENARIOS, seed / SCENARIOS);
    let removes = scenario <= ROT_AND_READ_ERRORS;
    let layout = Layout {
        replicas: if removes { 1 + variant as usize % 3 } else { 3 },
        grace: Duration::from_secs(if removes { 2 } else { 3600 }),
        reads_may_fail: removes,
    };
    let mut world = World::with_layout(seed, Some(layout));
    world.recover();
    world.wait(3000);
    match scenario {
        READ_ERRORS | ROT | ROT_AND_READ_ERRORS => {
            remove_a_replica(&mut world, scenario != READ_ERRORS, scenario != ROT)
        }
        REVERTED_MEMORY => {
            Safeguard::Receipts.disable();
            drills::revert_the_only_other_copy(&mut world, variant as usize % 3, true);
        }
        REVERTED_UNDER_A_TARGET | REVERTED_MAJORITY => {
            if revert_a_majority(&mut world, scenario == REVERTED_UNDER_A_TARGET) {
                return String::from("forked: true");
            }
        }
        SLOW_DISKS => slow_down_all_disks(&mut world),
        _ => fail_the_leaders_reads(&mut world),
    }
    world.recover();
    let lost = verify::compare_replicas(&mut world);
    verify::delete_everything(&mut world);
    format!("forked: false, lost: {lost}, relocating: {}", world.rotted_while_relocating)
}

/// Stops the load, and waits until every replica has all writes durably.
fn quiesce(world: &mut World) {
    world.clients.iter().for_each(Client::stop);
    verify::converge(world);
    world.wait(3000);
}

/// Each block keeps one good copy, on a replica of its own. Now and then one block keeps none.
fn rot_all_copies_but_one(world: &mut World) {
    let holders = world.holders(MAIN);
    let survivors: Vec<_> = client::blocks().map(|lba| (lba, *world.random.pick(&holders))).collect();
    let destroyed = world.random.percent(25).then(|| world.random.pick(&survivors).0);
    world.destroyed.extend(destroyed);
    for node in holders {
        // A pool maps a copy right after verifying it. Here that can take longer than an audit, so rot in an
        // unmapped copy would in effect arrive after the audit, which nothing can guard against.
        let moved = world.nodes[node].process.as_mut().map_or(0, Process::finish_relocation);
        world.rotted_while_relocating |= moved > 0;
        let rotten = survivors.iter().filter(|(_, survivor)| *survivor != node).map(|(lba, _)| *lba);
        damage::spoil_addresses(world, node, &Vec::from_iter(rotten.chain(destroyed)));
    }
}

fn remove_a_replica(world: &mut World, with_rot: bool, with_read_errors: bool) {
    // The snapshot keeps blocks that the load neither reads nor overwrites.
    admin::take_snapshot(world, 0, world.leader().unwrap().0);
    world.wait(2000);
    quiesce(world);
    if with_rot {
        rot_all_copies_but_one(world);
    }
    world.start_client(0, false);
    let is_idle = world.random.percent(50);
    world.set_idle(is_idle);
    let holders = world.holders(MAIN);
    let node = *world.random.pick(&holders);
    for (at, other) in world.nodes.iter_mut().enumerate() {
        other.has_read_errors = with_read_errors && world.random.percent(if at == node { 80 } else { 30 });
    }
    let controller = &mut world.volumes[0].controller;
    match world.random.below(4) {
        0 if holders.len() > 1 => controller.wanted = 1 + world.random.index(holders.len() - 1),
        // It is replaced while it is down, and returns as a former member.
        1 if holders.len() > 1 => world.switch_off(node, world.now + 15_000),
        2 => controller.rebalance_from = Some(node),
        _ => controller.draining = Some(node),
    }
    let millis = 5000 + world.random.below(30_000);
    world.wait(millis);
    world.nodes.iter_mut().for_each(|node| node.has_read_errors = false);
    world.volumes[0].controller.is_settled = false;
    world.expect(90_000, "the removal did not finish", |world| world.volumes[0].controller.is_settled);
}

/// Two nodes return with old disks while the third is down. Returns whether the third is then forked;
/// otherwise the volume must have all its writes.
fn revert_a_majority(world: &mut World, keeps_target: bool) -> bool {
    let intact = world.random.index(3);
    let images = [1, 2].map(|nth| (intact + nth) % 3).map(|node| (node, world.nodes[node].disks.copy()));
    world.wait(4000);
    world.set_idle(true);
    world.wait(3000);
    if !keeps_target {
        quiesce(world);
        world.clients[0].host.paused_until = u64::MAX;
    }
    let last = world.nodes[intact].store(MAIN).unwrap().log_state().last;
    world.volumes[0].may_fork = true;
    world.switch_off(intact, u64::MAX);
    for (node, image) in images {
        world.switch_off(node, 0);
        world.nodes[node].disks = image;
    }
    world.set_idle(false);
    if !keeps_target && world.random.percent(50) {
        // A new target extends the old state, until the logs can no longer be compared.
        world.volumes[0].history.lock().unwrap().is_forked = true;
        world.start_client(0, false);
    }
    world.wait(15_000);
    let has_elected =
        world.nodes.iter().filter_map(|node| node.status(MAIN)).any(|status| status.leader == status.replica);
    world.outages.insert(intact, 0);
    if keeps_target && !has_elected {
        return false;
    }
    world.wait(30_000);
    let node = &world.nodes[intact];
    let is_kept = node.status(MAIN).is_some_and(|status| status.role() == ReplicaRole::Forked)
        && node.store(MAIN).is_some_and(|store| store.is_consistent() && store.log_state().last == last);
    assert!(is_kept, "the last good copy was destroyed: {:?}", node.status(MAIN));
    true
}

fn slow_down_all_disks(world: &mut World) {
    let (leader, before) = world.leader().unwrap();
    world.nodes.iter_mut().for_each(|node| node.batch_millis = SLOW_BATCH_MILLIS);
    for _ in 0..3 {
        world.expect_writes(40_000, "slow disks took no writes");
    }
    assert_eq!(world.leader().map(|(_, now)| now.term), Some(before.term), "equally slow disks moved the leader");
    world.switch_off(leader, u64::MAX);
    world.expect_writes(60_000, "slow disks elected no leader");
}

/// No read may fail, because the followers have every block.
fn fail_the_leaders_reads(world: &mut World) {
    let (leader, _) = world.leader().unwrap();
    world.nodes[leader].has_read_errors = true;
    let has_moved = |world: &World| world.leader().is_some_and(|(now, _)| now != leader);
    world.expect(60_000, "the leader did not leave a failing disk", has_moved);
}
