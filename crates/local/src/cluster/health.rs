//! Presents a volume to [`judge`], and turns the verdict into a report. No I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use ballast_api::control::{PoolStatus, ReplicaStatus, TargetVolumeStatus};
use ballast_api::health::{Redundancy, ReplicaHealth};
use ballast_api::{PoolId, ReplicaId, ReplicaRole};
use ballast_planner::internal::verdict::{self, Hold, Observed, Stage, Target, judge};
use ballast_planner::view::{Group, State, View};

use super::leader::{leader_among, replicas_in};
use super::model::{Member, Phase, Table, Volume};
use super::repair_plan::recorded;
use crate::report::{ReplicaReport, VolumeReport, VolumeState};

/// The outcome of a status request to a process.
#[derive(Clone, Debug)]
pub(crate) enum Response<T> {
    /// The process responded.
    Received(T),
    /// The process runs, but the request failed or timed out.
    Unresponsive,
    /// The process is not running.
    Down,
}

impl<T> Response<T> {
    /// The status, if the process responded.
    pub(crate) fn received(&self) -> Option<&T> {
        match self {
            Self::Received(value) => Some(value),
            Self::Unresponsive | Self::Down => None,
        }
    }

    pub(crate) fn as_ref(&self) -> Response<&T> {
        match self {
            Self::Received(value) => Response::Received(value),
            Self::Unresponsive => Response::Unresponsive,
            Self::Down => Response::Down,
        }
    }

    pub(crate) fn map<U>(self, change: impl FnOnce(T) -> U) -> Response<U> {
        match self {
            Self::Received(value) => Response::Received(change(value)),
            Self::Unresponsive => Response::Unresponsive,
            Self::Down => Response::Down,
        }
    }
}

/// The report on one volume. `hold` is what keeps it from the targets.
pub(crate) fn volume_report(
    volume: &Volume,
    table: &Table,
    pools: &BTreeMap<PoolId, Response<PoolStatus>>,
    target: &Response<Option<TargetVolumeStatus>>,
    hold: Option<Hold>,
) -> VolumeReport {
    let responded = || pools.iter().filter_map(|(id, response)| Some((*id, response.received()?)));
    let found = replicas_in(responded(), volume);
    let leader = leader_among(&found, volume);
    let status_of = |member: &Member| {
        found.iter().find(|(pool, status)| *pool == member.pool && member.is(status)).map(|(_, status)| *status)
    };
    let state = |member: &Member| match (pools.get(&member.pool), status_of(member)) {
        (_, Some(status)) => State::from(status),
        (None, _) => State::PoolGone,
        (Some(Response::Received(_)), _) => State::Absent,
        (Some(Response::Down), _) => silent("pool is not running"),
        (Some(Response::Unresponsive), _) => silent("pool is not responding"),
    };
    let mut group = leader.map(|(pool, leader)| Group::led_by(leader, table.pool_name(pool)));
    // The supervisor knows of a process's end before the leader does.
    for member in group.iter_mut().flat_map(|group| &mut group.members) {
        let pool = PoolId::from_slice(&member.pool).ok().and_then(|pool| pools.get(&pool));
        if matches!(pool, Some(Response::Down)) {
            member.in_contact = Some(false);
        }
    }
    let full = responded().filter(|(id, pool)| pool.read_only && volume.replicas().any(|member| member.pool == *id));
    let view = View {
        replicas: volume.members.iter().map(|member| recorded(member, table, state(member))).collect(),
        full: full.map(|(id, _)| table.pool_name(id)).collect(),
        group,
        ..View::default()
    };
    let is_creating = volume.phase == Phase::Creating;
    let verdict = judge(&Observed {
        view: &view,
        found: &Vec::from_iter(found.iter().map(|(pool, status)| (table.pool_name(*pool), (*status).clone()))),
        wanted: volume.wanted(view.group.as_ref()),
        stage: if is_creating { Stage::Forming } else { Stage::Running },
        target: target_state(target),
        hold,
    });
    let notes = Vec::from_iter(is_creating.then(|| String::from("creation is waiting for all of the volume's pools")));
    let report = |member: &Member| {
        let (role, detail) = match state(member) {
            State::Silent { error, .. } => ("unknown", error),
            State::PoolGone => ("unknown", format!("pool was removed; run `ballast volume repair {}`", volume.name)),
            _ if is_creating => ("missing", String::new()),
            _ => ("missing", String::from("replica is missing from its pool")),
        };
        replica_report(member, table, status_of(member).ok_or((role, detail)), leader.map(|(_, leader)| leader))
    };
    let (mut witnesses, replicas): (Vec<_>, Vec<_>) =
        volume.members.iter().map(report).partition(|report| ReplicaId(report.replica).is_witness());
    let served = target.received().and_then(Option::as_ref);
    VolumeReport {
        name: volume.name.to_string(),
        id: volume.id.to_string(),
        iqn: volume.name.iqn(),
        size_bytes: volume.blocks.saturating_mul(ballast_api::BLOCK_SIZE as u64),
        state: match verdict.phase() {
            verdict::Phase::Healthy => VolumeState::Healthy,
            verdict::Phase::Degraded => VolumeState::Degraded,
            verdict::Phase::Init | verdict::Phase::Offline => VolumeState::Offline,
            verdict::Phase::Unknown => VolumeState::Unknown,
        },
        detail: verdict.message(&notes),
        target_state: served.map_or_else(|| "unknown".to_owned(), |status| status.state.clone()),
        sessions: served.map(|status| status.sessions),
        epoch: served.map(|status| status.epoch),
        tolerated_losses: verdict.redundancy.map(Redundancy::tolerated_losses),
        witness: witnesses.pop(),
        replicas,
    }
}

