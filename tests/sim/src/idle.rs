//! One seed of an idle group: it goes quiet, and each fault then meets it while it is quiet.

use crate::controller::leader;
use crate::node::Node;
use crate::scenario::{FAILOVER_MILLIS, expect, expect_writes, recover, verify};
use crate::world::World;

/// Several times the idle period after which a group goes quiet.
const QUIET_MILLIS: u64 = 30_000;
/// Allows for a second election.
const ELECTION_MILLIS: u64 = 6000;

/// Panics at a violation.
pub(crate) fn run(seed: u64) -> String {
    let mut world = World::new(seed);
    world.start_client();
    recover(&mut world);
    let has_witness = world.controller.wanted == 2;
    if has_witness {
        set_idle(&world, true);
        let is_any_quiet = world.run(QUIET_MILLIS, |world| world.nodes.iter().any(Node::is_quiet));
        assert!(!is_any_quiet, "a group with a witness went quiet");
    } else {
        for event in [stay_idle, kill_leader, pause_leader, isolate_leader, kill_follower] {
            set_idle(&world, true);
            expect(&mut world, QUIET_MILLIS, "the group did not go quiet", is_quiet);
            let (node, status) = leader(&world.nodes).unwrap();
            event(&mut world, node, status.term);
            set_idle(&world, false);
            recover(&mut world);
        }
    }
    verify(&mut world);
    format!("witness: {has_witness}")
}

fn set_idle(world: &World, is_idle: bool) {
    world.clients.iter().for_each(|client| client.set_idle(is_idle));
}

fn is_quiet(world: &World) -> bool {
    world.nodes.iter().filter(|node| node.is_quiet()).count() == 3
}

/// The members that the leader reports as in contact, including itself.
fn in_contact(world: &World) -> usize {
    let members = leader(&world.nodes).map(|(_, status)| status.members).unwrap_or_default();
    members.iter().filter(|member| member.in_contact == Some(true)).count()
}

fn expect_election(world: &mut World, term: u64) {
    let is_elected = |world: &World| leader(&world.nodes).is_some_and(|(_, status)| status.term > term);
    expect(world, ELECTION_MILLIS, "a quiet leader was not replaced", is_elected);
}

/// The status stays healthy, and I/O resumes without a retry or an election.
fn stay_idle(world: &mut World, _: usize, term: u64) {
    let retries = world.clients[0].retries();
    let is_disturbed = world.run(QUIET_MILLIS, |world| !is_quiet(world) || in_contact(world) != 3);
    assert!(!is_disturbed, "a healthy idle group woke or reported a missing member");
    set_idle(world, false);
    expect_writes(world, FAILOVER_MILLIS, "no write completed after a quiet period");
    assert_eq!((world.clients[0].retries(), leader(&world.nodes).unwrap().1.term), (retries, term));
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
    world.network.cuts.replace((0..world.nodes.len()).flat_map(|other| [(node, other), (other, node)]).collect());
    expect_election(world, term);
    world.start_client();
    expect_writes(world, FAILOVER_MILLIS, "the new leader took no writes");
    set_idle(world, false);
    world.run(ELECTION_MILLIS, |_| false);
}

fn kill_follower(world: &mut World, leader: usize, _: u64) {
    let follower = (0..world.nodes.len()).find(|node| *node != leader && world.nodes[*node].is_quiet()).unwrap();
    world.outages.insert(follower, u64::MAX);
    expect(world, 2000, "a dead follower was not reported", |world| in_contact(world) == 2);
}
