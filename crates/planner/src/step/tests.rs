use ballast_api::control::{MemberStatus, SnapshotProgress};

use super::*;
use crate::repair::{Action, Role, rebuild_in_place, resolve};

const GRACE: Duration = Duration::from_secs(60);

fn replica(id: u64, state: State) -> Replica {
    Replica {
        name: format!("r{id}"),
        pool: format!("p{id}"),
        id,
        pool_id: None,
        founding: id <= 3,
        made: id <= 3,
        deleting: false,
        state,
    }
}

fn here(role: &str) -> State {
    State::Here { role: role.to_owned(), allocated: 0, detail: String::new(), last_index: 100 }
}

fn silent(seconds: u64) -> State {
    State::Silent { since: Duration::from_secs(seconds), error: String::from("refused") }
}

fn member(replica: u64, voter: bool, matched: u64, in_contact: bool) -> MemberStatus {
    MemberStatus {
        replica,
        voter,
        matched_index: Some(matched),
        in_contact: Some(in_contact),
        ..MemberStatus::default()
    }
}

/// Three voters. Replica 1 leads.
fn healthy() -> View {
    let replicas = [(1, "leader"), (2, "follower"), (3, "follower")];
    View {
        replicas: replicas.map(|(id, role)| replica(id, here(role))).to_vec(),
        group: Some(Group {
            leader: 1,
            pool: String::from("p1"),
            last_index: 100,
            members: [1, 2, 3].map(|id| member(id, true, 100, true)).to_vec(),
            ..Group::default()
        }),
        ..View::default()
    }
}

fn next(view: &View, wanted: usize) -> Option<Step> {
    plan(view, wanted, GRACE).step
}

#[test]
fn a_healthy_volume_needs_nothing() {
    assert_eq!(plan(&healthy(), 3, GRACE), Plan::default());
}

#[test]
fn an_unresponsive_replica_is_replaced_after_the_grace_period() {
    let mut view = healthy();
    let group = view.group.as_mut().unwrap();
    group.members[2] = member(3, true, 50, false);
    view.replicas[2].state = silent(59);
    assert_eq!(plan(&view, 3, GRACE).step, None, "the grace period is not over");
    view.replicas[2].state = silent(60);
    assert_eq!(next(&view, 3), Some(Step::AddReplica));
    // The replacement is recorded.
    view.replicas.push(replica(4, State::Absent));
    assert_eq!(next(&view, 3), Some(Step::Join { replica: 4 }));
    // The lost replica keeps its vote during the rebuild.
    let group = view.group.as_mut().unwrap();
    group.members.push(MemberStatus { snapshot: Some(SnapshotProgress::default()), ..member(4, false, 100, true) });
    view.replicas[3].state = here("learner");
    assert_eq!(next(&view, 3), None);
    assert!(plan(&view, 3, GRACE).waiting.unwrap().contains("pool p4"));
    view.group.as_mut().unwrap().members[3] = member(4, false, 99, true);
    assert_eq!(next(&view, 3), Some(Step::ChangeVoters { voters: vec![1, 2, 4] }));
    // Its record is dropped only after it has left the group.
    let group = view.group.as_mut().unwrap();
    group.members = [1, 2, 4].map(|id| member(id, true, 100, true)).to_vec();
    assert_eq!(next(&view, 3), Some(Step::Drop { replica: 3 }));
    view.replicas.remove(2);
    assert_eq!(plan(&view, 3, GRACE), Plan::default());
}

#[test]
fn a_rebuild_is_cancelled_when_the_original_replica_works_again() {
    let mut view = healthy();
    view.replicas.push(replica(4, here("learner")));
    let rebuilding = MemberStatus { snapshot: Some(SnapshotProgress::default()), ..member(4, false, 10, true) };
    view.group.as_mut().unwrap().members.push(rebuilding);
    assert_eq!(next(&view, 3), Some(Step::RemoveLearner { replica: 4 }));
    // The original's pool responds, but the replica is unreachable or stopped.
    view.group.as_mut().unwrap().members[2] = member(3, true, 50, false);
    assert_eq!(next(&view, 3), None);
    view.group.as_mut().unwrap().members[2] = member(3, true, 100, true);
    view.replicas[2].state = here("stopped");
    assert_eq!(next(&view, 3), None);
}

