//! The controller of VolumeBackups.
//!
//! ```text
//! record the volume -> take the snapshot -> record its time -> Job -> find it in the bucket -> Completed
//! spec.purge: record Purging -> Job -> delete the object
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use ballast_api::control::snapshot_request;
use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::backup::extended::{EXPIRED, GROUP, GROUP_PENDING, VolumeBackup, VolumeBackupStatus};
use ballast_api::k8s::backup::{RESTORING, SCHEDULE};
use ballast_api::{BLOCK_SIZE, SnapshotId};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use kube::api::{DeleteParams, ListParams, Preconditions};

use super::context::Context;
use super::error::Error;
use super::jobs::{self, Observed};
use super::volumes::{self, Bound};
use super::{LATER, Next, SOON, revert, velero, verify};
use crate::job::Action;
use crate::job::object::{Kind, NewJob};
use crate::job::state::{State, has_failed};
use crate::model::revert::is_incomplete;
use crate::model::{
    COMPLETED, FAILED, PENDING, PURGING, RUNNING, claim, created, is_finished, is_in_progress, is_purged, metadata,
    names, pending_verification, rfc3339,
};

/// An expiry tries to read this many newer backups back.
const MAX_SUCCESSORS: usize = 4;

/// A backup fails if its snapshot cannot be taken within this time.
const SNAPSHOT_DEADLINE: SignedDuration = SignedDuration::from_hours(1);

pub(super) async fn reconcile(watched: Arc<VolumeBackup>, context: Arc<Context>) -> Result<Next, Error> {
    let has_work =
        |backup: &VolumeBackup| is_in_progress(backup) || is_purged(backup) || pending_verification(backup).is_some();
    let fresh = if has_work(&watched) { context.fresh(&*watched).await? } else { None };
    let Some(mut backup) = fresh.filter(has_work) else { return Ok(None) };
    let mut status = backup.status.clone().unwrap_or_default();
    if is_purged(&backup) {
        return reconcile_purge(&context, backup, status).await;
    }
    if let Some(request) = pending_verification(&backup).map(str::to_owned) {
        return verify::reconcile(&context, backup, status, request).await;
    }
    if status.phase.is_empty() {
        PENDING.clone_into(&mut status.phase);
    }
    let result = advance(&context, &mut backup, &mut status).await;
    let now = context.services.now();
    let overdue = status.snapshot_time.is_none() && now.duration_since(created(&backup)) > SNAPSHOT_DEADLINE;
    let delay = if result.is_ok() { SOON } else { LATER };
    match result {
        Ok(()) => {}
        Err(error @ Error::Api(_)) => return Err(error),
        Err(Error::Waiting(reason) | Error::Blocked(reason)) if overdue => {
            (status.phase, status.message) = (FAILED.to_owned(), format!("no snapshot within an hour: {reason}"));
        }
        Err(Error::Waiting(reason)) => status.message = reason,
        Err(Error::Blocked(reason)) => {
            context.events.warning(&backup, "Blocked", &reason).await;
            status.message = reason;
        }
        Err(Error::Failed(reason)) => (status.phase, status.message) = (FAILED.to_owned(), reason),
    }
    status.completion_time = is_finished(&status.phase).then(|| rfc3339(now));
    context.save(&mut backup, &status).await?;
    match status.phase.as_str() {
        COMPLETED => context.events.normal(&backup, COMPLETED, &format!("stored as {}", status.stored_name)).await,
        FAILED => context.events.warning(&backup, FAILED, &status.message).await,
        _ => return Ok(Some(delay)),
    }
    context.sweep.notify_one();
    Ok(None)
}