fn silent(error: &str) -> State {
    State::Silent { since: Duration::ZERO, error: error.to_owned() }
}

fn target_state(target: &Response<Option<TargetVolumeStatus>>) -> Target {
    let down = |reason: &str| Target::Down(reason.to_owned());
    match target {
        Response::Down => down("the target is not running"),
        Response::Unresponsive => down("the target is not responding"),
        Response::Received(None) => down("the target is not serving this volume"),
        Response::Received(Some(status)) => match status.state.as_str() {
            "online" => Target::Serving,
            "fenced" => down("the target was fenced by another target"),
            "standby" => down("the standby target is about to take over"),
            state => Target::Down(format!("the target is {state}")),
        },
    }
}

/// `status` is the member's own report, or else the role and the detail that explain why it has none.
fn replica_report(
    member: &Member,
    table: &Table,
    status: Result<&ReplicaStatus, (&str, String)>,
    leader: Option<&ReplicaStatus>,
) -> ReplicaReport {
    let (role, detail) = status.clone().map_or_else(
        |absence| absence,
        |status| {
            let lags =
                status.fault().is_none() && matches!(status.role(), ReplicaRole::Follower | ReplicaRole::Learner);
            let health =
                leader.filter(|_| lags).map(|leader| ReplicaHealth::of_replica(member.replica.0, status, leader));
            let health =
                health.filter(|health| *health != ReplicaHealth::Current || status.role() == ReplicaRole::Learner);
            (status.role.as_str(), health.map_or_else(|| status.detail.clone(), |health| health.to_string()))
        },
    );
    let status = status.ok();
    let seen = leader.and_then(|leader| leader.members.iter().find(|seen| seen.replica == member.replica.0));
    let lag = seen.and_then(|seen| seen.lag);
    ReplicaReport {
        pool: table.pool_name(member.pool),
        replica: member.replica.0,
        role: if member.replica.is_witness() { "witness" } else { role }.to_owned(),
        applied_index: status.map(|s| s.applied_index),
        last_index: status.map(|s| s.last_index),
        allocated_bytes: status.map(|s| s.allocated_bytes),
        mapped_bytes: status.map(|s| s.mapped_bytes),
        shared_bytes: status.map(|s| s.shared_bytes),
        snapshot_bytes: status.map(|s| s.snapshot_bytes),
        clearing_percent: status.and_then(|s| s.clearing_percent),
        lag_bytes: lag.map(|lag| lag.bytes),
        lag_ms: lag.map(|lag| lag.millis),
        detail,
    }
}

#[cfg(test)]
mod tests;
