//! Membership changes under write load: every acknowledged write survives members that stop or
//! return.

use std::collections::BTreeMap;
use std::time::Duration;

use ballast_api::control::pool_control_server::PoolControl;
use ballast_api::control::{AddLearnerRequest, ChangeVotersRequest, Empty, VolumeRef};
use ballast_api::replica::peer_request::Op;
use ballast_api::replica::peer_response::Answer;
use ballast_api::replica::{Append, PeerRequest, PeerResponse, RaftVote};
use ballast_api::{BlockCount, Lba, ReplicaRole, TargetId};
use ballast_pool::{OpenOptions, Pool};
use ballast_replica::members::Members;
use ballast_replica::peer::directory::Directory;
use ballast_replica::raft::settings::KEEP_ENTRIES;
use ballast_replica::raft::types::Membership;
use ballast_replica::service::control::ControlService;
use openraft::EntryPayload;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request};

use crate::support::load::{FILL_AT, FILL_SPAN, Load, fill, purge};
use crate::support::operator::named_leader;
use crate::support::{Client, Group, block};

const POOL_BYTES: u64 = 2 << 30;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_member_is_replaced_from_the_log() {
    let mut group = Group::with_spares(3, 1, POOL_BYTES).await;
    let target = TargetId::random();
    let (leader, _) = group.open(target, true).await;
    let load = Load::start(&group, target);
    load.await_writes(100).await;
    let dead = (leader + 1) % 3;
    group.nodes[dead].stop().await;
    load.await_writes(50).await;
    group.add(3, 4).await;
    group.set_voters(&voters_without(dead, 4)).await;
    load.await_writes(50).await;
    // Without the dead member, the group tolerates the stop of any other member.
    for n in (0..4).filter(|n| *n != dead) {
        group.nodes[n].stop().await;
        load.await_writes(20).await;
        group.nodes[n].start().await;
        group.set_peers().await;
        caught_up(&group, n).await;
    }
    load.stop_and_verify(&group, target).await;
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_member_is_replaced_by_a_rebuild_after_a_purge() {
    const ENTRIES: u64 = 2 * KEEP_ENTRIES;
    let mut group = Group::with_spares(3, 1, 600 << 20).await;
    let target = TargetId::random();
    let (leader, mut client) = group.open(target, true).await;
    let dead = (leader + 1) % 3;
    group.nodes[dead].stop().await;
    // More entries than a pool this small retains for an offline member.
    fill(&mut client, ENTRIES).await;
    for n in (0..3).filter(|n| *n != dead) {
        purge(&group, n).await;
    }
    let load = Load::start(&group, target);
    load.await_writes(20).await;
    group.add(3, 4).await;
    group.set_voters(&voters_without(dead, 4)).await;
    load.await_writes(20).await;
    // The rebuilt replica has the data on its own pool.
    let replica = group.nodes[3].pool.as_ref().unwrap().replica(group.volume).unwrap();
    assert!(replica.log_state().purged.is_some(), "the replica was rebuilt");
    for lba in [FILL_AT, FILL_AT + 17, FILL_AT + FILL_SPAN - 1] {
        let data = replica.read(Lba(lba), BlockCount(1)).await.unwrap();
        assert_eq!(data.payload, block(lba, (ENTRIES - 1 - (lba - FILL_AT)) / FILL_SPAN));
    }
    drop(replica);
    let other = (0..3).find(|n| *n != dead).unwrap();
    group.nodes[other].stop().await;
    load.await_writes(20).await;
    load.stop_and_verify(&group, target).await;
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_grows_moves_and_shrinks_without_losing_writes() {
    let group = Group::with_spares(1, 5, POOL_BYTES).await;
    let target = TargetId::random();
    group.open(target, true).await;
    let load = Load::start(&group, target);
    load.await_writes(50).await;
    group.add(1, 2).await;
    group.add(2, 3).await;
    group.set_voters(&[1, 2, 3]).await;
    load.await_writes(50).await;
    // Move all three replicas, one at a time. A leader may have to remove itself.
    for (from, to) in [(1, 4), (2, 5), (3, 6)] {
        group.add(to - 1, to as u64).await;
        let (_, status) = group.leader().await;
        let left = status.members.iter().map(|member| member.replica).filter(|id| *id != from).collect::<Vec<_>>();
        group.set_voters(&sorted(left)).await;
        load.await_writes(20).await;
        group.delete(from as usize - 1).await;
        assert!(group.status(from as usize - 1).await.is_none());
        load.await_writes(20).await;
    }
    let (leader, status) = group.leader().await;
    assert_eq!(status.members.len(), 3);
    // Shrink the group to one of the followers.
    let last = (3..6).find(|n| *n != leader).unwrap();
    group.set_voters(&[last as u64 + 1]).await;
    for n in (3..6).filter(|n| *n != last) {
        group.delete(n).await;
    }
    load.await_writes(20).await;
    load.stop_and_verify(&group, target).await;
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_is_deleted_only_if_the_preconditions_match() {
    let group = Group::with_spares(3, 1, POOL_BYTES).await;
    let delete = async |n: usize, replica: u64, unused: bool| {
        let (volume, pool) = (group.volume.to_bytes(), group.nodes[n].id.to_bytes());
        group.nodes[n].control().await.delete_replica(VolumeRef { volume, pool, replica, unused }).await
    };
    // An unused replica is deleted, unless the request names another id.
    group.create(3, 4, Vec::new()).await.unwrap();
    delete(3, 7, true).await.unwrap();
    assert_eq!(group.status(3).await.map(|status| status.replica), Some(4));
    delete(3, 4, true).await.unwrap();
    assert!(group.status(3).await.is_none());
    // For a replica in use, a stale request changes nothing, and a request that requires it to be
    // unused is refused.
    let target = TargetId::random();
    group.open(target, true).await;
    let load = Load::start(&group, target);
    load.await_writes(20).await;
    for n in 0..3 {
        delete(n, 9, false).await.unwrap();
        assert_eq!(group.status(n).await.map(|status| status.replica), Some(n as u64 + 1));
        assert_eq!(delete(n, n as u64 + 1, true).await.unwrap_err().code(), Code::PermissionDenied);
    }
    load.await_writes(20).await;
    load.stop_and_verify(&group, target).await;
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_member_that_returns_neither_leads_nor_disrupts_the_group() {
    let mut group = Group::with_spares(3, 1, POOL_BYTES).await;
    let target = TargetId::random();
    let (leader, _) = group.open(target, true).await;
    let load = Load::start(&group, target);
    load.await_writes(20).await;
    let (offline, running) = ((leader + 1) % 3, (leader + 2) % 3);
    group.nodes[offline].stop().await;
    group.add(3, 4).await;
    group.set_voters(&voters_without(offline, 4)).await;
    // Remove a second member. Its process keeps running and is not notified.
    group.set_voters(&sorted(vec![leader as u64 + 1, 4])).await;
    load.await_writes(20).await;
    group.nodes[offline].start().await;
    group.set_peers().await;
    let mut is_stable = false;
    // The leader may change on a busy machine, but not in every attempt.
    for _ in 0..3 {
        let before = group.leader().await;
        // Allow several campaigns by the removed members, which were a majority of the original
        // group.
        tokio::time::sleep(Duration::from_secs(6)).await;
        let after = group.leader().await;
        is_stable = (before.0, before.1.term) == (after.0, after.1.term);
        if is_stable {
            break;
        }
    }
    assert!(is_stable, "the leader and its term are unchanged");
    for n in [offline, running] {
        assert_ne!(group.status(n).await.unwrap().role, "leader");
        assert!(Client::open(&group.nodes[n].endpoint, group.volume, target, true).await.is_err());
    }
    load.await_writes(20).await;
    // With all current members stopped, the removed members still cannot elect a leader.
    for n in [leader, 3] {
        group.nodes[n].stop().await;
    }
    tokio::time::sleep(Duration::from_secs(4)).await;
    for n in [offline, running] {
        assert_ne!(group.status(n).await.unwrap().role, "leader");
    }
    // A new replica on the same pool has another id, and does not respond for its predecessor.
    group.delete(running).await;
    group.create(running, 9, Vec::new()).await.unwrap();
    tokio::time::sleep(Duration::from_secs(4)).await;
    let (removed, new) = (group.status(offline).await.unwrap(), group.status(running).await.unwrap());
    assert_ne!(removed.role, "leader");
    assert_eq!((new.role.as_str(), new.term, new.leader, new.members.len()), ("learner", 0, 0, 0));
    for n in [leader, 3] {
        group.nodes[n].start().await;
    }
    group.set_peers().await;
    load.await_writes(20).await;
    load.stop_and_verify(&group, target).await;
    group.stop().await;
}

/// The leader dies at a different point of each change, and the operator retries.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retry_finishes_a_change_whose_leader_died() {
    let mut group = Group::with_spares(3, 1, POOL_BYTES).await;
    let target = TargetId::random();
    group.open(target, true).await;
    let load = Load::start(&group, target);
    group.add(3, 4).await;
    group.set_voters(&[1, 2, 3, 4]).await;
    // Each round requests a different set of voters.
    for (round, wanted) in [&[1u64, 2, 3][..], &[2, 3, 4], &[1, 3, 4]].into_iter().enumerate() {
        let (leader, status) = group.leader().await;
        let known: Vec<u64> = status.members.iter().map(|member| member.replica % 10).collect();
        for id in wanted.iter().filter(|id| !known.contains(id)) {
            // The removed replica still has its old membership, so delete it before reusing its
            // pool.
            group.delete(*id as usize - 1).await;
            group.add(*id as usize - 1, *id + 10 * round as u64).await;
        }
        let (_, status) = group.leader().await;
        let current = |id: u64| status.members.iter().map(|m| m.replica).find(|replica| replica % 10 == id).unwrap();
        let wanted = sorted(wanted.iter().map(|id| current(*id)).collect());
        let change = group.try_change_voters(leader, &wanted);
        // 0, 3 and 6 ms: before, between and after the two steps.
        let killed = tokio::time::timeout(Duration::from_millis(3 * round as u64), change).await;
        tracing::info!(?killed, "the leader dies");
        group.nodes[leader].stop().await;
        let (other, _) = group.leader().await;
        assert_ne!(other, leader);
        load.await_writes(10).await;
        group.nodes[leader].start().await;
        group.set_peers().await;
        group.set_voters(&wanted).await;
        load.await_writes(10).await;
    }
    load.stop_and_verify(&group, target).await;
    group.stop().await;
}

/// An error that stops one member does not affect the pool, and the member restarts automatically.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_member_is_restarted() {
    let mut group = Group::with_pools(1, POOL_BYTES).await;
    group.nodes[0].stop().await;
    let pool = Pool::open(std::slice::from_ref(&group.nodes[0].device), OpenOptions::default()).unwrap();
    let members = Members::start(pool.clone(), Directory::new(pool.id())).await;
    let restarter = tokio::spawn({
        let members = members.clone();
        async move { members.keep_running().await }
    });
    for _ in 0..2 {
        let member = members.get(group.volume).unwrap();
        member.raft().shutdown().await.unwrap();
        assert!(member.failure().is_some());
        let leads = async || members.get(group.volume).unwrap().confirm_leadership().await;
        for _ in 0..400 {
            if leads().await {
                break;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        assert!(leads().await && members.get(group.volume).unwrap().failure().is_none());
    }
    restarter.abort();
    _ = restarter.await;
    members.stop().await;
    drop(members);
    pool.close().unwrap();
}

/// The leader waits for a response to each append, and opens a new sequence after a refusal.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn appends_to_a_member_that_has_stopped_are_refused() {
    let mut group = Group::with_pools(3, POOL_BYTES).await;
    for node in &mut group.nodes {
        node.stop().await;
    }
    let pool = Pool::open(std::slice::from_ref(&group.nodes[1].device), OpenOptions::default()).unwrap();
    let members = Members::start(pool.clone(), Directory::new(pool.id())).await;
    let (requests, input) = mpsc::channel(9);
    let (out, mut responses) = mpsc::channel(9);
    let server = tokio::spawn(ballast_replica::peer::server::serve(members.clone(), ReceiverStream::new(input), out));
    let mut append = async |seq| {
        let vote = Some(RaftVote { term: 1000, node: 1, committed: true });
        let op = Some(Op::Append(Append { vote, ..Append::default() }));
        requests.send(Ok(PeerRequest { volume: group.volume.to_bytes(), to: 2, stream: 7, seq, op })).await.unwrap();
        let response: PeerResponse = responses.recv().await.unwrap().unwrap();
        assert_eq!((response.stream, response.seq), (7, seq));
        response.answer.unwrap()
    };
    assert!(matches!(append(0).await, Answer::Result(_)));
    members.get(group.volume).unwrap().raft().shutdown().await.unwrap();
    let refused = append(1).await;
    assert!(matches!(&refused, Answer::Error(reason) if reason.contains("stopped")), "{refused:?}");
    drop(requests);
    server.await.unwrap();
    members.stop().await;
    drop(members);
    pool.close().unwrap();
}

/// A leader that dies between the two steps of a change leaves a joint configuration.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_joint_configuration_is_resolved_by_repeating_the_request() {
    let mut group = Group::with_spares(1, 2, POOL_BYTES).await;
    group.add(1, 2).await;
    // Restart the leader here, for direct access to its Raft handle.
    group.nodes[0].stop().await;
    let pool = Pool::open(std::slice::from_ref(&group.nodes[0].device), OpenOptions::default()).unwrap();
    let directory = Directory::new(pool.id());
    directory.set([(group.nodes[1].id, group.nodes[1].endpoint.clone())]);
    let members = Members::start(pool.clone(), directory).await;
    let control = ControlService::new("test".to_owned(), members.clone());
    let volume = group.volume.to_bytes();
    let change = async |voters: &[u64]| {
        let voters = voters.to_vec();
        let request = ChangeVotersRequest { volume: volume.clone(), voters, ..Default::default() };
        control.change_voters(Request::new(request)).await.map(drop)
    };
    let status = async || {
        let status = control.status(Request::new(Empty {})).await.unwrap().into_inner().replicas.remove(0);
        let voters: Vec<u64> = status.members.iter().filter(|m| m.voter).map(|m| m.replica).collect();
        (status.changing, voters, status.members.len())
    };
    let begin = async |sets: [&[u64]; 2]| {
        let raft = members.get(group.volume).unwrap().raft().clone();
        for _ in 0..200 {
            let stored = raft.metrics().borrow_watched().membership_config.clone();
            let nodes: BTreeMap<u64, _> = stored.nodes().map(|(id, node)| (*id, *node)).collect();
            // Until the member has started and leads, it has no membership or refuses the entry.
            if let Ok(joint) = Membership::new(sets.map(|set| set.iter().copied().collect()).to_vec(), nodes)
                && raft.append_membership(joint, EntryPayload::Blank, []).await.is_ok()
            {
                return;
            }
            tokio::time::sleep(Duration::from_millis(25)).await;
        }
        panic!("no leader");
    };

    begin([&[1], &[1, 2]]).await;
    assert_eq!(status().await, (true, vec![1, 2], 2));
    let third = AddLearnerRequest { volume: volume.clone(), member: Some(group.member(2, 3)), ..Default::default() };
    let refused = control.add_learner(Request::new(third)).await.unwrap_err();
    assert!(refused.code() == Code::FailedPrecondition && refused.message().contains("to 1, 2"), "{refused:?}");
    change(&[1, 2]).await.unwrap();
    change(&[1, 2]).await.unwrap();
    assert_eq!(status().await, (false, vec![1, 2], 2));

    // A change that removes a voter takes it out of the group.
    begin([&[1, 2], &[1]]).await;
    assert_eq!(status().await, (true, vec![1, 2], 2));
    change(&[1]).await.unwrap();
    assert_eq!(status().await, (false, vec![1], 1));

    // A leader that reaches a majority of only one set has no quorum.
    let role = async || control.status(Request::new(Empty {})).await.unwrap().into_inner().replicas[0].role();
    let becomes = async |expected| {
        let wait = async {
            while role().await != expected {
                tokio::time::sleep(Duration::from_millis(25)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), wait).await.unwrap();
    };
    let second = AddLearnerRequest { volume: volume.clone(), member: Some(group.member(1, 2)), ..Default::default() };
    control.add_learner(Request::new(second)).await.unwrap();
    begin([&[1], &[2]]).await;
    becomes(ReplicaRole::Leader).await;
    group.nodes[1].stop().await;
    becomes(ReplicaRole::Candidate).await;
    members.stop().await;
    pool.close().unwrap();
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unsafe_membership_changes_are_refused() {
    let mut group = Group::with_spares(3, 2, POOL_BYTES).await;
    let (leader, mut client) = group.open(TargetId::random(), true).await;
    client.write(1, block(1, 1)).await.unwrap();
    let follower = (leader + 1) % 3;
    let refused = |result: Result<(), tonic::Status>, text: &str| {
        let status = result.unwrap_err();
        assert_eq!(status.code(), Code::FailedPrecondition, "{status:?}");
        assert!(status.message().contains(text), "{status:?}");
        status
    };

    // The request names a different pool.
    let other = group.nodes[3].id;
    let own = std::mem::replace(&mut group.nodes[leader].id, other);
    refused(group.try_change_voters(leader, &[1, 2, 3]).await, "not pool");
    refused(group.try_add_learner(leader, 4, 4).await, "not pool");
    refused(group.try_remove_learner(leader, 4).await, "not pool");
    refused(group.create(leader, 9, Vec::new()).await, "not pool");
    group.nodes[leader].id = own;

    // The request goes to a follower.
    for result in [group.try_add_learner(follower, 3, 4).await, group.try_change_voters(follower, &[1, 2]).await] {
        let status = refused(result, &own.to_string());
        assert_eq!(named_leader(&status), Some(own));
    }
    assert_eq!(group.try_change_voters(3, &[1]).await.unwrap_err().code(), Code::NotFound);

    // Invalid memberships.
    assert_eq!(group.try_change_voters(leader, &[]).await.unwrap_err().code(), Code::InvalidArgument);
    refused(group.try_change_voters(leader, &[1, 2, 4]).await, "no member");
    refused(group.try_add_learner(leader, follower, 4).await, "choose another pool");
    refused(group.try_add_learner(leader, 3, follower as u64 + 1).await, "never used");
    refused(group.try_remove_learner(leader, follower as u64 + 1).await, "ChangeVoters");

    // A replica that is waiting to join cannot form a group, and a learner that does not exist yet
    // cannot become a voter.
    group.create(3, 4, Vec::new()).await.unwrap();
    let form = ballast_api::control::FormGroupRequest {
        volume: group.volume.to_bytes(),
        members: vec![group.member(3, 4)],
        ..Default::default()
    };
    let form = group.nodes[3].control().await.form_group(form).await.map(drop);
    refused(form, "AddLearner");
    group.try_add_learner(leader, 4, 5).await.unwrap();
    let missing = refused(group.try_change_voters(leader, &[1, 2, 3, 5]).await, "replica 5");
    assert!(named_leader(&missing).is_none());
    group.try_remove_learner(leader, 5).await.unwrap();
    group.try_remove_learner(leader, 5).await.unwrap();

    // Only the leader reports each member's progress.
    group.add(3, 4).await;
    caught_up(&group, 3).await;
    let status = group.status(leader).await.unwrap();
    assert_eq!(status.members.len(), 4);
    assert_eq!(status.members.iter().filter(|member| member.voter).count(), 3);
    assert!(status.members.iter().all(|member| member.matched_index.is_some() && member.in_contact.is_some()));
    let status = group.status(follower).await.unwrap();
    assert!(status.members.iter().all(|member| member.matched_index.is_none() && member.in_contact.is_none()));

    // No majority of the requested voters responds.
    group.nodes[follower].stop().await;
    let pair = sorted(vec![leader as u64 + 1, follower as u64 + 1]);
    let wait = async {
        loop {
            let status = group.status(leader).await.unwrap();
            let seen = status.members.iter().find(|member| member.replica == follower as u64 + 1).unwrap();
            if seen.in_contact == Some(false) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), wait).await.unwrap();
    refused(group.try_change_voters(leader, &pair).await, "1 of the 2");
    refused(group.try_change_voters(leader, &[follower as u64 + 1]).await, "0 of the 1");
    assert_eq!(client.read(1, 1).await.unwrap(), block(1, 1));
    group.stop().await;
}

/// The ids 1, 2 and 3, with the id on pool number `dead` replaced by `new`.
fn voters_without(dead: usize, new: u64) -> Vec<u64> {
    (1..=3).filter(|id| *id != dead as u64 + 1).chain([new]).collect()
}

fn sorted(mut ids: Vec<u64>) -> Vec<u64> {
    ids.sort_unstable();
    ids
}

/// Waits until pool number `n` has nearly caught up with the leader.
async fn caught_up(group: &Group, n: usize) {
    let wait = async {
        loop {
            let (_, leader) = group.leader().await;
            let pool = group.nodes[n].id.to_bytes();
            let member = leader.members.iter().find(|member| member.pool == pool);
            let near = member.and_then(|member| member.matched_index).is_some_and(|at| at + 50 > leader.last_index);
            if near && member.is_some_and(|member| member.in_contact == Some(true)) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), wait).await.expect("the replica catches up");
}
