//! Single faults that last. While the target reaches a healthy majority, I/O must complete.

use crate::network::LinkFault;
use crate::volume::MAIN;
use crate::world::World;

/// The longest pause after any one fault.
pub(crate) const RESUME_MILLIS: u64 = 20_000;
/// The same once the target's machine has stopped.
const STANDBY_MILLIS: u64 = 25_000;
const LEADER_MOVE_MILLIS: u64 = 10_000;
/// Long enough for a write that was in flight to be acknowledged.
const IN_FLIGHT_MILLIS: u64 = 300;

/// Returns the longest time in which too few writes completed.
pub(crate) fn survive_one_fault(world: &mut World) -> u64 {
    let (leader, nodes) = (world.leader().unwrap().0, world.nodes.len());
    let node = if world.random.percent(60) { leader } else { world.random.index(nodes) };
    let others: Vec<usize> = (0..nodes + world.clients.len()).filter(|other| *other != node).collect();
    let (kind, other) = (world.random.below(12), *world.random.pick(&others));
    // With a witness, a leader that can send data to nobody still commits, and then has the only current copy.
    let strands_data = matches!(kind, 8 | 9) && world.volumes[0].controller.wanted == 2;
    let link = if strands_data || world.random.percent(50) { LinkFault::Cut } else { LinkFault::DropsLarge };
    tracing::info!(world.now, kind, node, other, ?link, "lasting fault");
    let mut faults = Vec::new();
    match kind {
        0 => _ = world.outages.insert(node, u64::MAX),
        1 => world.nodes[node].process.as_mut().unwrap().host.paused_until = u64::MAX,
        2 => world.nodes[node].stalled_until = u64::MAX,
        3 => world.nodes[node].batch_millis = 700,
        4 => world.network.disturb(node, [other], link),
        5 => faults.push((node, other)),
        6 => faults.push((other, node)),
        7 => world.network.disturb(node, nodes..nodes + world.clients.len(), link),
        8 => world.network.disturb(node, others, link),
        9 => faults.extend(others.iter().map(|other| (node, *other))),
        10 => faults.extend(others.iter().map(|other| (*other, node))),
        _ => world.network.disturb(node, others, LinkFault::Narrow(40)),
    }
    world.network.faults.borrow_mut().extend(faults.into_iter().map(|pair| (pair, link)));
    let what = format!(
        "I/O did not complete beside fault {kind} ({link:?}) of hosts {node} and {other}, with leader {leader},"
    );
    let (start, mut since, mut pause) = (world.now, world.now, 0);
    world.wait(IN_FLIGHT_MILLIS);
    while world.now < start + 8000 {
        world.expect_writes(RESUME_MILLIS, &what);
        (pause, since) = (pause.max(world.now - since), world.now);
    }
    if kind == 3 {
        let has_moved = |world: &World| world.leader().is_some_and(|(leader, _)| leader != node);
        world.expect(
            (start + LEADER_MOVE_MILLIS).max(world.now + 500) - world.now,
            "the leader did not leave a slow disk",
            has_moved,
        );
    }
    world.recover();
    pause
}

/// The target freezes while the responses to many reads wait for it.
pub(crate) fn fail_over_to_a_standby(world: &mut World) {
    world.start_client(0, true);
    let standby = world.clients.len() - 1;
    let is_online = |world: &World| world.clients[standby].is_online();
    assert!(!world.run(3000, is_online), "a standby took over from a working target");
    assert_eq!(world.clients[0].volume, MAIN);
    world.clients[0].flood();
    let delay = world.random.below(100);
    world.wait(1 + delay);
    world.clients[0].host.paused_until = u64::MAX;
    world.expect(STANDBY_MILLIS, "the standby did not take over", is_online);
    world.expect_writes(RESUME_MILLIS, "the standby took no writes");
    world.clients[0].host.paused_until = 0;
}
