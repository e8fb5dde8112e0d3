//! Derives the state of a volume and its replicas from the processes' responses. No I/O.
//!
//! A volume is `Healthy` only if the target serves it and every voter is current. It is `Unknown`
//! if processes run but too few respond, and `Offline` only if it is certainly not served.

use std::collections::BTreeMap;

use ballast_api::control::{PoolStatus, ReplicaStatus, TargetVolumeStatus};
use ballast_api::findings::{self, Finding};
use ballast_api::health::{Redundancy, ReplicaHealth};
use ballast_api::{PoolId, ReplicaRole};

use super::model::{Phase, Table, Volume, quorum};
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

/// A replica's contribution to the volume's availability.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Standing {
    Leader,
    Follower,
    /// Counts towards the quorum, but is not a complete, current copy.
    Lagging,
    /// Able to work, but the group has not elected a leader.
    Candidate,
    /// Its pool responds, but the replica has failed, is missing or is far behind.
    Impaired,
    Unresponsive,
    Down,
}

/// The report on one volume.
pub(crate) fn volume_report(
    volume: &Volume,
    table: &Table,
    pools: &BTreeMap<PoolId, Response<PoolStatus>>,
    target: &Response<Option<TargetVolumeStatus>>,
) -> VolumeReport {
    let found: Vec<Response<Option<&ReplicaStatus>>> = volume
        .members
        .iter()
        .map(|member| match pools.get(&member.pool) {
            None | Some(Response::Down) => Response::Down,
            Some(Response::Unresponsive) => Response::Unresponsive,
            Some(Response::Received(status)) => Response::Received(
                status
                    .replicas
                    .iter()
                    .find(|replica| replica.volume[..] == volume.id.as_bytes()[..] && member.is(replica)),
            ),
        })
        .collect();
    let statuses = || found.iter().filter_map(|response| response.received().copied().flatten());
    let leader = statuses().filter(|status| status.is_leader()).max_by_key(|status| status.term);

    let mut standings = Vec::with_capacity(found.len());
    let mut witness_standing = None;
    let mut replicas = Vec::with_capacity(found.len());
    for (member, response) in volume.members.iter().zip(&found) {
        let pool = table.pool_name(member.pool);
        let (standing, role, detail) = match response {
            Response::Down if !pools.contains_key(&member.pool) => {
                (Standing::Down, "unknown", format!("pool was removed; run `ballast volume repair {}`", volume.name))
            }
            Response::Down => (Standing::Down, "unknown", "pool is not running".to_owned()),
            Response::Unresponsive => (Standing::Unresponsive, "unknown", "pool is not responding".to_owned()),
            Response::Received(None) if volume.phase == Phase::Creating => {
                (Standing::Impaired, "missing", String::new())
            }
            Response::Received(None) => (Standing::Impaired, "missing", "replica is missing from its pool".to_owned()),
            Response::Received(Some(status)) => {
                classify(status, leader.map(|leader| ReplicaHealth::of_replica(member.replica.0, status, leader)))
            }
        };
        let status = response.received().copied().flatten();
        let seen = leader.and_then(|leader| leader.members.iter().find(|seen| seen.replica == member.replica.0));
        let lag = seen.and_then(|seen| seen.lag);
        if seen.is_none_or(|seen| seen.voter) {
            standings.push(standing);
            if member.replica.is_witness() {
                witness_standing = Some(standing);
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
    let served = target.received().and_then(Option::as_ref);
    let mut full = Vec::new();
    for (member, report) in volume.members.iter().zip(&replicas) {
        if !member.replica.is_witness()
            && pools.get(&member.pool).and_then(Response::received).is_some_and(|status| status.read_only)
        {
            full.push(report.pool.as_str());
        }
    }
    let current = standings.iter().filter(|standing| matches!(standing, Standing::Leader | Standing::Follower)).count();
    let wanted =
        volume.repair.wanted.map_or(standings.len(), |wanted| wanted + usize::from(witness_standing.is_some()));
    let redundancy = Redundancy { wanted, voters: standings.len(), current };
    let (state, detail) =
        match with_full_pools(volume_state(volume, &standings, witness_standing, redundancy, target), &full) {
            (VolumeState::Degraded, _) if leader.is_none() && statuses().any(|status| status.recovering) => (
                VolumeState::Offline,
                "no leader: a replica may have lost writes; start all pools, and if this persists, see `ballast volume salvage --help`"
                    .to_owned(),
            ),
            other => other,
        };
    let pool_of = |id| {
        replicas
            .iter()
            .find(|report| report.replica == id)
            .map_or_else(|| format!("replica {id}"), |report| report.pool.clone())
    };
    let mut findings = findings::of_volume(leader, statuses(), pool_of);
    // Without a leader no audit runs, so a former member is not marked as forked.
    let suspects_all = volume.members.len() == 1 && leader.is_none() && statuses().any(|status| status.recovering);
    findings.extend(forked_strays(volume, table, pools, suspects_all));
    let has_loss = findings.iter().any(Finding::is_loss);
    let state = if state == VolumeState::Healthy && has_loss { VolumeState::Degraded } else { state };
    let detail = findings::append(detail, &findings);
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

fn forked_strays(
    volume: &Volume,
    table: &Table,
    pools: &BTreeMap<PoolId, Response<PoolStatus>>,
    suspects_all: bool,
) -> Vec<Finding> {
    let is_forked = |replica: &ReplicaStatus| {
        replica.volume[..] == volume.id.as_bytes()[..]
            && (replica.role() == ReplicaRole::Forked
                || (suspects_all && !ballast_api::ReplicaId(replica.replica).is_witness()))
            && !volume.members.iter().any(|member| member.is(replica))
    };
    let holders =
        pools.iter().filter(|(_, pool)| pool.received().is_some_and(|pool| pool.replicas.iter().any(is_forked)));
    holders.map(|(id, _)| Finding::Forked(table.pool_name(*id))).collect()
}

fn classify(status: &ReplicaStatus, health: Option<ReplicaHealth>) -> (Standing, &str, String) {
    use ReplicaRole::{Candidate, Failed, Follower, Leader, Learner};

    let (role, detail) = (status.role.as_str(), status.detail.clone());
    let (standing, detail) = match (status.role(), health) {
        (Leader | Follower | Candidate, _) if status.fault().is_some() => (Standing::Lagging, detail),
        (Leader, _) => (Standing::Leader, detail),
        // One that lists its group still runs, and votes until it is replaced.
        (Failed, Some(ReplicaHealth::Current)) if !status.members.is_empty() => (Standing::Lagging, detail),
        (Follower, None | Some(ReplicaHealth::Current)) => (Standing::Follower, detail),
        (Follower | Learner, Some(health)) => {
            let out = matches!(health, ReplicaHealth::Rebuilding { .. } | ReplicaHealth::Stalled(_));
            (if out { Standing::Impaired } else { Standing::Lagging }, health.to_string())
        }
        (Candidate, _) => (Standing::Candidate, detail),
        _ => (Standing::Impaired, detail),
    };
    (standing, role, detail)
}

/// A single full pool makes the volume refuse new writes.
fn with_full_pools((state, detail): (VolumeState, String), full: &[&str]) -> (VolumeState, String) {
    if full.is_empty() || !matches!(state, VolumeState::Healthy | VolumeState::Degraded) {
        return (state, detail);
    }
    let refusal = findings::writes_refused(full);
    let detail = if detail.is_empty() { refusal } else { format!("{detail}; {refusal}") };
    (VolumeState::Degraded, detail)
}

fn volume_state(
    volume: &Volume,
    standings: &[Standing],
    witness: Option<Standing>,
    redundancy: Redundancy,
    target: &Response<Option<TargetVolumeStatus>>,
) -> (VolumeState, String) {
    let count = |wanted: &[Standing]| standings.iter().filter(|standing| wanted.contains(standing)).count();
    let (total, quorum) = (standings.len(), quorum(standings.len()));
    let working = count(&[Standing::Leader, Standing::Follower, Standing::Lagging, Standing::Candidate]);
    let possible = total - count(&[Standing::Down, Standing::Impaired]);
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
    let target_state = match target {
        Response::Down => return (VolumeState::Offline, "the target is not running".to_owned()),
        Response::Unresponsive => return (VolumeState::Unknown, "the target is not responding".to_owned()),
        Response::Received(None) => return (VolumeState::Offline, "the target is not serving this volume".to_owned()),
        Response::Received(Some(status)) => status.state.as_str(),
    };
    match target_state {
        "fenced" => (VolumeState::Offline, "the target was fenced by another target".to_owned()),
        // The standby takes over as soon as it is sure that the other target is gone.
        "standby" => (VolumeState::Degraded, "the standby target is about to take over".to_owned()),
        "online" if redundancy.is_healthy() && count(&[Standing::Leader]) == 1 => {
            (VolumeState::Healthy, redundancy.warning().unwrap_or_default().to_owned())
        }
        "online" if working == total && count(&[Standing::Lagging]) == 0 && count(&[Standing::Leader]) != 1 => {
            (VolumeState::Degraded, "leader election in progress".to_owned())
        }
        "online" => {
            let current = redundancy.current - usize::from(witness == Some(Standing::Follower));
            let wanted = redundancy.wanted.max(total) - usize::from(witness.is_some());
            let note = if witness.is_some_and(|standing| standing != Standing::Follower) {
                "; the witness is unavailable or behind"
            } else {
                ""
            };
            (VolumeState::Degraded, format!("{current} of {wanted} replicas are current{note}"))
        }
        _ if witness == Some(Standing::Follower) && working < total && count(&[Standing::Leader]) == 0 => (
            VolumeState::Offline,
            "no leader: if this persists, the unavailable replica has writes that the other lacks".to_owned(),
        ),
        // I/O waits for a leader instead of failing.
        state => (VolumeState::Degraded, format!("the target is {state}")),
    }
}

#[cfg(test)]
mod tests;
