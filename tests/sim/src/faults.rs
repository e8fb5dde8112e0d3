//! Random faults. They overlap, so only safety is checked while they last.

use crate::damage;
use crate::network::LinkFault;
use crate::world::World;

pub(crate) fn inject(world: &mut World) {
    let (nodes, hosts) = (world.nodes.len(), world.nodes.len() + world.clients.len());
    let likely = [world.leader().map(|(node, _)| node), world.rebuilding(), None][world.random.index(3)];
    let node = likely.unwrap_or(world.random.index(nodes));
    let (kind, until) = (world.random.below(20), world.now + world.random.below(7000));
    tracing::info!(world.now, kind, node, until, "fault");
    if world.random.below(3) > 0 {
        world.network.faults.take();
        world.nodes.iter_mut().for_each(|node| (node.batch_millis, node.is_full) = (0, false));
        world.nodes.iter_mut().for_each(|node| node.has_read_errors = false);
    }
    rot(world);
    match (kind, &mut world.nodes[node].process) {
        (0..4, _) => _ = world.outages.insert(node, until),
        (4, _) => world.outages.extend((0..nodes).map(|node| (node, world.now + world.random.below(2000)))),
        // The replicas that were away return just as this one leaves.
        (5, _) => {
            world.outages.values_mut().for_each(|until| *until = 0);
            world.outages.insert(node, until + 3000);
        }
        // Clients still reach an isolated node.
        (6 | 7, _) => world.network.disturb(node, 0..nodes, LinkFault::Cut),
        (8 | 9, _) => {
            let fault =
                *world.random.pick(&[LinkFault::Cut, LinkFault::Cut, LinkFault::DropsLarge, LinkFault::Narrow(20)]);
            let pairs = (0..hosts * hosts).map(|pair| (pair / hosts, pair % hosts));
            world
                .network
                .faults
                .borrow_mut()
                .extend(pairs.filter(|_| world.random.below(4) == 0).map(|pair| (pair, fault)));
        }
        (10, _) => world.network.reset(node),
        (11, Some(process)) => process.host.paused_until = until,
        (12, Some(process)) => process.host.percent = 90 + world.random.below(21),
        (13, _) => world.nodes[node].stalled_until = until,
        (14, _) => world.nodes[node].batch_millis = 100 + world.random.below(1500),
        (15, _) => {
            world.nodes[node].is_full = true;
            world.had_full_pool = true;
        }
        (16, _) => world.clients[world.random.index(hosts - nodes)].host.paused_until = until + 8000,
        (17 | 18, _) if world.workload.expects_rot => world.nodes[node].has_read_errors = true,
        (19, _) => world.nodes.iter_mut().for_each(|node| node.batch_millis = 500 + world.random.below(2000)),
        _ => {}
    }
}

/// Damages a few recently written blocks on the bad disk.
fn rot(world: &mut World) {
    let Some(node) = world.bad_disk else { return };
    let volume = world.random.pick(&world.volumes).id;
    let blocks = damage::payload(&world.nodes[node], volume);
    for _ in 0..world.random.index(3).min(blocks.len()) {
        let block = *world.random.pick(&blocks);
        damage::spoil_logged(world, node, volume, block);
    }
}
