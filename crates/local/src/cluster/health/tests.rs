use ballast_api::{ReplicaId, VolumeId};

use super::super::model::{Member, PoolRecord};
use super::*;

const ID: [u8; 16] = [7; 16];

fn pool(n: u8) -> PoolId {
    PoolId::from_bytes([n; 16])
}

fn volume() -> Volume {
    let members = (1..=3).map(|n| Member { replica: ReplicaId(n), pool: pool(n as u8) }).collect();
    let id = VolumeId::from_bytes(ID);
    Volume {
        id,
        name: "demo".parse().unwrap(),
        blocks: 256,
        members,
        phase: Phase::Ready,
        origin: None,
        repair: Default::default(),
    }
}

fn pool_with(role: &str, index: u64) -> Response<PoolStatus> {
    let replica = ReplicaStatus {
        volume: ID.to_vec().into(),
        role: role.to_owned(),
        applied_index: index,
        last_index: index,
        ..ReplicaStatus::default()
    };
    Response::Received(PoolStatus { replicas: vec![replica], ..PoolStatus::default() })
}

fn target(state: &str) -> Response<Option<TargetVolumeStatus>> {
    Response::Received(Some(TargetVolumeStatus {
        state: state.to_owned(),
        sessions: 2,
        epoch: 4,
        ..Default::default()
    }))
}

fn report_of(
    volume: &Volume,
    pools: [Response<PoolStatus>; 3],
    target: &Response<Option<TargetVolumeStatus>>,
) -> VolumeReport {
    let mut table = Table::default();
    for n in 1..=3 {
        table.record_pool(PoolRecord { id: pool(n), name: format!("pool-{n}"), devices: Vec::new(), draining: false });
    }
    volume_report(volume, &table, &(1..).map(pool).zip(pools).collect(), target)
}

fn state(pools: [Response<PoolStatus>; 3], target: &Response<Option<TargetVolumeStatus>>) -> VolumeState {
    report_of(&volume(), pools, target).state
}

fn all_current() -> [Response<PoolStatus>; 3] {
    [pool_with("leader", 9), pool_with("follower", 9), pool_with("follower", 8)]
}

#[test]
fn a_served_volume_with_current_replicas_is_healthy() {
    let report = report_of(&volume(), all_current(), &target("online"));
    assert_eq!((report.state, report.detail.as_str()), (VolumeState::Healthy, ""));
    assert_eq!((report.sessions, report.epoch), (Some(2), Some(4)));
    assert_eq!(report.size_bytes, 1 << 20);
    assert_eq!(report.replicas[2].applied_index, Some(8));
    assert_eq!(report.replicas[0].pool, "pool-1");
}

#[test]
fn a_volume_with_one_unavailable_replica_is_degraded() {
    for unavailable in [
        Response::Down,
        Response::Unresponsive,
        pool_with("failed", 9),
        pool_with("candidate", 9),
        pool_with("learner", 9),
    ] {
        assert_eq!(
            state([pool_with("leader", 9), pool_with("follower", 9), unavailable], &target("online")),
            VolumeState::Degraded
        );
    }
    let gone = Response::Received(PoolStatus::default());
    let report = report_of(&volume(), [pool_with("leader", 9), pool_with("follower", 9), gone], &target("online"));
    assert_eq!((report.state, report.replicas[2].role.as_str()), (VolumeState::Degraded, "missing"));
}

#[test]
fn a_replica_in_an_unresponsive_pool_has_no_role_or_indices() {
    let report = report_of(
        &volume(),
        [pool_with("leader", 9), pool_with("follower", 9), Response::Unresponsive],
        &target("online"),
    );
    let unresponsive = &report.replicas[2];
    assert_eq!(
        (unresponsive.role.as_str(), unresponsive.applied_index, unresponsive.last_index),
        ("unknown", None, None)
    );
}

#[test]
fn a_volume_with_a_replica_far_behind_is_degraded() {
    let pools = |index| [pool_with("leader", 20_000), pool_with("follower", 20_000), pool_with("follower", index)];
    assert_eq!(state(pools(19_990), &target("online")), VolumeState::Healthy);
    let report = report_of(&volume(), pools(100), &target("online"));
    assert_eq!(report.state, VolumeState::Degraded);
    assert!(report.replicas[2].detail.contains("19900 entries behind"));
}

