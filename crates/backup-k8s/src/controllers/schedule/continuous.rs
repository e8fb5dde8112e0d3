//! Keeps the shippers of a schedule's `spec.continuous` running, and reports their progress.

use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::backup::RESTORING;
use ballast_api::k8s::backup::extended::{ContinuousStatus, UploadStatus, VolumeBackupLocation, VolumeSchedule};
use ballast_api::rewind::MAX_GROUP_MEMBERS;
use futures_util::future::try_join_all;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use kube::api::ListParams;
use kube::core::{Selector, SelectorExt as _};

use crate::controllers::context::Context;
use crate::controllers::error::Error;
use crate::controllers::revert::check_unused;
use crate::controllers::volumes::{self, Bound};
use crate::controllers::workers::{self, Worker};
use crate::job::{Action, Shipped};
use crate::model::{claim, created, names, rfc3339};

/// The most PVCs of one schedule, with or without a group. Without one, each has its own pod.
const MAX_CLAIMS: usize = MAX_GROUP_MEMBERS;
/// A smaller advance of the instant is not written. It is a little less than two reconciliations.
const REFRESH: SignedDuration = SignedDuration::from_secs(50);
const NOT_FINAL: &str =
    "its final state is not uploaded yet; if a pod has written since the switchover was requested, request it again";

struct Member {
    claim: PersistentVolumeClaim,
    bound: Bound,
}

struct Shipper<'a> {
    name: String,
    /// What messages call it.
    title: String,
    members: &'a [Member],
}

#[derive(Default)]
struct Progress {
    instant: Option<Timestamp>,
    problems: Vec<String>,
    /// The request for which all volumes have their final state in the location.
    switchover: Option<String>,
    uploads: Vec<UploadStatus>,
}

/// Returns the new `status.continuous`.
pub(super) async fn reconcile(context: &Context, schedule: &VolumeSchedule) -> Result<Option<ContinuousStatus>, Error> {
    let old = schedule.status.as_ref().and_then(|status| status.continuous.clone());
    if schedule.spec.continuous.is_none() {
        if old.is_some() {
            stop_others(context, schedule, &[]).await?;
        }
        return Ok(None);
    }
    let progress = match advance(context, schedule).await {
        Ok(progress) => progress,
        Err(error @ Error::Api(_)) => return Err(error),
        Err(error) => Progress { problems: vec![error.to_string()], ..Progress::default() },
    };
    Ok(Some(updated(old.unwrap_or_default(), &progress)))
}

fn updated(mut status: ContinuousStatus, progress: &Progress) -> ContinuousStatus {
    let shown = status.instant.as_ref().and_then(|instant| instant.parse::<Timestamp>().ok());
    let is_due = |instant: &Timestamp| {
        let is_final = progress.switchover != status.switchover;
        is_final || shown.is_none_or(|shown| *instant < shown || instant.duration_since(shown) >= REFRESH)
    };
    let instant = progress.instant.filter(is_due);
    let has_same_claims =
        status.uploads.iter().map(|old| &old.claims).eq(progress.uploads.iter().map(|new| &new.claims));
    if instant.is_some() || !progress.problems.is_empty() || !has_same_claims {
        status.uploads.clone_from(&progress.uploads);
    }
    status.instant = instant.map(rfc3339).or(status.instant);
    status.switchover.clone_from(&progress.switchover);
    status.message = match progress.problems.as_slice() {
        [] => String::new(),
        [only] => only.clone(),
        [first, rest @ ..] => format!("{first}; and {} more", rest.len()),
    };
    status
}

