//! The state of a volume and of its replicas from what the processes just said: a pure function.
//!
//! `Healthy` is claimed only when the target serves the volume and every voter is current. `Unknown` is said
//! when processes run but too few answered to tell; `Offline` only when it is known that nobody serves the volume.

use std::collections::BTreeMap;

use ballast_api::PoolId;
use ballast_api::control::{PoolStatus, ReplicaStatus, TargetVolumeStatus};
use ballast_api::findings;
use ballast_api::health::{Redundancy, ReplicaHealth};

use super::model::{Phase, Table, Volume, quorum};
use crate::report::{ReplicaReport, VolumeReport, VolumeState};

/// What is known about a process right now.
#[derive(Clone, Debug)]
pub(crate) enum Answer<T> {
    /// It said this.
    Said(T),
    /// It runs and did not answer in time.
    Silent,
    /// It does not run.
    Down,
}

impl<T> Answer<T> {
    /// What it said.
    pub(crate) fn said(&self) -> Option<&T> {
        match self {
            Self::Said(value) => Some(value),
            Self::Silent | Self::Down => None,
        }
    }

    /// The same by reference.
    pub(crate) fn as_ref(&self) -> Answer<&T> {
        match self {
            Self::Said(value) => Answer::Said(value),
            Self::Silent => Answer::Silent,
            Self::Down => Answer::Down,
        }
    }

    /// Changes what was said.
    pub(crate) fn map<U>(self, change: impl FnOnce(T) -> U) -> Answer<U> {
        match self {
            Self::Said(value) => Answer::Said(change(value)),
            Self::Silent => Answer::Silent,
            Self::Down => Answer::Down,
        }
    }
}

/// What a replica contributes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Leads,
    Follows,
    /// Counts towards the quorum, but is not a complete, current copy.
    Lags,
    /// Could work, but the group has not agreed on a leader.
    Elects,
    /// Answers but cannot be counted on: it failed, is missing, or is far behind.
    Impaired,
    Silent,
    Down,
}

/// The report on one volume.
pub(crate) fn volume_report(
    volume: &Volume,
    table: &Table,
    pools: &BTreeMap<PoolId, Answer<PoolStatus>>,
    target: &Answer<Option<TargetVolumeStatus>>,
) -> VolumeReport {
    let found: Vec<Answer<Option<&ReplicaStatus>>> = volume
        .members
        .iter()
        .map(|member| match pools.get(&member.pool) {
            None | Some(Answer::Down) => Answer::Down,
            Some(Answer::Silent) => Answer::Silent,
            Some(Answer::Said(status)) => Answer::Said(
                status
                    .replicas
                    .iter()
                    .find(|replica| replica.volume[..] == volume.id.as_bytes()[..] && member.is(replica)),
            ),
        })
        .collect();
    let statuses = || found.iter().filter_map(|answer| answer.said().copied().flatten());
    let leader = statuses().filter(|status| status.role == "leader").max_by_key(|status| status.term);

    let mut parts = Vec::with_capacity(found.len());
    let mut witness_part = None;
    let mut replicas = Vec::with_capacity(found.len());
    for (member, answer) in volume.members.iter().zip(&found) {
        let pool = table.pool_name(member.pool);
        let (part, role, detail) = match answer {
            Answer::Down if !pools.contains_key(&member.pool) => {
                (Part::Down, "unknown", "pool was removed; see `ballast volume repair`".to_owned())
            }
            Answer::Down => (Part::Down, "unknown", "pool is not running".to_owned()),
            Answer::Silent => (Part::Silent, "unknown", "pool is not responding".to_owned()),
            Answer::Said(None) if volume.phase == Phase::Creating => (Part::Impaired, "missing", String::new()),
            Answer::Said(None) => (Part::Impaired, "missing", "replica is missing from its pool".to_owned()),
            Answer::Said(Some(status)) => {
                judge(status, leader.map(|leader| ReplicaHealth::of_replica(member.replica.0, status, leader)))
            }
        };
        let status = answer.said().copied().flatten();
        let seen = leader.and_then(|leader| leader.members.iter().find(|seen| seen.replica == member.replica.0));
        let lag = seen.and_then(|seen| seen.lag);
        if seen.is_none_or(|seen| seen.voter) {
            parts.push(part);
            if member.replica.is_witness() {
                witness_part = Some(part);
            }
        }
        replicas.push(ReplicaReport {
            pool,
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
        });
    }
    let served = target.said().and_then(Option::as_ref);
    let mut full = Vec::new();
    for (member, report) in volume.members.iter().zip(&replicas) {
        if !member.replica.is_witness()
            && pools.get(&member.pool).and_then(Answer::said).is_some_and(|status| status.read_only)
        {
            full.push(report.pool.as_str());
        }
    }
    let current = parts.iter().filter(|part| matches!(part, Part::Leads | Part::Follows)).count();
    let wanted = volume.repair.wanted.map_or(parts.len(), |wanted| wanted + usize::from(witness_part.is_some()));
    let redundancy = Redundancy { wanted, voters: parts.len(), current };
    let (state, detail) = match with_full_pools(volume_state(volume, &parts, witness_part, redundancy, target), &full) {
        (VolumeState::Degraded, _) if leader.is_none() && statuses().any(|status| status.recovering) => (
            VolumeState::Offline,
            "no leader: a replica may have lost writes; if this persists, see `ballast volume salvage`".to_owned(),
        ),
        judged => judged,
    };
    let pool_of = |id| {
        replicas
            .iter()
            .find(|report| report.replica == id)
            .map_or_else(|| format!("replica {id}"), |report| report.pool.clone())
    };
    let detail = findings::append(detail, &findings::of_volume(leader, statuses(), pool_of));
    let (mut witnesses, replicas): (Vec<_>, Vec<_>) =
        replicas.into_iter().partition(|report| ballast_api::ReplicaId(report.replica).is_witness());
    VolumeReport {
        name: volume.name.to_string(),
        id: volume.id.to_string(),
        iqn: volume.name.iqn(),
        size_bytes: volume.blocks.saturating_mul(ballast_api::BLOCK_SIZE as u64),
        state,
        detail,
        target_state: served.map_or_else(|| "unknown".to_owned(), |status| status.state.clone()),
        sessions: served.map(|status| status.sessions),
        epoch: served.map(|status| status.epoch),
        tolerated_losses: leader.map(|_| redundancy.tolerated_losses()),
        witness: witnesses.pop(),
        replicas,
    }
}

