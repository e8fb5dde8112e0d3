//! Two leaders try to end one joint configuration on opposite sides.
//!
//! Replica 4 replaces replica 3. The old voters {1, 2, 3} and the new voters {1, 2, 4} have majorities that share no
//! member. The first leader appends the new voters, which reach no follower. Its successor must not append the old
//! voters before it has committed an entry on a majority of both sets, because both halves could then elect a leader.

use ballast_api::control::pool_control_server::PoolControl as _;
use ballast_api::control::{AddLearnerRequest, ChangeVotersRequest, CreateReplicaRequest, Member, ReplicaStatus};
use tonic::Request;

use crate::client::BLOCKS;
use crate::drills::lead_on;
use crate::network::LinkFault;
use crate::volume::MAIN;
use crate::world::World;

/// Each node holds the replica whose id is one higher.
const FIRST_LEADER: usize = 1;
const NEWCOMER: usize = 3;
const SUCCESSOR: usize = 0;
const LEAVING: usize = 2;
const OLD_MAJORITY: [usize; 2] = [SUCCESSOR, LEAVING];
const OLD_VOTERS: [u64; 3] = [1, 2, 3];
const NEW_VOTERS: [u64; 3] = [1, 2, 4];
const JOINT_VOTERS: [u64; 4] = [1, 2, 3, 4];

/// Returns whether the successor was asked for the old voters while the first leader had the new ones.
pub(crate) fn end_on_opposite_sides(world: &mut World) -> bool {
    lead_on(world, FIRST_LEADER);
    world.volumes[0].controller.is_paused = true;
    add_newcomer(world);
    let is_contested = strand_the_new_voters(world) && ask_for_the_old_voters(world);
    if is_contested {
        world.network.faults.take();
        for node in [FIRST_LEADER, NEWCOMER] {
            world.network.disturb(node, OLD_MAJORITY, LinkFault::Cut);
        }
        world.wait(15_000);
    }
    world.volumes[0].controller.is_paused = false;
    world.recover();
    is_contested
}

fn add_newcomer(world: &mut World) {
    let replica = world.volumes[0].controller.record(NEWCOMER, world.now).0;
    let create = CreateReplicaRequest { volume: MAIN.to_bytes(), blocks: BLOCKS, replica, ..Default::default() };
    world.nodes[NEWCOMER].call(|pool| async move { pool.create_replica(Request::new(create)).await });
    world.expect(10_000, "the new replica was not created", |world| world.nodes[NEWCOMER].status(MAIN).is_some());
    let member = Some(Member { replica, pool: world.nodes[NEWCOMER].id.to_bytes() });
    let add = AddLearnerRequest { volume: MAIN.to_bytes(), member, ..Default::default() };
    world.nodes[FIRST_LEADER].call(|pool| async move { pool.add_learner(Request::new(add)).await });
    world.expect(60_000, "the new replica did not catch up", |world| {
        let [leader, newcomer] = [FIRST_LEADER, NEWCOMER].map(|node| status(world, node));
        newcomer.applied_index + 2 >= leader.last_index
    });
    world.wait(1000);
}

/// Commits the joint configuration, and leaves the entry that ends it in the first leader's log alone.
fn strand_the_new_voters(world: &mut World) -> bool {
    // From now on the newcomer gets heartbeats and votes, but no entry after the next write.
    world.network.disturb(NEWCOMER, 0..NEWCOMER, LinkFault::DropsLarge);
    world.wait(1000);
    // The first requests only start the audit.
    let is_joint = (0..40).any(|_| {
        change_voters(world, FIRST_LEADER, NEW_VOTERS);
        world.run(250, |world| voters(world, SUCCESSOR) == JOINT_VOTERS)
    });
    if !is_joint {
        return false;
    }
    // While the followers' disks are busy, the leader appends a write. The next entries are stuck behind that.
    OLD_MAJORITY.into_iter().for_each(|node| world.nodes[node].stalled_until = world.now + 600);
    world.network.disturb(FIRST_LEADER, OLD_MAJORITY, LinkFault::DropsLarge);
    // Heartbeats tell the successor that the joint configuration is committed.
    world.wait(2000);
    world.network.disturb(FIRST_LEADER, 0..world.nodes.len() + world.clients.len(), LinkFault::Cut);
    voters(world, FIRST_LEADER) == NEW_VOTERS && OLD_MAJORITY.iter().all(|node| voters(world, *node) != NEW_VOTERS)
}

fn ask_for_the_old_voters(world: &mut World) -> bool {
    // The leaving replica must not win: it got no more heartbeats, so it does not know what is committed.
    world.network.disturb(LEAVING, [NEWCOMER], LinkFault::Cut);
    let leads = world.run(15_000, |world| status(world, SUCCESSOR).role == "leader");
    if !leads || voters(world, SUCCESSOR) != JOINT_VOTERS {
        return false;
    }
    change_voters(world, SUCCESSOR, OLD_VOTERS);
    world.wait(12_000);
    true
}

fn change_voters(world: &World, leader: usize, voters: [u64; 3]) {
    let request = ChangeVotersRequest { volume: MAIN.to_bytes(), voters: voters.to_vec(), ..Default::default() };
    world.nodes[leader].call(|pool| async move { pool.change_voters(Request::new(request)).await });
}

fn status(world: &World, node: usize) -> ReplicaStatus {
    world.nodes[node].status(MAIN).unwrap()
}

/// The voters of the node's newest membership, committed or not.
fn voters(world: &World, node: usize) -> Vec<u64> {
    status(world, node).members.iter().filter(|member| member.voter).map(|member| member.replica).collect()
}
