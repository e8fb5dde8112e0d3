//! The controller of VolumeSchedules.
//!
//! What a schedule creates carries its name as a label and has no owner, so it outlives the schedule.

mod continuous;
mod group_backups;
mod snapshots;

use std::sync::Arc;
use std::time::Duration;

use ballast_api::k8s::backup::extended::{DAMAGED, EXPIRED, VolumeBackup, VolumeSchedule, VolumeScheduleStatus};
use ballast_api::k8s::backup::{RESTORING, SCHEDULE, VolumeBackupSpec};
use ballast_api::k8s::labels::REVERT_WRITING;
use ballast_kubeutil::write::is_status;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, PostParams, Preconditions};
use kube::core::{Selector, SelectorExt as _};
use serde_json::json;

use self::snapshots::created_by;
use super::Next;
use super::context::Context;
use super::error::Error;
use super::volumes::{self, Bound};
use crate::model::schedule::{Outcome, Run, Times, expired, last_complete, times, to_verify};
use crate::model::{COMPLETED, FAILED, created, is_purged, names, pending_verification, phase_of, rfc3339};

/// How often retention is applied.
const INTERVAL: Duration = Duration::from_secs(30);
const SWITCHOVER_INTERVAL: Duration = Duration::from_secs(5);
const PROBLEMS_SHOWN: usize = 5;

pub(super) async fn reconcile(watched: Arc<VolumeSchedule>, context: Arc<Context>) -> Result<Next, Error> {
    let Some(mut schedule) = context.fresh(&*watched).await? else { return Ok(None) };
    let mut status = schedule.status.clone().unwrap_or_default();
    // An error here must not hold up the scheduled backups.
    let shipping = continuous::reconcile(&context, &schedule).await;
    if let Ok(continuous) = &shipping {
        status.continuous.clone_from(continuous);
    }
    let delay = match advance(&context, &schedule, &mut status).await {
        Ok(delay) => delay,
        Err(error @ Error::Api(_)) => return Err(error),
        Err(error) => {
            (status.phase, status.message) = (String::from("Invalid"), error.to_string());
            status.next_schedule_time = None;
            context.events.warning(&schedule, "Invalid", &status.message).await;
            INTERVAL
        }
    };
    context.save(&mut schedule, &status).await?;
    // The application is down until a switchover is complete.
    let requested = schedule.spec.continuous.as_ref().and_then(|continuous| continuous.switchover.as_ref());
    let is_switching =
        requested.is_some() && requested != status.continuous.as_ref().and_then(|it| it.switchover.as_ref());
    shipping.map(|_| Some(if is_switching { delay.min(SWITCHOVER_INTERVAL) } else { delay }))
}

/// Returns when to look again.
async fn advance(
    context: &Context,
    schedule: &VolumeSchedule,
    status: &mut VolumeScheduleStatus,
) -> Result<Duration, Error> {
    let spec = &schedule.spec;
    if status.phase != "Active" {
        status.message.clear();
    }
    if spec.suspend {
        (status.phase, status.next_schedule_time) = (String::from("Suspended"), None);
        return Ok(INTERVAL);
    }
    let since =
        |last: &Option<String>| last.as_ref().and_then(|time| time.parse().ok()).unwrap_or_else(|| created(schedule));
    let times = cron(context, "schedule", &spec.schedule, since(&status.last_schedule_time))?;
    if spec.backup.is_none() && (spec.full_schedule.is_some() || spec.verify_schedule.is_some()) {
        return Err(Error::Failed(String::from("spec.fullSchedule and spec.verifySchedule need spec.backup")));
    }
    if spec.backup.is_none() && spec.continuous.is_some() {
        return Err(Error::Failed(String::from("spec.continuous needs spec.backup")));
    }
    check_group(schedule)?;
    let due = |field, expression: &Option<String>, since| match expression {
        Some(expression) => cron(context, field, expression, since).map(|times| times.due),
        None => Ok(None),
    };
    let full = due("fullSchedule", &spec.full_schedule, created(schedule))?;
    let verify = due("verifySchedule", &spec.verify_schedule, since(&status.last_verify_time))?;
    let selector = Selector::try_from(spec.selector.clone().unwrap_or_default());
    let selector = selector.map_err(|error| Error::Failed(format!("spec.selector: {error}")))?;
    let mut runs = match &spec.backup {
        Some(backup) => {
            context.location(&backup.location, schedule).await?;
            if times.due.is_some() {
                let all = context.beside::<VolumeBackup>(schedule).list(&created_by(schedule)).await?;
                group_backups::recover(context, &all.items).await?;
            }
            backups(context, schedule).await?
        }
        None => snapshots::runs(context, schedule).await?,
    };
    if let Some(time) = times.due {
        match run(context, schedule, &selector, &runs, (time, full)).await {
            Ok(skipped) => (status.message, status.last_schedule_time) = (skipped, Some(rfc3339(time))),
            Err(Error::Waiting(problem) | Error::Blocked(problem)) if spec.group.is_some() => {
                status.message = format!("the group snapshot failed and will be retried: {problem}");
            }
            Err(error) => return Err(error),
        }
        if !status.message.is_empty() {
            context.events.warning(schedule, "Skipped", &status.message).await;
        }
    }
    if let Some(time) = verify.map(rfc3339) {
        for run in to_verify(&runs) {
            let patch = Patch::Merge(json!({"metadata": {"uid": run.uid}, "spec": {"verify": time}}));
            context.beside::<VolumeBackup>(schedule).patch(&run.name, &PatchParams::default(), &patch).await?;
        }
        status.last_verify_time = Some(time);
        runs = backups(context, schedule).await?;
    }
    for old in expired(&runs, usize::try_from(spec.keep).unwrap_or(usize::MAX)) {
        expire(context, schedule, old).await?;
    }
    (status.phase, status.next_schedule_time) = (String::from("Active"), Some(rfc3339(times.next)));
    let until_next = Duration::try_from(times.next.duration_since(context.services.now())).unwrap_or_default();
    Ok(until_next.min(INTERVAL))
}

