//! The controller of VolumeRestores.
//!
//! ```text
//! create the PVC -> record it -> wait for its volume -> Job -> release the volume -> Completed
//! ```
//! The volume is created with the annotation [`RESTORING`], so it has no target. A Job starts only
//! while the annotation is there, and the annotation is removed only after a Job has succeeded.

use std::sync::Arc;

use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::backup::RESTORING;
use ballast_api::k8s::backup::extended::{VolumeBackupLocation, VolumeRestore, VolumeRestoreStatus};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use kube::api::{Patch, PatchParams, PostParams};
use serde_json::json;

use super::context::{Context, Object};
use super::error::Error;
use super::{LATER, Next, SOON, binding, jobs, velero, volumes};
use crate::job::object::{Kind, NewJob};
use crate::job::state::State;
use crate::job::{Action, Report};
use crate::model::claim::{self, CONTENT, Stored};
use crate::model::{COMPLETED, FAILED, PENDING, RUNNING, access, is_finished, populate, rfc3339};

/// Annotation on a VolumeBackupLocation: its Block backups may be restored as Filesystem.
const ALLOW_MODE_CHANGE: &str = "openebs.io/allow-volume-mode-change";

pub(super) async fn reconcile(watched: Arc<VolumeRestore>, context: Arc<Context>) -> Result<Next, Error> {
    let has_work = |restore: &VolumeRestore| {
        !populate::starts_empty(restore) && !restore.status.as_ref().is_some_and(|status| is_finished(&status.phase))
    };
    let fresh = if has_work(&watched) { context.fresh(&*watched).await? } else { None };
    let Some(mut restore) = fresh.filter(has_work) else { return Ok(None) };
    let mut status = restore.status.clone().unwrap_or_default();
    if status.phase.is_empty() {
        PENDING.clone_into(&mut status.phase);
    }
    let mut delay = SOON;
    match advance(&context, &mut restore, &mut status).await {
        Ok(()) => {}
        Err(error @ Error::Api(_)) => return Err(error),
        Err(Error::Waiting(reason)) => status.message = reason,
        Err(Error::Blocked(reason)) => {
            context.events.warning(&restore, "Blocked", &reason).await;
            (status.message, delay) = (reason, LATER);
        }
        Err(Error::Failed(reason)) => (status.phase, status.message) = (FAILED.to_owned(), reason),
    }
    status.completion_time = is_finished(&status.phase).then(|| rfc3339(context.services.now()));
    context.save(&mut restore, &status).await?;
    match status.phase.as_str() {
        COMPLETED if !status.message.is_empty() => context.events.warning(&restore, "Damaged", &status.message).await,
        COMPLETED => {
            context.events.normal(&restore, COMPLETED, &format!("PVC {} is ready", restore.spec.claim_name)).await
        }
        FAILED => context.events.warning(&restore, FAILED, &status.message).await,
        _ => return Ok(Some(delay)),
    }
    context.sweep.notify_one();
    Ok(None)
}

fn is_held(object: &impl Object, restore: &VolumeRestore) -> bool {
    object.annotations().get(RESTORING).is_some_and(|holder| Some(holder) == restore.metadata.uid.as_ref())
}

async fn advance(
    context: &Context,
    restore: &mut VolumeRestore,
    status: &mut VolumeRestoreStatus,
) -> Result<(), Error> {
    let claim = ensure_claim(context, restore, status).await?;
    let name = claim.name_any();
    let volume = match volumes::bound(context, &claim).await {
        Err(Error::Waiting(reason)) => {
            // A namespace is restored before its pods exist.
            if restore.spec.restore_metadata == Some(true) {
                binding::bind(context, &claim).await?;
            }
            return Err(Error::Waiting(format!("{reason}; see its events")));
        }
        bound => bound?.volume,
    };
    status.volume = volume.name_any();
    let observed = jobs::observe(context, Kind::Restore, &restore.uid().unwrap_or_default()).await?;
    match observed.map(|observed| (observed.state, observed.job, observed.percent, observed.report)) {
        Some((State::Succeeded, job, _, report)) => {
            release(context, restore, (&claim, &volume), &job).await?;
            (status.phase, status.message, status.percent) = (COMPLETED.to_owned(), String::new(), 100);
            if restore.spec.skip_damaged == Some(true) {
                note_damage(status, report);
            }
        }
        _ if !is_held(&volume, restore) => {
            return Err(Error::Failed(format!(
                "PVC {name} does NOT hold the backup: its volume {} lacks the annotation {RESTORING}. It was an \
                 existing PersistentVolume, or its provisioner is older than the operator",
                status.volume
            )));
        }
        Some((State::Failed(reason), ..)) => {
            return Err(Error::Failed(format!("{reason}. PVC {name} is incomplete and cannot be used; delete it")));
        }
        Some((State::Active(note), _, percent, _)) => {
            let message = context.running_message(note, &restore.spec.location, &*restore).await;
            (status.phase, status.message) = (RUNNING.to_owned(), message);
            status.percent = percent.unwrap_or(status.percent);
        }
        None => {
            start(context, restore, &claim, &volume).await?;
            (status.phase, status.message) = (RUNNING.to_owned(), String::new());
        }
    }
    Ok(())
}

fn note_damage(status: &mut VolumeRestoreStatus, report: Option<Report>) {
    let Some(Report { damaged_bytes, damaged_ranges, .. }) = report else {
        status.message = String::from("the Job's pod was removed before its list of damaged ranges was read");
        return;
    };
    if damaged_bytes > 0 {
        status.message = format!("{damaged_bytes} bytes could not be restored; see status.damagedRanges");
    }
    (status.damaged_bytes, status.damaged_ranges) = (Some(damaged_bytes.cast_signed()), damaged_ranges);
}

