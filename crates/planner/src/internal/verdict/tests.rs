use ballast_api::Cause;
use ballast_api::control::{DamagedRange, PoolStatus, ReplicaStatus, SnapshotProgress};

use super::*;
use crate::testing::{SALVAGED, status};
use crate::view::{Group, Replica, State, View};

/// A served volume whose three replicas are current. Replica 1 leads.
fn verdict(change: impl FnOnce(&mut Vec<ReplicaStatus>), hold: Option<Cause>) -> Verdict {
    let role = |id| if id == 1 { "leader" } else { "follower" };
    let mut all = (1..=3).map(|id| status(id, role(id), 1, &[1, 2, 3])).collect();
    change(&mut all);
    let group = Group::led_by(&all[0], String::from("p1"));
    let replica = |status: &ReplicaStatus| Replica {
        name: String::new(),
        pool: format!("p{}", status.replica),
        id: status.replica,
        pool_id: None,
        founding: true,
        made: true,
        deleting: false,
        state: State::from(status),
    };
    let replicas = all.iter().filter(|status| group.member(status.replica).is_some()).map(replica).collect();
    let view = View { replicas, group: Some(group), ..View::default() };
    let found: Vec<_> = all.into_iter().map(|status| (format!("p{}", status.replica), status)).collect();
    let hold = hold.map(|cause| Hold { cause, text: String::from("held") });
    judge(&Observed { view: &view, found: &found, wanted: 3, stage: Stage::Running, target: Target::Serving, hold })
}

#[test]
fn a_member_that_responds_but_cannot_acknowledge_makes_no_quorum() {
    let faults: [fn(&mut Vec<ReplicaStatus>); 2] = [
        |all| all[1].role = String::from("forked"),
        |all| all[0].members[1].snapshot = Some(SnapshotProgress::default()),
    ];
    for fault in faults {
        assert_eq!(verdict(fault, None).phase(), Phase::Degraded);
        let with_one_lost = |all: &mut Vec<ReplicaStatus>| {
            fault(all);
            all[0].members[2].in_contact = Some(false);
        };
        assert_eq!(verdict(with_one_lost, None).service, Service::Unavailable(Cause::NoQuorum));
    }
}

#[test]
fn a_failed_hold_outranks_a_lost_quorum_and_a_running_one_does_not() {
    let lose = |all: &mut Vec<ReplicaStatus>| all[0].members.iter_mut().for_each(|one| one.in_contact = Some(false));
    assert_eq!(verdict(lose, Some(Cause::RevertAbandoned)).service, Service::Unavailable(Cause::RevertAbandoned));
    let standby = verdict(lose, Some(Cause::Standby));
    assert_eq!(standby.service, Service::Unavailable(Cause::NoQuorum));
    assert_eq!(standby.message(&[]), "no quorum: 1 of 3 replicas are healthy; restore their pools; held");
}

#[test]
fn no_note_hides_another() {
    let faults = |all: &mut Vec<ReplicaStatus>| {
        all[0].members[2].in_contact = Some(false);
        all[0].damage.push(DamagedRange { blocks: 1, ..DamagedRange::default() });
    };
    let notes = ["first", "second", "first"].map(String::from);
    assert_eq!(
        verdict(faults, Some(Cause::Restoring)).message(&notes),
        "held; 2 of 3 replicas are healthy; first; second; 4 KiB at offset 0 of the volume cannot be read or repaired"
    );
}

#[test]
fn the_replicas_that_a_salvage_has_left_are_named_and_are_no_forks() {
    let salvage = |all: &mut Vec<ReplicaStatus>| {
        all[0] = status(1, "leader", SALVAGED, &[1]);
        all[2].role = String::from("forked");
    };
    let verdict = verdict(salvage, None);
    assert!(verdict.kept.is_some_and(|text| text.contains("p2 and p3")));
    assert_eq!(verdict.findings, []);
}

#[test]
fn a_failed_replica_degrades_its_pool() {
    let mut pool = PoolStatus { replicas: vec![status(1, "follower", 1, &[])], ..PoolStatus::default() };
    assert_eq!(judge_pool(&pool), PoolVerdict { is_degraded: false, notes: Vec::new() });
    pool.replicas[0].role = String::from("failed");
    assert!(judge_pool(&pool).is_degraded);
}
