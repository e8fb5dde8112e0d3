//! The controller of VolumeSchedules.
//!
//! What a schedule creates carries its name as a label and has no owner, so it outlives the schedule.

use std::sync::Arc;
use std::time::Duration;

use ballast_api::k8s::backup::extended::{DAMAGED, SOURCE_VOLUME, VolumeBackup, VolumeSchedule, VolumeScheduleStatus};
use ballast_api::k8s::backup::{RESTORING, SCHEDULE, VolumeBackupSpec};
use ballast_kubeutil::write::is_status;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::api::{
    ApiResource, DeleteParams, DynamicObject, GroupVersionKind, ListParams, Patch, PatchParams, PostParams,
    Preconditions,
};
use kube::core::{Selector, SelectorExt as _};
use kube::{Api, ResourceExt as _};
use serde_json::json;

use super::context::Context;
use super::error::Error;
use super::{Next, volumes};
use crate::model::schedule::{Outcome, Run, Times, expired, last_complete, times, to_verify};
use crate::model::{COMPLETED, FAILED, created, is_purged, names, pending_verification, phase_of, rfc3339};

/// How often retention is applied.
const INTERVAL: Duration = Duration::from_secs(30);
const PROBLEMS_SHOWN: usize = 5;

pub(super) async fn reconcile(watched: Arc<VolumeSchedule>, context: Arc<Context>) -> Result<Next, Error> {
    let Some(mut schedule) = context.fresh(&*watched).await? else { return Ok(None) };
    let mut status = schedule.status.clone().unwrap_or_default();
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
    Ok(Some(delay))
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
            backups(context, schedule).await?
        }
        None => snapshots(context, schedule).await?,
    };
    if let Some(time) = times.due {
        status.message = run(context, schedule, &selector, &runs, (time, full)).await?;
        status.last_schedule_time = Some(rfc3339(time));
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
    let (mut problems, mut selected) = (Vec::new(), 0);
    for claim in context.beside::<PersistentVolumeClaim>(schedule).list(&ListParams::default()).await? {
        if !selector.matches(claim.labels()) || claim.metadata.deletion_timestamp.is_some() {
            continue;
        }
        let bound = match volumes::bound(context, &claim).await {
            Err(Error::Waiting(_) | Error::Failed(_)) => continue,
            bound => bound?,
        };
        selected += 1;
        let claim = claim.name_any();
        let name = names::scheduled(&schedule.name_any(), &claim, time);
        let busy = runs.iter().find(|run| run.claim == claim && run.outcome == Outcome::InProgress && run.name != name);
        let is_full = full.is_some() && last_complete(runs, &bound.volume.name_any()) < full;
        let volume = bound.persistent.name_any();
        let problem = if let Some(earlier) = busy {
            format!("{} has not finished", earlier.name)
        } else if bound.volume.annotations().contains_key(RESTORING) {
            String::from("it has not been restored completely")
        } else if schedule.spec.backup.is_none() && bound.persistent.spec.is_none_or(|spec| spec.csi.is_none()) {
            String::from("VolumeSnapshots need a CSI volume")
        } else {
            match create(context, schedule, &name, (&claim, &volume), is_full).await {
                Ok(()) => continue,
                Err(error @ Error::Api(_)) => return Err(error),
                Err(error) => error.to_string(),
            }
        };
        problems.push(format!("skipped PVC {claim}: {problem}"));
    }
    if selected == 0 {
        return Ok(String::from("no bound PVC of Ballast matches the selector"));
    }
    if problems.len() > PROBLEMS_SHOWN {
        let more = problems.split_off(PROBLEMS_SHOWN).len();
        problems.push(format!("and {more} more"));
    }
    Ok(problems.join("; "))
}

fn snapshot_kind() -> ApiResource {
    ApiResource::from_gvk(&GroupVersionKind::gvk("snapshot.storage.k8s.io", "v1", "VolumeSnapshot"))
}

fn snapshot_api(context: &Context, schedule: &VolumeSchedule) -> Api<DynamicObject> {
    Api::namespaced_with(context.client.clone(), &schedule.namespace().unwrap_or_default(), &snapshot_kind())
}