async fn advance(context: &Context, backup: &mut VolumeBackup, status: &mut VolumeBackupStatus) -> Result<(), Error> {
    let (uid, namespace) = (backup.uid().unwrap_or_default(), backup.namespace().unwrap_or_default());
    // Users may be able to write the status, so the name in it is never trusted.
    let stored_name = names::stored(&namespace, &backup.spec.claim_name, created(&*backup), &uid);
    if status.snapshot_time.is_some() {
        status.stored_name.clone_from(&stored_name);
    }
    if let Some(observed) = jobs::observe(context, Kind::Backup, &uid).await? {
        return follow(context, backup, status, observed).await;
    }
    PENDING.clone_into(&mut status.phase);
    let snapshot: SnapshotId = uid.parse().map_err(|_| Error::Failed(format!("uid {uid} is not a UUID")))?;
    if status.snapshot_time.is_none() {
        velero::check_not_restored(&*backup)?;
        if backup.annotations().contains_key(GROUP_PENDING) {
            return Err(Error::Waiting(String::from("waiting for the schedule's group snapshot")));
        }
        context.location(&backup.spec.location, &*backup).await?;
        let (_, Bound { volume, .. }) = source(context, backup, status).await?;
        // A group's snapshot exists already. A later one would show another instant.
        let takes_snapshot = !backup.annotations().contains_key(GROUP);
        let reverting = format!("PVC {} is being reverted", backup.spec.claim_name);
        if takes_snapshot && is_incomplete(&volume) {
            // Once the volume is recorded, an interrupted attempt may have taken the snapshot during the revert.
            return Err(if status.volume.is_empty() { Error::Waiting(reverting) } else { Error::Failed(reverting) });
        }
        status.volume = volume.name_any();
        context.save(backup, &*status).await?;
        if takes_snapshot {
            take_snapshot(context, &volume, snapshot).await?;
            if is_incomplete(&source(context, backup, status).await?.1.volume) {
                return Err(Error::Failed(reverting));
            }
        }
        record_snapshot(context, &volume, snapshot, status).await?;
        status.stored_name.clone_from(&stored_name);
        context.save(backup, &*status).await?;
    }
    jobs::check_queue(context, Kind::Backup, &namespace, &status.volume).await?;
    check_order(context, backup, status).await?;
    let location = context.location(&backup.spec.location, &*backup).await?;
    // Without its Secret the pod would never start.
    context.bucket(&location).await?;
    let (claim, Bound { persistent, volume }) = source(context, backup, status).await?;
    let mut labels = claim::describe(&claim, &persistent, &volume);
    labels.extend(group_label(backup));
    if let Some(count) = labels.get(metadata::OMITTED) {
        let note = format!("{count} labels of PVC {} do not fit into the backup", backup.spec.claim_name);
        context.events.warning(&*backup, "LabelsOmitted", &note).await;
    }
    let (volume, full) = (volumes::replicas(context, &volume).await?, backup.spec.full == Some(true));
    let job = NewJob {
        location: Some(&location.spec),
        target: None,
        name: &stored_name,
        action: Action::Backup { volume, snapshot, labels, full },
        owner: &uid,
        namespace: &namespace,
        volume: &status.volume,
        tls: jobs::uses_tls(context).await?,
    };
    jobs::start(context, job, BTreeMap::new()).await?;
    (status.phase, status.message) = (RUNNING.to_owned(), String::new());
    Ok(())
}

fn group_label(backup: &VolumeBackup) -> Option<(String, String)> {
    let (members, _attempt) = backup.annotations().get(GROUP)?.split_once('/')?;
    Some(claim::group_label(backup.labels().get(SCHEDULE)?, members.parse().ok()?))
}

/// The PVC and its volume, which must be the recorded one if there is one.
async fn source(
    context: &Context,
    backup: &VolumeBackup,
    status: &VolumeBackupStatus,
) -> Result<(PersistentVolumeClaim, Bound), Error> {
    let name = &backup.spec.claim_name;
    let gone = || Error::Failed(format!("PVC {name} was deleted before the backup completed"));
    let claim = match context.beside::<PersistentVolumeClaim>(backup).get_opt(name).await? {
        Some(claim) => claim,
        None if status.volume.is_empty() => return Err(Error::Blocked(format!("PVC {name} does not exist"))),
        None => return Err(gone()),
    };
    let bound = volumes::bound(context, &claim).await?;
    if !status.volume.is_empty() && status.volume != bound.volume.name_any() {
        return Err(gone());
    }
    if bound.volume.annotations().contains_key(RESTORING) {
        return Err(Error::Waiting(format!("PVC {name} has not been restored completely")));
    }
    Ok((claim, bound))
}

async fn take_snapshot(context: &Context, volume: &CStorVolume, snapshot: SnapshotId) -> Result<(), Error> {
    let request = volumes::snapshot_request(snapshot_request::Action::Take, volumes::id(volume)?, snapshot);
    Ok(context.services.change_snapshot(&volumes::leader(context, volume).await?, request).await?)
}

async fn record_snapshot(
    context: &Context,
    volume: &CStorVolume,
    snapshot: SnapshotId,
    status: &mut VolumeBackupStatus,
) -> Result<(), Error> {
    let (leader, id) = (volumes::leader(context, volume).await?, volumes::id(volume)?);
    let replicas = context.services.pool_status(&leader).await?.replicas;
    let own = replicas.into_iter().filter(|replica| replica.volume == id.to_bytes());
    let held =
        own.flat_map(|replica| replica.snapshots).find(|held| held.snapshot == snapshot.to_bytes() && held.blocks > 0);
    let held = held.ok_or_else(|| Error::Waiting(String::from("the leader does not list the snapshot yet")))?;
    status.size_bytes = (held.blocks * BLOCK_SIZE as u64).cast_signed();
    status.snapshot_time = Some(rfc3339(Timestamp::from_millisecond(held.taken_ms.cast_signed()).unwrap_or_default()));
    Ok(())
}