#[test]
fn a_single_voter_gains_two_voters_in_one_change() {
    let mut view = healthy();
    let group = view.group.as_mut().unwrap();
    group.members[1] = member(2, false, 100, true);
    group.members[2] = MemberStatus { snapshot: Some(SnapshotProgress::default()), ..member(3, false, 0, true) };
    assert_eq!(next(&view, 3), None);
    view.group.as_mut().unwrap().members[2] = member(3, false, 100, true);
    assert_eq!(next(&view, 3), Some(Step::ChangeVoters { voters: vec![1, 2, 3] }));
    // Without a third replica, two voters are accepted.
    view.group.as_mut().unwrap().members.truncate(2);
    view.replicas.truncate(2);
    assert_eq!(next(&view, 3), Some(Step::ChangeVoters { voters: vec![1, 2] }));
}

#[test]
fn a_replica_missing_from_its_pool_is_never_recreated_under_its_id() {
    let mut view = healthy();
    view.replicas[2].state = State::Absent;
    view.group.as_mut().unwrap().members[2] = member(3, true, 50, false);
    assert_eq!(next(&view, 3), Some(Step::AddReplica));
    // The same applies to a replacement whose creation was recorded.
    view.replicas.push(Replica { made: true, ..replica(4, State::Absent) });
    assert_eq!(next(&view, 3), Some(Step::Drop { replica: 4 }));
}

#[test]
fn a_replica_in_a_replaced_pool_is_lost_without_a_grace_period() {
    let mut view = healthy();
    view.replicas[1].state = State::PoolReplaced;
    view.group.as_mut().unwrap().members[1] = member(2, true, 50, false);
    assert_eq!(next(&view, 3), Some(Step::AddReplica));
}

#[test]
fn scaling_keeps_the_leader_and_then_the_lowest_ids() {
    assert_eq!(next(&healthy(), 5), Some(Step::AddReplica));
    let mut view = healthy();
    view.group.as_mut().unwrap().leader = 3;
    assert_eq!(next(&view, 1), Some(Step::ChangeVoters { voters: vec![3] }));
    assert_eq!(next(&view, 2), Some(Step::ChangeVoters { voters: vec![1, 3] }));
    view.group.as_mut().unwrap().members.remove(1);
    assert_eq!(next(&view, 2), Some(Step::Drop { replica: 2 }));
    // The count returns to three before the replica is dropped, so it rejoins with its data.
    assert_eq!(next(&view, 3), Some(Step::Join { replica: 2 }));
}

#[test]
fn a_replica_that_is_being_deleted_is_moved() {
    let mut view = healthy();
    view.replicas[0].deleting = true;
    assert_eq!(next(&view, 3), Some(Step::AddReplica));
    view.replicas.push(replica(4, here("learner")));
    view.group.as_mut().unwrap().members.push(member(4, false, 100, true));
    // Even the leader can be moved.
    assert_eq!(next(&view, 3), Some(Step::ChangeVoters { voters: vec![2, 3, 4] }));
}

#[test]
fn nothing_is_done_without_a_leader() {
    let mut view = healthy();
    view.group = None;
    assert_eq!(
        plan(&view, 3, GRACE),
        waiting("no leader: an election takes seconds; if this persists, check the network between the pools")
    );
    view.replicas[0].state = silent(9999);
    view.replicas[1].state = silent(9999);
    let plan = plan(&view, 3, GRACE);
    assert!(plan.step.is_none() && plan.waiting.unwrap().contains("2 of 3"));
}

#[test]
fn an_unfinished_change_of_voters_is_finished() {
    let mut view = healthy();
    view.group.as_mut().unwrap().changing = true;
    assert_eq!(next(&view, 3), Some(Step::ChangeVoters { voters: vec![1, 2, 3] }));
}

/// Replica 1 leads a joint configuration, and reaches only `reached`.
fn joint(voters: &BTreeSet<u64>, reached: &BTreeSet<u64>, others: &State) -> View {
    let mut view = healthy();
    let state = |id| if reached.contains(id) { here("follower") } else { others.clone() };
    view.replicas = voters.iter().map(|id| replica(*id, state(id))).collect();
    let group = view.group.as_mut().unwrap();
    group.changing = true;
    group.members = voters.iter().map(|id| member(*id, true, 100, reached.contains(id))).collect();
    view
}