fn judge(status: &ReplicaStatus, health: Option<ReplicaHealth>) -> (Part, &str, String) {
    let (role, detail) = (status.role.as_str(), status.detail.clone());
    let (part, detail) = match (role, health) {
        ("leader" | "follower" | "candidate", _) if status.recovering => (Part::Lags, detail),
        ("leader", _) if detail.is_empty() => (Part::Leads, detail),
        ("leader", _) | ("failed", Some(ReplicaHealth::Current)) if !detail.is_empty() => (Part::Lags, detail),
        ("follower", None | Some(ReplicaHealth::Current)) => (Part::Follows, detail),
        ("follower" | "learner", Some(health)) => {
            let out = matches!(health, ReplicaHealth::Rebuilding { .. } | ReplicaHealth::Stalled(_));
            (if out { Part::Impaired } else { Part::Lags }, health.to_string())
        }
        ("candidate", _) => (Part::Elects, detail),
        _ => (Part::Impaired, detail),
    };
    (part, role, detail)
}

/// One pool without room is enough: a volume takes no new writes then.
fn with_full_pools((state, detail): (VolumeState, String), full: &[&str]) -> (VolumeState, String) {
    if full.is_empty() || !matches!(state, VolumeState::Healthy | VolumeState::Degraded) {
        return (state, detail);
    }
    let refuses = findings::writes_refused(full);
    let detail = if detail.is_empty() { refuses } else { format!("{detail}; {refuses}") };
    (VolumeState::Degraded, detail)
}

fn volume_state(
    volume: &Volume,
    parts: &[Part],
    witness: Option<Part>,
    redundancy: Redundancy,
    target: &Answer<Option<TargetVolumeStatus>>,
) -> (VolumeState, String) {
    let count = |wanted: &[Part]| parts.iter().filter(|part| wanted.contains(part)).count();
    let (total, quorum) = (parts.len(), quorum(parts.len()));
    let working = count(&[Part::Leads, Part::Follows, Part::Lags, Part::Elects]);
    let possible = total - count(&[Part::Down, Part::Impaired]);
    if volume.phase == Phase::Creating {
        return (VolumeState::Offline, "creation is waiting for all of the volume's pools".to_owned());
    }
    if working < quorum {
        return if possible < quorum {
            (
                VolumeState::Offline,
                format!("no quorum: {possible} of {total} replicas are available, {quorum} are needed"),
            )
        } else {
            (VolumeState::Unknown, format!("only {working} of {total} replicas are responding"))
        };
    }
    let serves = match target {
        Answer::Down => return (VolumeState::Offline, "the target is not running".to_owned()),
        Answer::Silent => return (VolumeState::Unknown, "the target is not responding".to_owned()),
        Answer::Said(None) => return (VolumeState::Offline, "the target is not serving this volume".to_owned()),
        Answer::Said(Some(status)) => status.state.as_str(),
    };
    match serves {
        "fenced" => (VolumeState::Offline, "the target was fenced by another target".to_owned()),
        // In a moment, when it is sure that the other one is gone.
        "standby" => (VolumeState::Degraded, "the standby target is about to take over".to_owned()),
        "online" if redundancy.is_healthy() && count(&[Part::Leads]) == 1 => {
            (VolumeState::Healthy, redundancy.warning().unwrap_or_default().to_owned())
        }
        "online" if working == total && count(&[Part::Lags]) == 0 && count(&[Part::Leads]) != 1 => {
            (VolumeState::Degraded, "leader election in progress".to_owned())
        }
        "online" => {
            let current = redundancy.current - usize::from(witness == Some(Part::Follows));
            let wanted = redundancy.wanted.max(total) - usize::from(witness.is_some());
            let note = if witness.is_some_and(|part| part != Part::Follows) {
                "; the witness is unavailable or behind"
            } else {
                ""
            };
            (VolumeState::Degraded, format!("{current} of {wanted} replicas are current{note}"))
        }
        _ if witness == Some(Part::Follows) && working < total && count(&[Part::Leads]) == 0 => (
            VolumeState::Offline,
            "no leader: if this persists, the unavailable replica has writes that the other lacks".to_owned(),
        ),
        // Input and output wait for a leader, they do not fail.
        state => (VolumeState::Degraded, format!("the target is {state}")),
    }
}

#[cfg(test)]
mod tests;
