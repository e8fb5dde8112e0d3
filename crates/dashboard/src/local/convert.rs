//! Translates the status of `ballast up` into an overview. No I/O.

use std::collections::BTreeMap;

use ballast_api::control::{PoolStatus, ReplicaStatus, SnapshotStatus};
use ballast_api::health::ReplicaHealth;
use ballast_api::{BLOCK_SIZE, ReplicaRole};
use ballast_local::backups::BackupRecord;
use ballast_local::report::{
    PoolReport, PoolState, ProcessKind, ProcessReport, ProcessState, ReplicaReport, StatusReport, VolumeReport,
    VolumeState,
};
use ballast_overview::Overview;
use ballast_overview::command::{Flags, quote};
use ballast_overview::model::{Backup, BackupState, Component, Gap, Pool, Rebuild, Replica, Snapshot, State, Volume};
use ballast_overview::rewind::wrong_clock;

/// The components, pools and volumes of `report`. `statuses` has the pools that responded, by name.
pub(super) fn overview(report: &StatusReport, statuses: &BTreeMap<String, PoolStatus>) -> Overview {
    let pools: Vec<_> = report.pools.iter().map(|report| pool(report, statuses.get(&report.name))).collect();
    let data_dir = &report.data_dir;
    let mut volumes = Vec::new();
    let mut gaps = Vec::new();
    for report in &report.volumes {
        let snapshots = snapshots(report, statuses).unwrap_or_else(|| {
            let why = "none of its pools responded".to_owned();
            gaps.push(Gap { what: format!("snapshots of {}", report.name), why, essential: false });
            Vec::new()
        });
        let volume = volume(report, &pools, statuses, data_dir);
        let cause = volume.cause.map(|cause| Flags::local(data_dir).apply(&cause));
        volumes.push(Volume { snapshots, cause, ..volume });
    }
    let targets = report.processes.iter().filter(|process| process.kind == ProcessKind::Target);
    Overview { components: targets.map(component).collect(), pools, volumes, gaps, ..Overview::default() }
}

/// Only completed backups are recorded.
pub(super) fn backup(record: BackupRecord) -> Backup {
    Backup {
        name: record.name,
        source: record.volume,
        location: Some(record.repository),
        state: if record.damaged { BackupState::Failed } else { BackupState::Completed },
        cause: record.damaged.then(|| String::from("its verification has found damage; create a new backup")),
        created_ms: Some(record.taken_ms),
        size_bytes: Some(record.size_bytes),
        stored_bytes: Some(record.uploaded_bytes),
        ..Backup::default()
    }
}

fn text(detail: &str) -> Option<String> {
    (!detail.is_empty()).then(|| detail.to_owned())
}

fn component(process: &ProcessReport) -> Component {
    let runs = process.state == ProcessState::Running;
    Component {
        name: process.name.clone(),
        state: if runs { State::Healthy } else { State::Offline },
        ready: runs.into(),
        wanted: 1,
        cause: process.last_exit.clone().filter(|_| !runs),
    }
}

fn pool(report: &PoolReport, status: Option<&PoolStatus>) -> Pool {
    let state = match report.state {
        PoolState::Online => State::Healthy,
        PoolState::Degraded => State::Degraded,
        PoolState::Offline => State::Offline,
        PoolState::Unknown => State::Unknown,
    };
    let read_log = || format!("Read log/{}.log in the data directory.", report.name);
    Pool {
        name: report.name.clone(),
        state,
        cause: text(&report.detail),
        next_step: (state != State::Healthy).then(read_log),
        notes: report.draining.then(|| "draining".to_owned()).into_iter().collect(),
        read_only: report.read_only == Some(true),
        nearly_full: status.is_some_and(|status| status.filling),
        capacity_bytes: report.capacity_bytes,
        used_bytes: report.allocated_bytes,
        free_bytes: report.free_bytes,
        replicas: report.replicas.and_then(|count| count.try_into().ok()),
        devices: report.devices.iter().map(|device| device.path.clone()).collect(),
        ..Pool::default()
    }
}

/// Makes a pool whose clock is wrong a problem.
pub(super) fn judge_clock(pool: &mut Pool, offset_ms: Option<i64>) {
    let Some(note) = offset_ms.and_then(wrong_clock) else { return };
    pool.cause = Some(pool.cause.take().map(|cause| cause + "; ").unwrap_or_default() + &note);
    if pool.state == State::Healthy {
        pool.state = State::Degraded;
        pool.next_step = Some("Correct the clock.".to_owned());
    }
}

