//! Translates the status of `ballast up` into an overview. No I/O.

use std::collections::BTreeMap;

use ballast_api::BLOCK_SIZE;
use ballast_api::control::{PoolStatus, SnapshotStatus};
use ballast_local::backups::BackupRecord;
use ballast_local::report::{
    PoolReport, PoolState, ProcessKind, ProcessReport, ProcessState, ReplicaReport, StatusReport, VolumeReport,
    VolumeState,
};
use ballast_overview::model::{Backup, BackupState, Component, Gap, Pool, Replica, Snapshot, State, Volume};
use ballast_overview::{Overview, progress};

/// The components, pools and volumes of `report`. `statuses` has the pools that responded, by name.
pub(super) fn overview(report: &StatusReport, statuses: &BTreeMap<String, PoolStatus>) -> Overview {
    let pools: Vec<_> = report.pools.iter().map(|report| pool(report, statuses.get(&report.name))).collect();
    let mut volumes = Vec::new();
    let mut gaps = Vec::new();
    for report in &report.volumes {
        let snapshots = snapshots(report, statuses).unwrap_or_else(|| {
            let why = "none of its pools responded".to_owned();
            gaps.push(Gap { what: format!("snapshots of {}", report.name), why, essential: false });
            Vec::new()
        });
        volumes.push(Volume { snapshots, ..volume(report, &pools) });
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
        state: BackupState::Completed,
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

fn volume(report: &VolumeReport, pools: &[Pool]) -> Volume {
    let pool_of = |replica: &ReplicaReport| pools.iter().find(|pool| pool.name == replica.pool);
    let replicas: Vec<_> =
        report.replicas.iter().chain(&report.witness).map(|one| replica(one, pool_of(one))).collect();
    let state = match report.state {
        VolumeState::Healthy => State::Healthy,
        VolumeState::Degraded if replicas.iter().any(|replica| replica.state == State::Rebuilding) => State::Rebuilding,
        VolumeState::Degraded => State::Degraded,
        VolumeState::Offline => State::Offline,
        VolumeState::Unknown => State::Unknown,
    };
    let has_lost_replica = state == State::Degraded && replicas.iter().any(|replica| replica.state == State::Offline);
    let repair = || format!("If the replica does not return, replace it with `ballast volume repair {}`.", report.name);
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

fn replica(report: &ReplicaReport, pool: Option<&Pool>) -> Replica {
    let rebuild = progress::parse(&report.detail);
    let state = match report.role.as_str() {
        // Without an index, its pool did not report it.
        _ if report.applied_index.is_none() && pool.is_some_and(|pool| pool.state == State::Unknown) => State::Unknown,
        _ if report.applied_index.is_none() => State::Offline,
        "failed" => State::Offline,
        _ if rebuild.is_some() => State::Rebuilding,
        "leader" | "follower" | "witness" if report.detail.is_empty() => State::Healthy,
        "candidate" => State::Pending,
        "learner" if report.detail.is_empty() || report.detail == "current" => State::Pending,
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
    let is_volume = |id: &[u8]| ballast_api::VolumeId::from_slice(id).is_ok_and(|id| id.to_string() == volume.id);
    let replicas = volume.replicas.iter().filter_map(|member| {
        let mut held = statuses.get(&member.pool)?.replicas.iter();
        held.find(|status| status.replica == member.replica && is_volume(&status.volume[..]))
    });
    let snapshot = |status: &SnapshotStatus| Snapshot {
        name: status.name.clone(),
        created_ms: Some(status.taken_ms),
        ready: true,
        size_bytes: Some(status.blocks.saturating_mul(BLOCK_SIZE as u64)),
        ..Snapshot::default()
    };
    Some(replicas.max_by_key(|status| status.applied_index)?.snapshots.iter().rev().map(snapshot).collect())
}

#[cfg(test)]
mod tests {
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
        for (role, index, detail, pool, expected) in [
            ("leader", Some(9), "", State::Healthy, State::Healthy),
            ("witness", Some(9), "", State::Healthy, State::Healthy),
            ("witness", None, "pool is not running", State::Offline, State::Offline),
            ("unknown", None, "pool is not responding", State::Unknown, State::Unknown),
            ("missing", None, "", State::Healthy, State::Offline),
            ("failed", Some(9), "corrupt map", State::Healthy, State::Offline),
            ("follower", Some(1), "rebuilding, 25%", State::Healthy, State::Rebuilding),
            ("follower", Some(1), "rebuild stalled: no space", State::Healthy, State::Degraded),
            ("follower", Some(1), "the leader does not reach it", State::Healthy, State::Degraded),
            ("learner", Some(9), "current", State::Healthy, State::Pending),
        ] {
            let pool = Pool { state: pool, ..Pool::default() };
            assert_eq!(replica(&report(role, index, detail), Some(&pool)).state, expected, "{role}: {detail}");
        }
    }
}
