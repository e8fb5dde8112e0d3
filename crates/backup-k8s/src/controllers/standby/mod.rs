//! The controller of VolumeStandbys.
//!
//! ```text
//! create the PVCs -> record them -> wait for their volumes -> follow, rewind and drill -> promote
//! ```
//! As in a restore, the volumes have no target while they are held. The data's state is in the volumes, and the
//! status only shows it.

mod claims;
mod drill;
mod follow;
mod members;
mod obstacle;
mod promote;
mod size;
mod source;

use std::sync::Arc;
use std::time::Duration;

use ballast_api::k8s::standby::{Phase, VolumeStandby, VolumeStandbyStatus};
use ballast_standby::{Cause, Status, rfc3339};
use jiff::Timestamp;
use kube::ResourceExt as _;

use self::members::{Group, Promotion};
use self::obstacle::{INVALID_TIME, Obstacle};
use super::binding;
use super::context::Context;
use super::error::Error;
use super::{LATER, Next, SOON, workers};

/// While a standby follows scheduled backups, or stays at an earlier time.
const SELDOM: Duration = Duration::from_secs(30);
/// The least time between status writes that report only progress, and only a larger lag.
const PROGRESS_SECONDS: i64 = 10;
const LAG_SECONDS: i64 = 60;

/// The state that `spec.time` asks for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Goal {
    Newest,
    /// In milliseconds since 1970.
    Until(u64),
    Invalid,
}

impl Goal {
    fn of(standby: &VolumeStandby, now: Timestamp) -> Self {
        let Some(text) = &standby.spec.time else { return Self::Newest };
        // A wrong time zone must not cause a promotion hours later.
        let was_refused = standby.status.as_ref().is_some_and(|status| {
            status.reason == INVALID_TIME && Some(status.observed_generation) == standby.metadata.generation
        });
        match text.trim().parse::<Timestamp>() {
            Ok(time) if time <= now && !was_refused => {
                u64::try_from(time.as_millisecond()).map_or(Self::Invalid, Self::Until)
            }
            _ => Self::Invalid,
        }
    }

    /// The follower's limit. An invalid time leaves it as it is.
    fn until_ms(self, seen: &Status) -> Option<u64> {
        match self {
            Self::Newest => None,
            Self::Until(until) => Some(until),
            Self::Invalid => seen.until_ms,
        }
    }

    fn is_reached(self, seen: &Status) -> bool {
        match self {
            Self::Newest => seen.newest_ms.is_some(),
            Self::Until(until) => seen.until_ms == Some(until) && seen.rewound_ms.is_some(),
            Self::Invalid => false,
        }
    }
}

fn is_finished(phase: Phase) -> bool {
    matches!(phase, Phase::Promoted | Phase::Failed)
}

pub(super) async fn reconcile(watched: Arc<VolumeStandby>, context: Arc<Context>) -> Result<Next, Error> {
    let fresh = if is_finished(watched.phase()) { None } else { context.fresh(&*watched).await? };
    let Some(mut standby) = fresh.filter(|standby| !is_finished(standby.phase())) else { return Ok(None) };
    let mut status = standby.status.clone().unwrap_or_default();
    let goal = Goal::of(&standby, context.services.now());
    let generation = standby.metadata.generation.unwrap_or_default();
    // The time may have changed. Only the volumes can show that it has been reached.
    if status.phase == Phase::Rewound && status.observed_generation != generation {
        status.phase = Phase::Rewinding;
    }
    let result = Box::pin(advance(&context, &mut standby, &mut status, goal)).await;
    let needs_attention = !matches!(result, Ok(()) | Err(Obstacle::Other(Error::Waiting(_))));
    let (reason, message) = match result {
        Ok(()) => (String::new(), String::new()),
        Err(Obstacle::Named(reason, message)) => (reason, message),
        Err(Obstacle::Other(error @ Error::Api(_))) => return Err(error),
        Err(Obstacle::Other(Error::Waiting(message))) => (String::new(), message),
        Err(Obstacle::Other(Error::Blocked(message))) => (String::from("Blocked"), message),
        Err(Obstacle::Other(Error::Failed(message))) => {
            for worker in workers::owned_by(&context, &standby.uid().unwrap_or_default()).await? {
                workers::stop(&context, &worker).await?;
            }
            status.phase = Phase::Failed;
            (String::from("Failed"), message)
        }
    };
    let old = standby.status.clone().unwrap_or_default();
    status.reason = reason;
    status.message = message;
    status.observed_generation = generation;
    explain_refusal(&standby, &mut status, goal);
    let now = context.services.now().as_second();
    status.lag_seconds = if is_finished(status.phase) { None } else { second(&status).map(|at| (now - at).max(0)) };
    if is_due(&old, &status, now) {
        context.save(&mut standby, &status).await?;
    }
    if !status.reason.is_empty() && status.reason != old.reason {
        context.events.warning(&standby, &status.reason, &status.message).await;
    }
    if let (Phase::Promoted, Some(instant)) = (status.phase, &status.instant) {
        context.events.normal(&standby, "Promoted", &format!("the PVCs are ready, and show {instant}")).await;
    }
    Ok(match status.phase {
        Phase::Promoted | Phase::Failed => None,
        Phase::Promoting => Some(SOON),
        _ if drill::is_cloning(&status) => Some(SOON),
        _ if needs_attention || goal == Goal::Invalid => Some(LATER),
        Phase::Pending if status.percent > 0 => Some(LATER),
        Phase::Pending | Phase::Rewinding => Some(SOON),
        _ if standby.spec.promote => Some(SOON),
        Phase::Following if status.earliest_time.is_some() => Some(LATER),
        _ => Some(SELDOM),
    })
}