/// A member's status, from its own pool.
fn status_of<'a>(
    volume: &VolumeReport,
    member: &ReplicaReport,
    statuses: &'a BTreeMap<String, PoolStatus>,
) -> Option<&'a ReplicaStatus> {
    let is_volume = |id: &[u8]| ballast_api::VolumeId::from_slice(id).is_ok_and(|id| id.to_string() == volume.id);
    let mut held = statuses.get(&member.pool)?.replicas.iter();
    held.find(|status| status.replica == member.replica && is_volume(&status.volume[..]))
}

/// The leader's view of a member that it updates. A follower that is recovering is judged by its own status.
fn health_of(
    volume: &VolumeReport,
    member: &ReplicaReport,
    statuses: &BTreeMap<String, PoolStatus>,
) -> Option<ReplicaHealth> {
    let own = status_of(volume, member, statuses).filter(|own| {
        own.role() == ReplicaRole::Learner || (own.role() == ReplicaRole::Follower && own.fault().is_none())
    })?;
    let all = volume.replicas.iter().filter_map(|other| status_of(volume, other, statuses));
    let leader = all.filter(|status| status.is_leader()).max_by_key(|status| status.term)?;
    Some(ReplicaHealth::of_replica(member.replica, own, leader))
}

fn volume(report: &VolumeReport, pools: &[Pool], statuses: &BTreeMap<String, PoolStatus>, data_dir: &str) -> Volume {
    let pool_of = |replica: &ReplicaReport| pools.iter().find(|pool| pool.name == replica.pool);
    let members = report.replicas.iter().chain(&report.witness);
    let replicas: Vec<_> =
        members.map(|member| replica(member, health_of(report, member, statuses), pool_of(member))).collect();
    let state = match report.state {
        VolumeState::Healthy => State::Healthy,
        VolumeState::Degraded if replicas.iter().any(|replica| replica.state == State::Rebuilding) => State::Rebuilding,
        VolumeState::Degraded => State::Degraded,
        VolumeState::Offline => State::Offline,
        VolumeState::Unknown => State::Unknown,
    };
    let has_lost_replica = state == State::Degraded && replicas.iter().any(|replica| replica.state == State::Offline);
    let repair = || {
        let (name, data_dir) = (quote(&report.name), quote(data_dir));
        format!("If the replica does not return, replace it with `ballast volume repair {name} --data-dir {data_dir}`.")
    };
    Volume {
        name: report.name.clone(),
        state,
        next_step: has_lost_replica.then(repair),
        cause: text(&report.detail),
        read_only: report.replicas.iter().filter_map(pool_of).any(|pool| pool.read_only),
        size_bytes: Some(report.size_bytes),
        used_bytes: report.replicas.iter().filter_map(|replica| replica.allocated_bytes).max(),
        wanted_replicas: report.replicas.iter().filter(|replica| replica.role != "learner").count() as u32,
        replicas,
        ..Volume::default()
    }
}

fn replica(report: &ReplicaReport, health: Option<ReplicaHealth>, pool: Option<&Pool>) -> Replica {
    // The health was read a moment after the report, and must not contradict a report without faults.
    let health = health.filter(|_| !report.detail.is_empty());
    let rebuild = health.as_ref().and_then(ReplicaHealth::progress).map(Rebuild::from);
    let state = match report.role.as_str() {
        // Without an index, its pool did not report it.
        _ if report.applied_index.is_none() && pool.is_some_and(|pool| pool.state == State::Unknown) => State::Unknown,
        _ if report.applied_index.is_none() => State::Offline,
        "failed" => State::Offline,
        _ if rebuild.is_some() => State::Rebuilding,
        "leader" | "follower" | "witness" if report.detail.is_empty() => State::Healthy,
        "candidate" => State::Pending,
        "learner" if report.detail.is_empty() || health == Some(ReplicaHealth::Current) => State::Pending,
        _ => State::Degraded,
    };
    Replica {
        pool: report.pool.clone(),
        state,
        cause: text(&report.detail),
        leader: report.role == "leader",
        witness: report.role == "witness",
        used_bytes: report.allocated_bytes,
        rebuild,
        ..Replica::default()
    }
}