#[test]
fn a_change_is_finished_after_the_leaving_and_the_joining_voter_have_failed() {
    let voters = BTreeSet::from([1, 2, 4, ReplicaId::witness(3).0]);
    let view = joint(&voters, &[1, 2].into(), &here("failed"));
    assert_eq!(next(&view, 3), Some(Step::ChangeVoters { voters: vec![1, 2, 4] }));
    assert_eq!(next(&view, 1), Some(Step::ChangeVoters { voters: vec![1] }));
    assert_eq!(next(&joint(&voters, &[1].into(), &silent(100)), 1), None, "an isolated leader changes nothing");
}

#[test]
fn every_joint_configuration_with_a_quorum_gets_voters_that_the_leader_accepts() {
    let ids = [1, 2, 3, 4, ReplicaId::witness(5).0, ReplicaId::witness(6).0];
    let subset = |bits: u32| (0..ids.len()).filter(|at| bits >> at & 1 == 1).map(|at| ids[at]).collect();
    let subsets: Vec<BTreeSet<u64>> = (1..1 << ids.len()).map(subset).collect();
    let is_accepted = |voters: &BTreeSet<u64>, reached: &BTreeSet<u64>| {
        let witnesses = voters.iter().filter(|id| ReplicaId(**id).is_witness()).count();
        (witnesses == 0 || (witnesses == 1 && voters.len() >= 3)) && 2 * (voters & reached).len() > voters.len()
    };
    let mut groups = BTreeSet::new();
    for reached in subsets.iter().filter(|reached| reached.contains(&1)) {
        let sets = || subsets.iter().filter(|set| is_accepted(set, reached));
        let unions = sets().flat_map(|old| sets().map(move |new| old | new));
        groups.extend(unions.filter(|voters| voters.is_superset(reached)).map(|voters| (voters, reached)));
    }
    assert!(groups.iter().any(|(voters, reached)| 2 * reached.len() <= voters.len()));
    for (voters, reached) in groups {
        for others in [silent(1), silent(100), here("failed")] {
            let plain = joint(&voters, reached, &others);
            let (mut draining, mut with_spare) = (plain.clone(), plain.clone());
            draining.replicas[0].deleting = true;
            with_spare.replicas.push(replica(7, here("learner")));
            for view in [plain, draining, with_spare] {
                for wanted in 1..=5 {
                    let Some(Step::ChangeVoters { voters }) = next(&view, wanted) else { panic!("{wanted}: {view:?}") };
                    assert!(is_accepted(&voters.iter().copied().collect(), reached), "{wanted}, {voters:?}: {view:?}");
                }
            }
        }
    }
}

/// No step reduces the number of usable, current voters below the wanted count.
#[test]
fn no_step_weakens_a_volume() {
    // Each of three followers is a voter, a learner or no member; current or not; and usable, lost or leaving.
    let options: Vec<(u8, bool, bool, bool)> = (0..3)
        .flat_map(|kind| [false, true].map(|up| (kind, up)))
        .flat_map(|(kind, up)| [(kind, up, false, false), (kind, up, true, false), (kind, up, false, true)])
        .collect();
    let mut checked = 0_u32;
    for a in &options {
        for b in &options {
            for c in &options {
                let mut view = healthy();
                let mut members = vec![member(1, true, 100, true)];
                for (position, (kind, up, lost, deleting)) in [a, b, c].into_iter().enumerate() {
                    let id = position as u64 + 2;
                    if position == 2 {
                        view.replicas.push(replica(id, here("follower")));
                    }
                    let this = &mut view.replicas[position + 1];
                    this.state = if *lost { silent(100) } else { here("follower") };
                    this.deleting = *deleting;
                    if *kind < 2 {
                        let matched = if *up { 100 } else { 0 };
                        members.push(member(id, *kind == 0, matched, *up && !*lost));
                    }
                }
                // The lag limit exceeds these indexes, so only contact decides which members are current.
                let group = view.group.as_mut().unwrap();
                group.members = members;
                let is_usable = |id: &u64| {
                    let replica = view.replicas.iter().find(|replica| replica.id == *id).unwrap();
                    !replica.deleting && !replica.lost(GRACE) && view.group.as_ref().unwrap().caught_up(*id)
                };
                let group = view.group.as_ref().unwrap();
                let voters: BTreeSet<u64> = group.members.iter().filter(|m| m.voter).map(|m| m.replica).collect();
                let before = voters.iter().filter(|id| is_usable(id)).count();
                match next(&view, 3) {
                    Some(Step::ChangeVoters { voters: new }) => {
                        let after = new.iter().filter(|id| is_usable(id)).count();
                        assert!(after >= before.min(3), "{view:?}: {voters:?} -> {new:?}");
                        assert!(new.iter().all(|id| group.member(*id).is_some()));
                        assert!(new.contains(&1), "a usable leader stays");
                    }
                    Some(Step::Drop { replica }) => {
                        assert!(group.member(replica).is_none(), "{view:?}");
                        let mut changing = view.clone();
                        changing.group.as_mut().unwrap().changing = true;
                        assert!(!matches!(next(&changing, 3), Some(Step::Drop { .. })), "{view:?}");
                    }
                    Some(Step::RemoveLearner { replica }) => assert!(!voters.contains(&replica)),
                    Some(Step::Join { replica }) => assert!(group.member(replica).is_none()),
                    Some(Step::AddReplica) | None => {}
                }
                checked += 1;
            }
        }
    }
    assert_eq!(checked, 18 * 18 * 18);
}