async fn advance(context: &Context, schedule: &VolumeSchedule) -> Result<Progress, Error> {
    let location = match destination(context, schedule).await {
        Ok(location) => location,
        Err(error @ Error::Api(_)) => return Err(error),
        Err(error) => {
            stop_others(context, schedule, &[]).await?;
            return Err(error);
        }
    };
    let mut members = select(context, schedule).await?;
    let mut problems = Vec::new();
    if members.is_empty() {
        problems.push(String::from("no usable PVC of Ballast matches the selector"));
    } else if members.len() > MAX_CLAIMS {
        problems.push(format!("{} PVCs match, but only the oldest {MAX_CLAIMS} are uploaded", members.len()));
        members.truncate(MAX_CLAIMS);
    }
    let has_all = problems.is_empty();
    let switchover = match switchover(context, schedule, &members).await {
        Err(Error::Waiting(reason) | Error::Blocked(reason)) => {
            problems.push(format!("the switchover waits: {reason}"));
            None
        }
        switchover => switchover?,
    };
    let shippers = shippers(schedule, &members);
    for shipper in &shippers {
        // After a fault, such as a volume without a leader, a running shipper keeps its order.
        match ensure(context, schedule, &location, shipper, switchover).await {
            Ok(()) => {}
            Err(error @ Error::Api(_)) => return Err(error),
            Err(error) => problems.push(format!("{}: {error}", shipper.title)),
        }
    }
    // Only now, so that the sweeper keeps the snapshots of a volume that changes its shipper.
    stop_others(context, schedule, &shippers).await?;

    let mut observations = Vec::new();
    for shipper in &shippers {
        observations.push(observe(context, shipper, switchover));
    }
    let observed = try_join_all(observations).await?;
    // `None` sorts first, so one unknown instant makes the whole unknown.
    let instant = if has_all { observed.iter().map(|progress| progress.instant).min().flatten() } else { None };
    let is_final = problems.is_empty() && observed.iter().all(|progress| progress.switchover.is_some());
    let uploads = observed.iter().flat_map(|progress| progress.uploads.clone()).collect();
    problems.extend(observed.into_iter().flat_map(|progress| progress.problems));
    Ok(Progress { instant, problems, switchover: switchover.filter(|_| is_final).cloned(), uploads })
}

/// The request for a switchover, if there is one. `Waiting` while anything could write to a member.
async fn switchover<'a>(
    context: &Context,
    schedule: &'a VolumeSchedule,
    members: &[Member],
) -> Result<Option<&'a String>, Error> {
    let request = schedule.spec.continuous.as_ref().and_then(|continuous| continuous.switchover.as_ref());
    for Member { claim, bound } in members.iter().filter(|_| request.is_some()) {
        check_unused(context, claim, bound).await?;
    }
    Ok(request)
}

/// Fails if the schedule must not upload anything.
async fn destination(context: &Context, schedule: &VolumeSchedule) -> Result<VolumeBackupLocation, Error> {
    match &schedule.spec.backup {
        None => Err(Error::Failed(String::from("spec.continuous needs spec.backup"))),
        Some(_) if schedule.spec.suspend => Err(Error::Waiting(String::from("the schedule is suspended"))),
        Some(backup) => context.location(&backup.location, schedule).await,
    }
}

/// Oldest first. A PVC that is being reverted or deleted stays a member, so that its group stays whole.
async fn select(context: &Context, schedule: &VolumeSchedule) -> Result<Vec<Member>, Error> {
    let selector = Selector::try_from(schedule.spec.selector.clone().unwrap_or_default());
    let selector = selector.map_err(|error| Error::Failed(format!("spec.selector: {error}")))?;
    let mut members = Vec::new();
    for claim in context.beside::<PersistentVolumeClaim>(schedule).list(&ListParams::default()).await? {
        if !selector.matches(claim.labels()) {
            continue;
        }
        match volumes::bound(context, &claim).await {
            Err(Error::Waiting(_) | Error::Failed(_)) => {}
            // A standby has this annotation too.
            Ok(bound) if bound.volume.annotations().contains_key(RESTORING) => {}
            bound => members.push(Member { claim, bound: bound? }),
        }
    }
    members.sort_by_key(|member| (created(&member.claim), member.claim.name_any()));
    Ok(members)
}