async fn advance(
    context: &Context,
    standby: &mut VolumeStandby,
    status: &mut VolumeStandbyStatus,
    goal: Goal,
) -> Result<(), Obstacle> {
    if status.claims.is_empty() {
        status.claims = claims::acquire(context, standby).await?;
        context.save(standby, &*status).await?;
    }
    // A revoked permission stops the follower whatever the volumes' state. Nothing else depends on the location.
    let location = source::location(context, standby).await;
    if matches!(location, Err(Error::Blocked(_))) {
        follow::stop(context, standby).await?;
    }
    let group = match members::gather(context, standby, status).await {
        Err(error @ Error::Waiting(_)) if status.phase != Phase::Pending => return Err(unavailable(error)),
        group => group?,
    };
    if let Some(promotion) = promote::begun(status, &group) {
        return promote::advance(context, standby, status, &group, promotion).await;
    }
    let mut seen = observe(context, status, &group, goal).await?;
    let until_ms = goal.until_ms(&seen);
    if standby.spec.promote && goal.is_reached(&seen) && until_ms.is_some() {
        // A late upload can start another step of the rewind, which only the follower can finish.
        if !follow::stop(context, standby).await? {
            return Err(Error::Waiting(String::from("waiting for the follower to stop")).into());
        }
        seen = observe(context, status, &group, goal).await?;
    }
    if standby.spec.promote && goal.is_reached(&seen) {
        // An idle follower may not have seen the last uploads. A promotion must not depend on it or on the location.
        if until_ms.is_none() && !matches!(context.standby_pools.catch_up(&group.replicas).await, Ok(true)) {
            let warning = "the follower has not confirmed that it has the newest uploads";
            context.events.warning(standby, "NotCaughtUp", warning).await;
        }
        return promote::advance(context, standby, status, &group, Promotion { until_ms }).await;
    }

    let has_limit = seen.until_ms == until_ms;
    drill::advance(context, standby, status, &group, has_limit && goal.is_reached(&seen)).await?;
    follow::ensure(context, standby, &group, &location?, until_ms, status.phase == Phase::Pending).await?;
    for (member, needed) in group.members.iter().zip(&seen.needed_bytes) {
        // A clone must not be smaller than its source.
        if let Some(bytes) = *needed
            && !drill::is_cloning(status)
        {
            size::expand(context, member, bytes).await.map_err(|error| Obstacle::caused(Cause::TooSmall, error))?;
        }
    }
    if !has_limit {
        return Err(Error::Waiting(String::from("waiting for the follower to restart")).into());
    }
    seen.problem.map_or(Ok(()), |problem| Err(problem.into()))
}

fn unavailable(error: Error) -> Obstacle {
    Obstacle::caused(Cause::VolumeUnavailable, error)
}

/// Reads the volumes' state, and shows it in the status.
async fn observe(
    context: &Context,
    status: &mut VolumeStandbyStatus,
    group: &Group,
    goal: Goal,
) -> Result<Status, Obstacle> {
    let seen = context.standby_pools.status(&group.replicas).await.map_err(unavailable)?;
    let (phase, instant_ms) = match goal.until_ms(&seen) {
        _ if seen.newest_ms.is_none() => (Phase::Pending, None),
        None => (Phase::Following, seen.newest_ms),
        Some(until) if Goal::Until(until).is_reached(&seen) => (Phase::Rewound, seen.rewound_ms),
        Some(_) => (Phase::Rewinding, seen.newest_ms),
    };
    status.phase = phase;
    status.instant = instant_ms.map(rfc3339);
    status.earliest_time = seen.earliest_ms.map(rfc3339);
    status.is_final = phase == Phase::Following && seen.is_final;
    status.traffic = Some(workers::traffic(seen.traffic));
    status.percent = if instant_ms.is_some() { 100 } else { seen.percent.map_or(0, i64::from) };
    Ok(seen)
}

/// Says why a request of the spec is not carried out.
fn explain_refusal(standby: &VolumeStandby, status: &mut VolumeStandbyStatus, goal: Goal) {
    let refusal = match status.phase {
        Phase::Promoting | Phase::Promoted | Phase::Failed => return,
        _ if goal == Goal::Invalid => {
            INVALID_TIME.clone_into(&mut status.reason);
            "spec.time was refused: it must be in the past, and RFC 3339 such as 2026-03-01T14:05:09Z"
        }
        Phase::Pending if standby.spec.promote => "not promoted until the standby holds a whole backup",
        Phase::Rewinding if standby.spec.promote => "not promoted until the standby has reached spec.time",
        _ => return,
    };
    let separator = if status.message.is_empty() { "" } else { "; " };
    status.message = format!("{refusal}{separator}{}", status.message);
}

/// `status.instant` as Unix time.
fn second(status: &VolumeStandbyStatus) -> Option<i64> {
    Some(status.instant.as_ref()?.parse::<Timestamp>().ok()?.as_second())
}

/// Limits the writes that only report progress. The old status was written at its instant plus its lag.
fn is_due(old: &VolumeStandbyStatus, new: &VolumeStandbyStatus, now: i64) -> bool {
    let mut rest = new.clone();
    rest.lag_seconds = old.lag_seconds;
    rest.traffic = old.traffic;
    let Some(age) = second(old).zip(old.lag_seconds).map(|(instant, lag)| now - instant - lag) else {
        return rest != *old || new.lag_seconds.is_some();
    };
    if rest == *old {
        return age >= LAG_SECONDS;
    }
    rest.instant.clone_from(&old.instant);
    // The age is negative if the source's clock is ahead.
    rest != *old || !(0..PROGRESS_SECONDS).contains(&age)
}