/// The snapshots that the volume's most current replica knows, newest first. `None` if no replica responded.
fn snapshots(volume: &VolumeReport, statuses: &BTreeMap<String, PoolStatus>) -> Option<Vec<Snapshot>> {
    let replicas = volume.replicas.iter().filter_map(|member| status_of(volume, member, statuses));
    let snapshot = |status: &SnapshotStatus| Snapshot {
        name: status.name.clone(),
        created_ms: Some(status.taken_ms),
        ready: true,
        size_bytes: Some(status.blocks.saturating_mul(BLOCK_SIZE as u64)),
        ..Snapshot::default()
    };
    let all = replicas.max_by_key(|status| status.applied_index)?.snapshots.iter().rev();
    Some(all.filter(|status| !ballast_api::standby::is_internal(&status.name)).map(snapshot).collect())
}

#[cfg(test)]
mod tests {
    use ballast_api::control::{Lag, MemberStatus, SnapshotProgress};

    use super::*;

    fn report(role: &str, applied_index: Option<u64>, detail: &str) -> ReplicaReport {
        ReplicaReport {
            pool: "pool-0".to_owned(),
            replica: 1,
            role: role.to_owned(),
            applied_index,
            last_index: applied_index,
            allocated_bytes: None,
            mapped_bytes: None,
            shared_bytes: None,
            snapshot_bytes: None,
            clearing_percent: None,
            lag_bytes: None,
            lag_ms: None,
            detail: detail.to_owned(),
        }
    }

    #[test]
    fn a_replica_is_healthy_only_if_it_responds_and_is_current() {
        let rebuilding = ReplicaHealth::Rebuilding { percent: 25, lag: Lag::default() };
        let stalled = ReplicaHealth::Stalled(String::from("no space"));
        for (role, index, detail, health, pool, expected) in [
            ("leader", Some(9), "", None, State::Healthy, State::Healthy),
            ("witness", Some(9), "", None, State::Healthy, State::Healthy),
            ("witness", None, "pool is not running", None, State::Offline, State::Offline),
            ("unknown", None, "pool is not responding", None, State::Unknown, State::Unknown),
            ("missing", None, "", None, State::Healthy, State::Offline),
            ("failed", Some(9), "corrupt map", None, State::Healthy, State::Offline),
            ("follower", Some(1), "rebuilding, 25%", Some(rebuilding), State::Healthy, State::Rebuilding),
            ("follower", Some(1), "rebuild stalled: no space", Some(stalled), State::Healthy, State::Degraded),
            ("follower", Some(1), "not reached", Some(ReplicaHealth::Unreachable), State::Healthy, State::Degraded),
            ("learner", Some(9), "current", Some(ReplicaHealth::Current), State::Healthy, State::Pending),
        ] {
            let pool = Pool { state: pool, ..Pool::default() };
            assert_eq!(replica(&report(role, index, detail), health, Some(&pool)).state, expected, "{role}: {detail}");
        }
    }

    #[test]
    fn the_progress_of_a_rebuild_comes_from_the_leaders_status() {
        let id = ballast_api::VolumeId::from_bytes([1; 16]);
        let snapshot = Some(SnapshotProgress { blocks_sent: 1, blocks_total: 4 });
        let members = vec![MemberStatus { replica: 2, in_contact: Some(true), snapshot, ..MemberStatus::default() }];
        let (mut replicas, mut statuses) = (Vec::new(), BTreeMap::new());
        for (replica, role, detail) in [(1, "leader", ""), (2, "learner", "any text")] {
            let (pool, volume, members) = (format!("pool-{replica}"), id.to_bytes(), members.clone());
            replicas.push(ReplicaReport { pool: pool.clone(), replica, ..report(role, Some(1), detail) });
            let status = ReplicaStatus { volume, replica, role: role.to_owned(), members, ..ReplicaStatus::default() };
            statuses.insert(pool, PoolStatus { replicas: vec![status], ..PoolStatus::default() });
        }
        let mut report = VolumeReport {
            name: String::from("demo"),
            id: id.to_string(),
            iqn: String::new(),
            size_bytes: 0,
            state: VolumeState::Degraded,
            detail: String::new(),
            target_state: String::from("online"),
            sessions: None,
            epoch: None,
            tolerated_losses: None,
            replicas,
            witness: None,
        };
        let rebuilding = volume(&report, &[], &statuses, "");
        assert_eq!(rebuilding.state, State::Rebuilding);
        assert_eq!(rebuilding.replicas[1].rebuild, Some(Rebuild { percent: Some(25), ..Rebuild::default() }));

        report.replicas[1].applied_index = None;
        let advice = volume(&report, &[], &statuses, "/my data").next_step.unwrap();
        assert!(advice.contains("`ballast volume repair demo --data-dir '/my data'`"), "{advice}");
    }
}