fn check_group(schedule: &VolumeSchedule) -> Result<(), Error> {
    let spec = &schedule.spec;
    let Some(group) = &spec.group else { return Ok(()) };
    let expressions = spec.selector.as_ref().and_then(|selector| selector.match_expressions.as_ref());
    let problem = match &spec.snapshot {
        None if group.volume_group_snapshot_class_name.is_some() => {
            "spec.group.volumeGroupSnapshotClassName needs spec.snapshot"
        }
        Some(snapshot) if snapshot.volume_snapshot_class_name.is_some() => {
            "with spec.group, set spec.group.volumeGroupSnapshotClassName instead of volumeSnapshotClassName"
        }
        // The snapshot controller would ignore them, and include other PVCs.
        Some(_) if expressions.is_some_and(|expressions| !expressions.is_empty()) => {
            "a VolumeGroupSnapshot's selector can have only matchLabels"
        }
        _ => return Ok(()),
    };
    Err(Error::Failed(problem.to_owned()))
}

fn cron(context: &Context, field: &str, expression: &str, since: Timestamp) -> Result<Times, Error> {
    times(expression, since, context.services.now()).map_err(|error| Error::Failed(format!("spec.{field} {error}")))
}

/// Creates a backup or snapshot of each selected PVC. Returns what was skipped. `full` is the latest time
/// at which a full backup was due.
async fn run(
    context: &Context,
    schedule: &VolumeSchedule,
    selector: &Selector,
    runs: &[Run],
    (time, full): (Timestamp, Option<Timestamp>),
) -> Result<String, Error> {
    let spec = &schedule.spec;
    let (mut problems, mut selected, mut members) = (Vec::new(), 0, Vec::new());
    let is_group_snapshot = spec.group.is_some() && spec.backup.is_none();
    for claim in context.beside::<PersistentVolumeClaim>(schedule).list(&ListParams::default()).await? {
        if !selector.matches(claim.labels()) || claim.metadata.deletion_timestamp.is_some() {
            continue;
        }
        let bound = match volumes::bound(context, &claim).await {
            // A VolumeGroupSnapshot includes every PVC that its selector matches.
            Err(Error::Waiting(problem) | Error::Failed(problem)) => {
                problems.extend(is_group_snapshot.then_some(problem));
                continue;
            }
            bound => bound?,
        };
        selected += 1;
        let claim = claim.name_any();
        let name = names::scheduled(&schedule.name_any(), &claim, time);
        let is_full = full.is_some() && last_complete(runs, &bound.volume.name_any()) < full;
        let problem = if let Some(problem) = busy(runs, &claim, &name).or_else(|| obstacle(schedule, &bound)) {
            problem
        } else if spec.group.is_some() {
            members.push(Selected { name, claim, bound, is_full });
            continue;
        } else {
            match create(context, schedule, &Selected { name, claim: claim.clone(), bound, is_full }).await {
                Ok(()) => continue,
                Err(error @ Error::Api(_)) => return Err(error),
                Err(error) => error.to_string(),
            }
        };
        let skipped = if spec.group.is_some() { "" } else { "skipped " };
        problems.push(format!("{skipped}PVC {claim}: {problem}"));
    }
    if selected == 0 {
        return Ok(String::from("no bound PVC of Ballast matches the selector"));
    }
    if spec.group.is_some() {
        let name = names::scheduled(&schedule.name_any(), "group", time);
        problems.extend(busy(runs, "", &name));
        match problems.first_mut() {
            Some(first) => first.insert_str(0, "skipped the whole group: "),
            None => create_group(context, schedule, runs, &name, members).await?,
        }
    }
    if problems.len() > PROBLEMS_SHOWN {
        let more = problems.split_off(PROBLEMS_SHOWN).len();
        problems.push(format!("and {more} more"));
    }
    Ok(problems.join("; "))
}

/// An earlier run that prevents the one called `name`.
fn busy(runs: &[Run], claim: &str, name: &str) -> Option<String> {
    let earlier = runs.iter().find(|run| run.claim == claim && run.outcome == Outcome::InProgress && run.name != name);
    earlier.map(|earlier| format!("{} has not finished", earlier.name))
}