/// Snapshots are uploaded oldest first, so that each is the base of the next.
async fn check_order(context: &Context, backup: &VolumeBackup, status: &VolumeBackupStatus) -> Result<(), Error> {
    let all = context.beside::<VolumeBackup>(backup).list(&ListParams::default()).await?;
    let is_earlier = |other: &&VolumeBackup| {
        let theirs = other.status.as_ref().filter(|theirs| theirs.volume == status.volume);
        let time = theirs.and_then(|theirs| theirs.snapshot_time.as_ref());
        is_in_progress(other)
            && other.spec.location == backup.spec.location
            && time.is_some()
            && (time, other.name_any()) < (status.snapshot_time.as_ref(), backup.name_any())
    };
    match all.iter().find(is_earlier) {
        Some(earlier) => Err(Error::Waiting(format!("waiting for VolumeBackup {}", earlier.name_any()))),
        None => Ok(()),
    }
}

async fn follow(
    context: &Context,
    backup: &VolumeBackup,
    status: &mut VolumeBackupStatus,
    observed: Observed,
) -> Result<(), Error> {
    match observed.state {
        State::Active(note) => {
            // Without its PVC the Job can never succeed, and its pod may wait for the volume's Secret.
            if let Err(error @ (Error::Failed(_) | Error::Api(_))) = source(context, backup, status).await {
                return Err(error);
            }
            let message = context.running_message(note, &backup.spec.location, backup).await;
            (status.phase, status.message) = (RUNNING.to_owned(), message);
            status.percent = observed.percent.unwrap_or(status.percent);
        }
        State::Failed(reason) => return Err(Error::Failed(reason)),
        State::Succeeded => {
            let location = context.location(&backup.spec.location, backup).await?;
            let stored = context.services.describe(&context.bucket(&location).await?, &status.stored_name).await?;
            (status.phase, status.message, status.percent) = (COMPLETED.to_owned(), String::new(), 100);
            status.uploaded_bytes = stored.uploaded.cast_signed();
        }
    }
    Ok(())
}

async fn reconcile_purge(
    context: &Context,
    mut backup: VolumeBackup,
    mut status: VolumeBackupStatus,
) -> Result<Next, Error> {
    if status.phase != PURGING {
        (status.phase, status.message) = (PURGING.to_owned(), String::new());
        context.save(&mut backup, &status).await?;
        context.sweep.notify_one();
    }
    let delay = match purge(context, &backup, &status).await {
        Ok(None) => {
            let same =
                DeleteParams::default().preconditions(Preconditions { uid: backup.uid(), resource_version: None });
            context.beside::<VolumeBackup>(&backup).delete(&backup.name_any(), &same).await?;
            context.sweep.notify_one();
            return Ok(None);
        }
        Ok(Some(note)) => {
            status.message = note;
            SOON
        }
        Err(error @ Error::Api(_)) => return Err(error),
        Err(Error::Waiting(reason)) => {
            status.message = reason;
            LATER
        }
        Err(Error::Blocked(reason) | Error::Failed(reason)) => {
            context.events.warning(&backup, "PurgeFailed", &reason).await;
            status.message = reason;
            LATER
        }
    };
    context.save(&mut backup, &status).await?;
    Ok(Some(delay))
}

/// The stored names of the volume's next backup that stays, which is the cheapest to read back, and of its newest.
async fn successors(context: &Context, old: &VolumeBackup, own: &VolumeBackupStatus) -> Result<Vec<String>, Error> {
    let mut all = context.beside::<VolumeBackup>(old).list(&ListParams::default()).await?.items;
    all.retain(|new| created(new) >= created(old) && new.spec.location == old.spec.location && !is_purged(new));
    all.sort_by_key(created);
    let stored =
        all.into_iter().filter_map(|new| new.status).filter(|new| new.phase == COMPLETED && new.volume == own.volume);
    let mut names: Vec<String> = stored.map(|new| new.stored_name.clone()).collect();
    if names.len() > MAX_SUCCESSORS {
        names.drain(1..=names.len() - MAX_SUCCESSORS);
    }
    Ok(names)
}

/// Returns a message for the status while the Job runs, and `None` once nothing is stored.
async fn purge(context: &Context, backup: &VolumeBackup, status: &VolumeBackupStatus) -> Result<Option<String>, Error> {
    if status.stored_name.is_empty() {
        return Ok(None);
    }
    let Some(observed) = jobs::observe(context, Kind::Purge, &backup.uid().unwrap_or_default()).await? else {
        revert::check_not_a_source(context, &backup.spec.location, &status.stored_name).await?;
        let action = match backup.annotations().contains_key(EXPIRED) {
            true => Action::Expire { successors: successors(context, backup, status).await? },
            false => Action::Purge,
        };
        jobs::start_on_stored(context, backup, status, action, BTreeMap::new()).await?;
        return Ok(Some(String::new()));
    };
    match observed.state {
        State::Active(note) => Ok(Some(note)),
        State::Succeeded => Ok(None),
        State::Failed(reason) => {
            // Kubernetes removes only a Job that it has failed itself.
            if !has_failed(&observed.job) {
                jobs::delete(context, &observed.job).await?;
            }
            Err(Error::Blocked(reason))
        }
    }
}
