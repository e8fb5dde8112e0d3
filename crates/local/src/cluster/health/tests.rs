use ballast_api::ReplicaId;
use ballast_test_support::situations::{self, Situation, VOLUME, pool_id};

use super::super::model::{Member, PoolRecord};
use super::*;
use crate::report::PoolState;

fn volume() -> Volume {
    let members = (1..=3).map(|n| Member { replica: ReplicaId(n.into()), pool: pool_id(n) }).collect();
    let name = "demo".parse().unwrap();
    Volume { id: VOLUME, name, blocks: 256, members, phase: Phase::Ready, origin: None, repair: Default::default() }
}

fn target(state: &str) -> Response<Option<TargetVolumeStatus>> {
    let state = state.to_owned();
    Response::Received(Some(TargetVolumeStatus { state, sessions: 2, epoch: 4, ..Default::default() }))
}

fn responses(situation: &Situation) -> [Response<PoolStatus>; 3] {
    situation.pools.clone().map(|pool| pool.map_or(Response::Unresponsive, Response::Received))
}

/// The pools of a healthy volume, after a change to its replicas.
fn pools(change: impl Fn(&mut ReplicaStatus)) -> [Response<PoolStatus>; 3] {
    let mut healthy = situations::all().remove(0);
    healthy.pools.iter_mut().flatten().for_each(|pool| change(&mut pool.replicas[0]));
    responses(&healthy)
}

fn report_of(
    volume: &Volume,
    pools: [Response<PoolStatus>; 3],
    target: &Response<Option<TargetVolumeStatus>>,
    hold: Option<Hold>,
) -> VolumeReport {
    let mut table = Table::default();
    for n in 1..=3 {
        let name = format!("pool-{n}");
        table.record_pool(PoolRecord { id: pool_id(n), name, devices: Vec::new(), draining: false });
    }
    volume_report(volume, &table, &(1..).map(pool_id).zip(pools).collect(), target, hold)
}

fn served(pools: [Response<PoolStatus>; 3]) -> VolumeReport {
    report_of(&volume(), pools, &target("online"), None)
}

#[test]
fn every_situation_has_the_verdict_of_both_modes() {
    for situation in situations::all() {
        let target = if situation.is_served { target("online") } else { Response::Down };
        let hold = situation.hold.map(|cause| Hold { cause, text: String::from("held") });
        let VolumeReport { state, detail, .. } = report_of(&volume(), responses(&situation), &target, hold);
        assert_eq!(format!("{state:?}"), situation.phase, "{}: {detail}", situation.name);
        assert!(detail.contains(situation.message), "{}: {detail}", situation.name);
        let pool = situation.pools[2].as_ref().map(|status| crate::cluster::pool_report("pool-3", status).state);
        assert_eq!(pool == Some(PoolState::Degraded), situation.is_pool_degraded, "{}", situation.name);
    }
}

#[test]
fn a_report_has_the_figures_of_the_target_and_the_replicas() {
    let report = served(pools(|_| {}));
    assert_eq!((report.state, report.detail.as_str()), (VolumeState::Healthy, ""));
    assert_eq!((report.sessions, report.epoch, report.size_bytes), (Some(2), Some(4), 1 << 20));
    assert_eq!((report.replicas[2].applied_index, &*report.replicas[0].pool), (Some(9), "pool-1"));
}

#[test]
fn a_replica_without_a_status_has_no_role_or_indices() {
    let empty = Response::Received(PoolStatus::default());
    for (pool, role) in [(Response::Unresponsive, "unknown"), (Response::Down, "unknown"), (empty, "missing")] {
        let [first, second, _] = pools(|_| {});
        let report = served([first, second, pool]);
        let replica = &report.replicas[2];
        assert_eq!((report.state, &*replica.role, replica.last_index), (VolumeState::Degraded, role, None));
    }
}

#[test]
fn a_replica_that_is_far_behind_says_so() {
    let report = served(pools(|replica| {
        replica.last_index = 20_000;
        replica
            .members
            .iter_mut()
            .for_each(|one| one.matched_index = Some(if one.replica == 3 { 100 } else { 19_990 }));
    }));
    assert_eq!(report.state, VolumeState::Degraded);
    assert!(report.replicas[2].detail.contains("19900 entries behind") && report.replicas[1].detail.is_empty());
}

#[test]
fn pools_that_have_ended_make_no_quorum_although_the_leader_has_not_noticed() {
    let [leader, ..] = pools(|_| {});
    assert_eq!(served([leader, Response::Down, Response::Down]).state, VolumeState::Offline);
}

#[test]
fn only_an_online_target_serves() {
    let others = ["fenced", "waiting", "standby", "opening"].map(target);
    for target in others.into_iter().chain([Response::Down, Response::Unresponsive, Response::Received(None)]) {
        assert_eq!(report_of(&volume(), pools(|_| {}), &target, None).state, VolumeState::Offline);
    }
    let report = report_of(&volume(), pools(|_| {}), &Response::Unresponsive, None);
    assert_eq!((report.target_state.as_str(), report.sessions, report.epoch), ("unknown", None, None));
}

#[test]
fn a_deposed_leader_is_not_current() {
    let report = served(pools(|replica| {
        (replica.term, replica.role) =
            if replica.replica == 3 { (1, "leader".into()) } else { (2, replica.role.clone()) };
    }));
    assert_eq!(report.state, VolumeState::Degraded);
}

#[test]
fn a_volume_being_created_is_offline() {
    let creating = Volume { phase: Phase::Creating, ..volume() };
    assert_eq!(report_of(&creating, pools(|_| {}), &target("online"), None).state, VolumeState::Offline);
}

#[test]
fn a_former_member_is_named_if_the_only_replica_has_lost_writes() {
    let mut volume = volume();
    volume.members.truncate(1);
    let detail = |role: &str, recovering| {
        let [only, former, _] = pools(|replica| {
            replica.members.truncate(1);
            if replica.replica == 1 {
                (replica.role, replica.recovering) = (role.to_owned(), recovering);
            }
        });
        report_of(&volume, [only, former, Response::Down], &target("online"), None).detail
    };
    assert!(detail("candidate", true).contains("the replica on pool-2 may have writes"));
    assert!(!detail("leader", false).contains("pool-2"));
}