fn obstacle(schedule: &VolumeSchedule, Bound { persistent, volume }: &Bound) -> Option<String> {
    let problem = if volume.annotations().contains_key(RESTORING) {
        "it has not been restored completely"
    } else if volume.annotations().contains_key(REVERT_WRITING) {
        "it is being reverted"
    } else if schedule.spec.backup.is_none() && persistent.spec.as_ref().is_none_or(|spec| spec.csi.is_none()) {
        "VolumeSnapshots need a CSI volume"
    } else {
        return None;
    };
    Some(problem.to_owned())
}

async fn backups(context: &Context, schedule: &VolumeSchedule) -> Result<Vec<Run>, Error> {
    let all = context.beside::<VolumeBackup>(schedule).list(&created_by(schedule)).await?;
    let is_damaged = |backup: &VolumeBackup| {
        backup
            .status
            .as_ref()
            .and_then(|status| status.verification.as_ref())
            .is_some_and(|last| last.result == DAMAGED)
    };
    let kept = || all.iter().filter(|backup| !is_purged(backup) && backup.metadata.deletion_timestamp.is_none());
    // Like a damaged backup, part of a group does not displace an older run.
    let incomplete = group_backups::incomplete(kept().filter(|backup| !is_damaged(backup)));
    let run = |backup: &VolumeBackup| Run {
        name: backup.name_any(),
        uid: backup.uid().unwrap_or_default(),
        claim: backup.spec.claim_name.clone(),
        volume: backup.status.as_ref().map(|status| status.volume.clone()).unwrap_or_default(),
        created: created(backup),
        is_being_verified: pending_verification(backup).is_some(),
        outcome: match phase_of(backup) {
            COMPLETED if is_damaged(backup) => Outcome::Damaged,
            COMPLETED if backup.uid().is_some_and(|uid| incomplete.contains(&uid)) => Outcome::Damaged,
            COMPLETED => Outcome::Succeeded,
            FAILED => Outcome::Failed,
            _ => Outcome::InProgress,
        },
    };
    Ok(kept().map(run).collect())
}

/// A PVC's part in a run.
struct Selected {
    /// Of its backup or snapshot.
    name: String,
    claim: String,
    bound: Bound,
    is_full: bool,
}

/// `None` if the schedule takes snapshots.
fn new_backup(schedule: &VolumeSchedule, selected: &Selected) -> Option<VolumeBackup> {
    let location = schedule.spec.backup.as_ref()?.location.clone();
    let spec = VolumeBackupSpec { claim_name: selected.claim.clone(), location, purge: false };
    let mut backup = VolumeBackup::new(&selected.name, spec.into());
    backup.spec.full = selected.is_full.then_some(true);
    backup.labels_mut().insert(SCHEDULE.to_owned(), schedule.name_any());
    Some(backup)
}

async fn create(context: &Context, schedule: &VolumeSchedule, selected: &Selected) -> Result<(), Error> {
    let Some(backup) = new_backup(schedule, selected) else {
        let volume = selected.bound.persistent.name_any();
        return snapshots::create(context, schedule, &selected.name, (&selected.claim, &volume)).await;
    };
    let result = context.beside::<VolumeBackup>(schedule).create(&PostParams::default(), &backup).await.map(drop);
    // An interrupted run has created it already.
    if is_status(&result, 409) { Ok(()) } else { Ok(result?) }
}

async fn create_group(
    context: &Context,
    schedule: &VolumeSchedule,
    runs: &[Run],
    name: &str,
    members: Vec<Selected>,
) -> Result<(), Error> {
    if schedule.spec.backup.is_none() {
        let volumes = members.iter().map(|member| member.bound.persistent.name_any()).collect();
        return snapshots::create_group(context, schedule, name, volumes).await;
    }
    // Only an attempt that succeeded has left backups.
    if members.iter().any(|member| runs.iter().any(|run| run.name == member.name)) {
        return Ok(());
    }
    let wanted = members.into_iter().filter_map(|member| Some((new_backup(schedule, &member)?, member.bound.volume)));
    group_backups::create(context, schedule, wanted.collect()).await
}

async fn expire(context: &Context, schedule: &VolumeSchedule, old: &Run) -> Result<(), Error> {
    if schedule.spec.backup.is_some() {
        let metadata = json!({"uid": old.uid, "annotations": {EXPIRED: "true"}});
        let patch = Patch::Merge(json!({"metadata": metadata, "spec": {"purge": true}}));
        context.beside::<VolumeBackup>(schedule).patch(&old.name, &PatchParams::default(), &patch).await?;
    } else {
        let same = Preconditions { uid: Some(old.uid.clone()), resource_version: None };
        snapshots::api(context, schedule).delete(&old.name, &DeleteParams::default().preconditions(same)).await?;
    }
    context.events.normal(schedule, "Expired", &format!("deleting {}", old.name)).await;
    Ok(())
}