#[test]
fn a_volume_is_offline_only_if_the_loss_of_quorum_is_certain() {
    let online = &target("online");
    assert_eq!(state([pool_with("leader", 9), Response::Down, Response::Down], online), VolumeState::Offline);
    assert_eq!(state([pool_with("leader", 9), Response::Down, pool_with("failed", 9)], online), VolumeState::Offline);
    assert_eq!(state([pool_with("leader", 9), Response::Down, Response::Unresponsive], online), VolumeState::Unknown);
    assert_eq!(
        state([Response::Unresponsive, Response::Unresponsive, Response::Unresponsive], online),
        VolumeState::Unknown
    );
}

#[test]
fn the_target_state_affects_the_volume_state() {
    assert_eq!(state(all_current(), &Response::Down), VolumeState::Offline);
    assert_eq!(state(all_current(), &Response::Unresponsive), VolumeState::Unknown);
    assert_eq!(state(all_current(), &Response::Received(None)), VolumeState::Offline);
    assert_eq!(state(all_current(), &target("fenced")), VolumeState::Offline);
    assert_eq!(state(all_current(), &target("waiting")), VolumeState::Degraded);
    let report = report_of(&volume(), all_current(), &Response::Unresponsive);
    assert_eq!((report.target_state.as_str(), report.sessions, report.epoch), ("unknown", None, None));
}

#[test]
fn a_volume_without_a_single_leader_is_degraded() {
    let followers = [pool_with("follower", 9), pool_with("follower", 9), pool_with("follower", 9)];
    assert_eq!(state(followers, &target("online")), VolumeState::Degraded);
    // The leader has just died. The election is transient, so the volume is not offline.
    let electing = [Response::Down, pool_with("candidate", 9), pool_with("follower", 9)];
    assert_eq!(state(electing, &target("waiting")), VolumeState::Degraded);
    // Two replicas report that they lead. The stale leader is about to step down.
    let two = [pool_with("leader", 9), pool_with("leader", 9), pool_with("follower", 9)];
    assert_eq!(state(two, &target("online")), VolumeState::Degraded);
}

#[test]
fn a_leaderless_volume_with_a_recovering_replica_is_offline() {
    let mut recovering = pool_with("follower", 9);
    if let Response::Received(status) = &mut recovering {
        status.replicas[0].recovering = true;
    }
    let pools = |first| [first, recovering.clone(), pool_with("follower", 9)];
    assert_eq!(state(pools(Response::Down), &target("waiting")), VolumeState::Offline);
    assert_eq!(state(pools(pool_with("leader", 9)), &target("online")), VolumeState::Degraded);
}

#[test]
fn a_volume_being_created_is_offline() {
    let creating = Volume { phase: Phase::Creating, ..volume() };
    assert_eq!(report_of(&creating, all_current(), &target("online")).state, VolumeState::Offline);
}

#[test]
fn a_volume_with_a_full_pool_is_degraded() {
    let mut pools = all_current();
    if let Response::Received(status) = &mut pools[1] {
        status.read_only = true;
    }
    let report = report_of(&volume(), pools, &target("online"));
    assert_eq!(report.state, VolumeState::Degraded);
    assert_eq!(report.detail, "new writes are refused: no free space in pool-2");
}

#[test]
fn a_former_member_is_named_if_the_only_replica_has_lost_writes() {
    let mut volume = volume();
    volume.members.truncate(1);
    let detail = |role, recovering| {
        let pools = [(role, 1), ("follower", 2)].map(|(role, id)| {
            pool_with(role, 9).map(|mut pool| {
                pool.replicas[0].replica = id;
                pool.replicas[0].recovering = recovering && id == 1;
                pool
            })
        });
        let [only, former] = pools;
        report_of(&volume, [only, former, Response::Down], &target("online")).detail
    };
    assert!(detail("candidate", true).contains("the replica on pool-2 may have writes"));
    assert!(!detail("leader", false).contains("pool-2"));
}