#[test]
fn a_rebuild_in_place_needs_a_working_pool_and_a_current_majority() {
    let mut view = healthy();
    assert_eq!(rebuild_in_place(&view), None);
    view.replicas[2].state = State::Absent;
    assert_eq!(rebuild_in_place(&view), None, "the leader still reaches it");
    view.group.as_mut().unwrap().members[2].in_contact = Some(false);
    for (state, expected) in
        [(silent(600), false), (State::PoolGone, false), (State::Absent, true), (here("failed"), true)]
    {
        view.replicas[2].state = state;
        assert_eq!(rebuild_in_place(&view), expected.then(|| Step::ChangeVoters { voters: vec![1, 2] }));
    }
    view.group.as_mut().unwrap().members[1].snapshot = Some(SnapshotProgress::default());
    assert_eq!(rebuild_in_place(&view), None, "only the leader is current");
}

fn action(view: &View, wanted: usize, free_pool: Option<&'static str>, can_hold_data: bool) -> Action<&'static str> {
    resolve(view, wanted, next(view, wanted), |_| free_pool, |_| can_hold_data)
}

#[test]
fn a_free_pool_is_preferred_to_a_rebuild_in_place() {
    let mut view = healthy();
    assert_eq!(action(&view, 3, Some("p4"), true), Action::Wait);
    view.replicas[2].state = here("failed");
    assert_eq!(action(&view, 3, Some("p4"), true), Action::Add(Role::Data, "p4"));
    assert_eq!(action(&view, 3, None, true), Action::Take(Step::ChangeVoters { voters: vec![1, 2] }));
    view.replicas[2].state = State::PoolGone;
    assert_eq!(action(&view, 3, None, true), Action::NoFreePool);
}

#[test]
fn a_witness_takes_a_free_pool_and_gives_it_up_for_a_lost_replica() {
    let mut view = healthy();
    view.replicas.pop();
    view.group.as_mut().unwrap().members.pop();
    assert_eq!(action(&view, 2, None, true), Action::Wait);
    assert_eq!(action(&view, 2, Some("p3"), true), Action::Add(Role::Witness, "p3"));
    let witness = Role::Witness.replica_id(3).0;
    view.replicas.push(replica(witness, here("follower")));
    view.group.as_mut().unwrap().members.push(member(witness, true, 100, true));
    view.replicas[1].state = State::PoolGone;
    view.group.as_mut().unwrap().members[1].in_contact = Some(false);
    assert_eq!(action(&view, 2, None, false), Action::NoFreePool);
    assert_eq!(action(&view, 2, None, true), Action::Take(Step::ChangeVoters { voters: vec![1] }));
}

#[test]
fn a_forked_replica_is_neither_replaced_nor_scaled_away() {
    let mut view = healthy();
    view.replicas[2].state = here("forked");
    view.group.as_mut().unwrap().members[2] = member(3, true, 0, false);
    assert_eq!((next(&view, 3), next(&view, 1), rebuild_in_place(&view)), (None, None, None));
    view.replicas[2].state = State::Absent;
    assert_eq!(next(&view, 1), Some(Step::ChangeVoters { voters: vec![1] }), "after it was discarded");
}
