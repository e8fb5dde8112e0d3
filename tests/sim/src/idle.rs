//! One seed of an idle group: it goes quiet, and each fault then meets it while it is quiet.

use crate::liveness::RESUME_MILLIS;
use crate::network::LinkFault;
use crate::verify::compare_replicas;
use crate::volume::MAIN;
use crate::world::World;

/// Several times the idle period after which a group goes quiet.
const QUIET_MILLIS: u64 = 30_000;
/// Allows for a second election.
const ELECTION_MILLIS: u64 = 6000;

/// Panics at a violation.
pub(crate) fn run(seed: u64) -> String {
    let mut world = World::new(seed);
    world.recover();
    let has_witness = world.volumes[0].controller.wanted == 2;
    if has_witness {
        world.set_idle(true);
        let is_any_quiet = world.run(QUIET_MILLIS, |world| world.nodes.iter().any(|node| node.is_quiet(MAIN)));
        assert!(!is_any_quiet, "a group with a witness went quiet");
    } else {
        for event in [stay_idle, kill_leader, pause_leader, isolate_leader, kill_follower] {
            world.set_idle(true);
            world.expect(QUIET_MILLIS, "the group did not go quiet", is_quiet);
            let (node, status) = world.leader().unwrap();
            event(&mut world, node, status.term);
            world.set_idle(false);
            world.recover();
        }
    }
    compare_replicas(&mut world);
    format!("witness: {has_witness}")
}

fn is_quiet(world: &World) -> bool {
    world.nodes.iter().filter(|node| node.is_quiet(MAIN)).count() == 3
}

/// The members that the leader reports as in contact, including itself.
fn in_contact(world: &World) -> usize {
    let members = world.leader().map(|(_, status)| status.members).unwrap_or_default();
    members.iter().filter(|member| member.in_contact == Some(true)).count()
}

fn expect_election(world: &mut World, term: u64) {
    let is_elected = |world: &World| world.leader().is_some_and(|(_, status)| status.term > term);
    world.expect(ELECTION_MILLIS, "a quiet leader was not replaced", is_elected);
}

/// The status stays healthy, and I/O resumes without a retry or an election.
fn stay_idle(world: &mut World, _: usize, term: u64) {
    let retries = world.clients[0].retries();
    let is_disturbed = world.run(QUIET_MILLIS, |world| !is_quiet(world) || in_contact(world) != 3);
    assert!(!is_disturbed, "a healthy idle group woke or reported a missing member");
    world.set_idle(false);
    world.expect_writes(RESUME_MILLIS, "no write completed after a quiet period");
    assert_eq!((world.clients[0].retries(), world.leader().unwrap().1.term), (retries, term));
}

fn kill_leader(world: &mut World, node: usize, term: u64) {
    world.outages.insert(node, u64::MAX);
    expect_election(world, term);
}

fn pause_leader(world: &mut World, node: usize, term: u64) {
    world.nodes[node].process.as_mut().unwrap().host.paused_until = u64::MAX;
    expect_election(world, term);
}

/// The old client still reaches the old leader, and must not read what a new client has overwritten.
fn isolate_leader(world: &mut World, node: usize, term: u64) {
    world.network.disturb(node, 0..world.nodes.len(), LinkFault::Cut);
    expect_election(world, term);
    world.start_client(0, false);
    world.expect_writes(RESUME_MILLIS, "the new leader took no writes");
    world.set_idle(false);
    world.run(ELECTION_MILLIS, |_| false);
}

fn kill_follower(world: &mut World, leader: usize, _: u64) {
    let follower = (0..world.nodes.len()).find(|node| *node != leader && world.nodes[*node].is_quiet(MAIN)).unwrap();
    world.outages.insert(follower, u64::MAX);
    world.expect(2000, "a dead follower was not reported", |world| in_contact(world) == 2);
}