fn shippers<'a>(schedule: &VolumeSchedule, members: &'a [Member]) -> Vec<Shipper<'a>> {
    let name = format!("ship-{}", schedule.uid().unwrap_or_default());
    if schedule.spec.group.is_some() && !members.is_empty() {
        return vec![Shipper { name, title: String::from("the group"), members }];
    }
    let lone = |member: &'a Member| Shipper {
        name: format!("{name}-{}", names::hash(&member.bound.volume.name_any())),
        title: format!("PVC {}", member.claim.name_any()),
        members: std::slice::from_ref(member),
    };
    members.iter().map(lone).collect()
}

async fn ensure(
    context: &Context,
    schedule: &VolumeSchedule,
    location: &VolumeBackupLocation,
    shipper: &Shipper<'_>,
    switchover: Option<&String>,
) -> Result<(), Error> {
    let namespace = schedule.namespace().unwrap_or_default();
    let mut members = Vec::new();
    let mut objects: Vec<CStorVolume> = Vec::new();
    for Member { claim, bound } in shipper.members {
        // The labels go on snapshots that are yet to be taken, so they must never allow formatting.
        let mut object = bound.volume.clone();
        object.annotations_mut().remove(claim::CONTENT);
        let mut labels = claim::describe(claim, &bound.persistent, &object);
        if schedule.spec.group.is_some() {
            labels.extend([claim::group_label(&schedule.name_any(), shipper.members.len())]);
        }
        let volume = volumes::replicas(context, &object).await?;
        members.push(Shipped { volume, prefix: names::prefix(&namespace, &claim.name_any()), labels });
        objects.push(object);
    }
    let continuous = schedule.spec.continuous.clone().unwrap_or_default();
    let seconds = |seconds: Option<i32>| u64::try_from(seconds?).ok();
    let action = Action::Ship {
        members,
        stream: format!("{namespace}/{}", schedule.name_any()),
        interval_seconds: seconds(continuous.interval_seconds),
        history_seconds: seconds(continuous.history_seconds),
        switchover: switchover.cloned(),
    };
    let worker = Worker { name: &shipper.name, location: Some(location), volumes: &objects, action };
    workers::ensure(context, schedule, worker).await
}

async fn stop_others(context: &Context, schedule: &VolumeSchedule, kept: &[Shipper<'_>]) -> Result<(), Error> {
    for name in workers::owned_by(context, &schedule.uid().unwrap_or_default()).await? {
        if kept.iter().all(|shipper| shipper.name != name) {
            workers::stop(context, &name).await?;
        }
    }
    Ok(())
}

async fn observe(context: &Context, shipper: &Shipper<'_>, switchover: Option<&String>) -> Result<Progress, Error> {
    let hindrance = workers::explain(context, &shipper.name).await?;
    let report = workers::shipped(context, &shipper.name).await?.unwrap_or_default();
    let instant = report.instant_ms.and_then(|ms| Timestamp::from_second(i64::try_from(ms / 1000).ok()?).ok());
    let problem = hindrance
        .or(report.problem.map(|problem| problem.message))
        .or_else(|| instant.is_none().then(|| String::from("its pod has not reported an upload yet")))
        .or_else(|| (switchover.is_some() && !report.is_final).then(|| String::from(NOT_FINAL)));
    let mut upload = UploadStatus::default();
    upload.claims = shipper.members.iter().map(|member| member.claim.name_any()).collect();
    upload.snapshot_bytes = report.snapshot_bytes.cast_signed();
    upload.traffic = workers::traffic(report.traffic);
    Ok(Progress {
        instant,
        problems: Vec::from_iter(problem.map(|problem| format!("{}: {problem}", shipper.title))),
        switchover: switchover.filter(|_| report.is_final).cloned(),
        uploads: vec![upload],
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_instant_advances_about_once_a_minute_and_survives_a_restart() {
        let mut status = ContinuousStatus::default();
        for (reported, shown) in [(Some(0), 0), (Some(30), 0), (Some(60), 60), (None, 60), (Some(55), 55)] {
            let at = |second| Timestamp::from_second(second).unwrap();
            status = updated(status, &Progress { instant: reported.map(at), ..Progress::default() });
            assert_eq!(status.instant, Some(rfc3339(at(shown))));
        }
    }
}