fn created_by(schedule: &VolumeSchedule) -> ListParams {
    ListParams::default().labels(&format!("{SCHEDULE}={}", schedule.name_any()))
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
    let run = |backup: &VolumeBackup| Run {
        name: backup.name_any(),
        uid: backup.uid().unwrap_or_default(),
        claim: backup.spec.claim_name.clone(),
        volume: backup.status.as_ref().map(|status| status.volume.clone()).unwrap_or_default(),
        created: created(backup),
        is_being_verified: pending_verification(backup).is_some(),
        outcome: match phase_of(backup) {
            COMPLETED if is_damaged(backup) => Outcome::Damaged,
            COMPLETED => Outcome::Succeeded,
            FAILED => Outcome::Failed,
            _ => Outcome::InProgress,
        },
    };
    Ok(all
        .iter()
        .filter(|backup| !is_purged(backup) && backup.metadata.deletion_timestamp.is_none())
        .map(run)
        .collect())
}

async fn snapshots(context: &Context, schedule: &VolumeSchedule) -> Result<Vec<Run>, Error> {
    let all = snapshot_api(context, schedule).list(&created_by(schedule)).await;
    if is_status(&all, 404) {
        return Err(Error::Blocked(String::from("the cluster has no VolumeSnapshot CRDs")));
    }
    let claims = context.beside::<PersistentVolumeClaim>(schedule).list(&ListParams::default()).await?;
    let claim_of = |snapshot: &DynamicObject| {
        snapshot.data["spec"]["source"]["persistentVolumeClaimName"].as_str().unwrap_or_default().to_owned()
    };
    // Earlier releases set no annotation. A snapshot that is younger than its PVC is of that PVC's volume.
    let current_volume = |snapshot: &DynamicObject| {
        let name = claim_of(snapshot);
        let claim = claims.iter().find(|claim| claim.name_any() == name && created(*claim) <= created(snapshot))?;
        claim.spec.as_ref()?.volume_name.clone()
    };
    let run = |snapshot: &DynamicObject| Run {
        name: snapshot.name_any(),
        uid: snapshot.uid().unwrap_or_default(),
        claim: claim_of(snapshot),
        volume: snapshot
            .annotations()
            .get(SOURCE_VOLUME)
            .cloned()
            .or_else(|| current_volume(snapshot))
            .unwrap_or_default(),
        is_being_verified: false,
        created: created(snapshot),
        outcome: match &snapshot.data["status"] {
            status if status["readyToUse"] == true => Outcome::Succeeded,
            status if status["error"].is_object() => Outcome::Failed,
            _ => Outcome::InProgress,
        },
    };
    Ok(all?.iter().filter(|snapshot| snapshot.metadata.deletion_timestamp.is_none()).map(run).collect())
}

async fn create(
    context: &Context,
    schedule: &VolumeSchedule,
    name: &str,
    (claim, volume): (&str, &str),
    is_full: bool,
) -> Result<(), Error> {
    let labels = Some([(SCHEDULE.to_owned(), schedule.name_any())].into());
    let result = if let Some(backup) = &schedule.spec.backup {
        let spec = VolumeBackupSpec { claim_name: claim.to_owned(), location: backup.location.clone(), purge: false };
        let mut backup = VolumeBackup::new(name, spec.into());
        backup.spec.full = is_full.then_some(true);
        backup.metadata.labels = labels;
        context.beside::<VolumeBackup>(schedule).create(&PostParams::default(), &backup).await.map(drop)
    } else {
        let mut spec = json!({"source": {"persistentVolumeClaimName": claim}});
        if let Some(class) = schedule.spec.snapshot.as_ref().and_then(|spec| spec.volume_snapshot_class_name.as_ref()) {
            spec["volumeSnapshotClassName"] = json!(class);
        }
        let mut snapshot = DynamicObject::new(name, &snapshot_kind()).data(json!({"spec": spec}));
        snapshot.metadata.labels = labels;
        snapshot.annotations_mut().insert(SOURCE_VOLUME.to_owned(), volume.to_owned());
        snapshot_api(context, schedule).create(&PostParams::default(), &snapshot).await.map(drop)
    };
    // An interrupted run has created it already.
    if is_status(&result, 409) { Ok(()) } else { Ok(result?) }
}

async fn expire(context: &Context, schedule: &VolumeSchedule, old: &Run) -> Result<(), Error> {
    if schedule.spec.backup.is_some() {
        let patch = Patch::Merge(json!({"metadata": {"uid": old.uid}, "spec": {"purge": true}}));
        context.beside::<VolumeBackup>(schedule).patch(&old.name, &PatchParams::default(), &patch).await?;
    } else {
        let same = Preconditions { uid: Some(old.uid.clone()), resource_version: None };
        snapshot_api(context, schedule).delete(&old.name, &DeleteParams::default().preconditions(same)).await?;
    }
    context.events.normal(schedule, "Expired", &format!("deleting {}", old.name)).await;
    Ok(())
}