/// The PVC that this restore has created, now or earlier.
async fn ensure_claim(
    context: &Context,
    restore: &mut VolumeRestore,
    status: &mut VolumeRestoreStatus,
) -> Result<PersistentVolumeClaim, Error> {
    let (claims, name) = (context.beside::<PersistentVolumeClaim>(&*restore), restore.spec.claim_name.clone());
    let existing = claims.get_opt(&name).await?;
    if !status.claim_uid.is_empty() {
        let own = existing.filter(|claim| claim.metadata.uid.as_ref() == Some(&status.claim_uid));
        return own.ok_or_else(|| Error::Failed(format!("PVC {name} was deleted before the restore completed")));
    }
    velero::check_not_restored(&*restore)?;
    let claim = match existing {
        Some(claim) if is_held(&claim, restore) => claim,
        _ if populate::is_populator(restore) => return Err(Error::Waiting(format!("PVC {name} is not created yet"))),
        Some(claim) if claim.metadata.deletion_timestamp.is_some() => {
            return Err(Error::Waiting(format!("an earlier PVC {name} is still being deleted")));
        }
        Some(_) => return Err(Error::Failed(format!("PVC {name} already exists; a restore never overwrites one"))),
        None => {
            let (location, stored) = find(context, restore).await?;
            let class = binding::class(context, claim::class_name(restore, &stored)?).await?;
            let claim = claim::for_restore(restore, &stored, &class)?;
            check_mode(&location, &stored, &claim)?;
            claims.create(&PostParams::default(), &claim).await?
        }
    };
    status.claim_uid = claim.uid().unwrap_or_default();
    context.save(restore, &*status).await?;
    Ok(claim)
}

/// Checks the permission first, so that the result tells nothing about other namespaces' backups.
async fn find(context: &Context, restore: &VolumeRestore) -> Result<(VolumeBackupLocation, Stored), Error> {
    let (location, name) = (context.location(&restore.spec.location, restore).await?, &restore.spec.stored_name);
    if !access::may_restore(&location.spec, &restore.namespace().unwrap_or_default(), name) {
        return Err(Error::Blocked(format!(
            "{name:?} is not the stored name of a backup of this namespace, and spec.sharedRestores of \
             VolumeBackupLocation {} does not allow it",
            location.name_any()
        )));
    }
    let stored = context.services.describe(&context.bucket(&location).await?, name).await?;
    Ok((location, stored))
}

/// The kernel and fsck trust a file system's image, so only an administrator may let tenants supply one.
pub(super) fn check_mode(
    location: &VolumeBackupLocation,
    stored: &Stored,
    claim: &PersistentVolumeClaim,
) -> Result<(), Error> {
    let is_allowed = location.annotations().get(ALLOW_MODE_CHANGE).is_some_and(|value| value == "true");
    if claim::mounts_raw_data(stored, claim) && !is_allowed {
        return Err(Error::Blocked(format!(
            "restoring a Block backup as Filesystem needs the annotation {ALLOW_MODE_CHANGE}=true on \
             VolumeBackupLocation {}",
            location.name_any()
        )));
    }
    Ok(())
}

async fn start(
    context: &Context,
    restore: &VolumeRestore,
    claim: &PersistentVolumeClaim,
    volume: &CStorVolume,
) -> Result<(), Error> {
    let (name, namespace) = (volume.name_any(), restore.namespace().unwrap_or_default());
    jobs::check_queue(context, Kind::Restore, &namespace, &name).await?;
    let skip_damaged = restore.spec.skip_damaged == Some(true);
    let action = Action::Restore { volume: volumes::replicas(context, volume).await?, skip_damaged };
    let (location, stored) = find(context, restore).await?;
    // A user may have created the PVC, with this restore's annotation and any mode.
    check_mode(&location, &stored, claim)?;
    let job = NewJob {
        location: Some(&location.spec),
        target: None,
        name: &restore.spec.stored_name,
        action,
        owner: &restore.uid().unwrap_or_default(),
        namespace: &namespace,
        volume: &name,
        tls: jobs::uses_tls(context).await?,
    };
    jobs::start(context, job, [(CONTENT.to_owned(), stored.content().to_owned())].into()).await
}

/// Lets the operator start the target. The same write stops the node plugin from formatting the volume.
async fn release(
    context: &Context,
    restore: &VolumeRestore,
    (claim, volume): (&PersistentVolumeClaim, &CStorVolume),
    job: &Job,
) -> Result<(), Error> {
    if is_held(volume, restore) {
        let mut annotations = json!({RESTORING: null});
        if volume.annotations().contains_key(CONTENT) {
            annotations[CONTENT] = json!(job.annotations().get(CONTENT).map_or("used", String::as_str));
        }
        let patch = Patch::Merge(json!({"metadata": {"uid": volume.uid(), "annotations": annotations}}));
        context.own::<CStorVolume>().patch(&volume.name_any(), &PatchParams::default(), &patch).await?;
    }
    // A copy of the PVC's manifest would otherwise get a volume that waits for ever.
    if is_held(claim, restore) {
        let patch = Patch::Merge(json!({"metadata": {"uid": claim.uid(), "annotations": {RESTORING: null}}}));
        let claims = context.beside::<PersistentVolumeClaim>(claim);
        claims.patch(&claim.name_any(), &PatchParams::default(), &patch).await?;
    }
    Ok(())
}
