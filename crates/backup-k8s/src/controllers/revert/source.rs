//! From the source that a revert names to the data that its Job reads.

use ballast_api::k8s::backup::extended::{DAMAGED, VolumeBackup, VolumeBackupLocation};
use ballast_api::k8s::revert::VolumeRevertStatus;
use ballast_api::k8s::{CStorVolume, VolumeRevert};
use ballast_input::time;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use super::snapshots::{self, Role};
use crate::controllers::context::Context;
use crate::controllers::error::Error;
use crate::controllers::volumes::{self, Bound};
use crate::model::revert::{Source, Taken, outside_window, was_incomplete};
use crate::model::{COMPLETED, access, claim, is_in_progress, is_purged, phase_of};

/// The source, and the volume's content record once it holds that.
pub(super) async fn resolve(
    context: &Context,
    revert: &VolumeRevert,
    status: &mut VolumeRevertStatus,
    claim: &PersistentVolumeClaim,
    bound: &Bound,
) -> Result<(Source, &'static str), Error> {
    let spec = &revert.spec;
    let Taken { id, content, .. } = match (&spec.snapshot_name, &spec.backup_name, &spec.time) {
        (Some(name), None, None) => {
            let missing = || Error::Failed(format!("VolumeSnapshot {name} does not exist in this namespace"));
            let snapshot = snapshots::get(context, revert, name).await?.ok_or_else(missing)?;
            snapshots::resolve(context, &snapshot, &bound.volume).await?
        }
        (None, Some(name), None) => return backup(context, revert, name, claim, bound).await,
        (None, None, Some(time)) => past(context, revert, status, time, &bound.volume).await?,
        _ => {
            let reason = "set exactly one of spec.snapshotName, spec.backupName and spec.time";
            return Err(Error::Failed(reason.to_owned()));
        }
    };
    Ok((Source::Snapshot(id), content))
}

/// Turns the second into a snapshot at once, because the window moves on.
async fn past(
    context: &Context,
    revert: &VolumeRevert,
    status: &mut VolumeRevertStatus,
    text: &str,
    volume: &CStorVolume,
) -> Result<Taken, Error> {
    let invalid = || Error::Failed(format!("spec.time {text:?} is not RFC 3339, such as 2026-03-01T14:05:09Z"));
    let time: Timestamp = text.parse().map_err(|_| invalid())?;
    let second = u64::try_from(time.as_second()).map_err(|_| invalid())?;
    let name = Role::Source.name(revert);
    if snapshots::get(context, revert, &name).await?.is_none() {
        if time > context.services.now() {
            return Err(Error::Failed(format!("{} is in the future", time::format(second))));
        }
        if was_incomplete(volume, second) {
            let time = time::format(second);
            return Err(Error::Failed(format!("at {time}, a revert had changed only part of the volume")));
        }
        if let Some(reason) = check_window(context, volume, second).await {
            return Err(Error::Failed(reason));
        }
    }
    let result = snapshots::ensure(context, revert, Role::Source, volume, Some(time::format(second))).await;
    status.source_snapshot_name = matches!(result, Ok(_) | Err(Error::Waiting(_))).then(|| name.clone());
    match result? {
        taken if taken.second == second => Ok(taken),
        _ => Err(Error::Failed(format!("VolumeSnapshot {name} shows another time; upgrade Ballast's CSI controller"))),
    }
}

/// Only an early answer for the user: without one from the leader, the snapshot is attempted.
async fn check_window(context: &Context, volume: &CStorVolume, second: u64) -> Option<String> {
    let (id, leader) = (volumes::id(volume).ok()?, volumes::leader(context, volume).await.ok()?);
    let replicas = context.services.pool_status(&leader).await.ok()?.replicas;
    let own = replicas.iter().find(|replica| replica.volume == id.to_bytes() && replica.is_leader())?;
    outside_window(own.rewind.as_ref(), second)
}

/// The location of a stored backup, if the revert's namespace could restore that.
pub(super) async fn location(
    context: &Context,
    revert: &VolumeRevert,
    name: &str,
    stored_name: &str,
) -> Result<VolumeBackupLocation, Error> {
    let location = context.location(name, revert).await?;
    if !access::may_restore(&location.spec, &revert.namespace().unwrap_or_default(), stored_name) {
        return Err(Error::Failed(format!(
            "{stored_name:?} is not a backup of this namespace, and spec.sharedRestores of VolumeBackupLocation \
             {name} does not allow it"
        )));
    }
    Ok(location)
}

async fn backup(
    context: &Context,
    revert: &VolumeRevert,
    name: &str,
    claim: &PersistentVolumeClaim,
    Bound { persistent, volume }: &Bound,
) -> Result<(Source, &'static str), Error> {
    let unusable = |why: &str| Error::Failed(format!("VolumeBackup {name} {why}"));
    let backup = context.beside::<VolumeBackup>(revert).get_opt(name).await?;
    let backup = backup.ok_or_else(|| unusable("does not exist in this namespace"))?;
    if is_in_progress(&backup) {
        return Err(Error::Waiting(format!("VolumeBackup {name} has not completed yet")));
    }
    let status = backup.status.as_ref().filter(|_| phase_of(&backup) == COMPLETED && !is_purged(&backup));
    let status = status.ok_or_else(|| unusable("has failed or is being purged"))?;
    if status.verification.as_ref().is_some_and(|last| last.result == DAMAGED) {
        return Err(unusable("is damaged; restore it into a new PVC with skipDamaged instead"));
    }
    let location = location(context, revert, &backup.spec.location, &status.stored_name).await?;
    let stored = context.services.describe(&context.bucket(&location).await?, &status.stored_name).await?;
    let is_own = status.volume == volume.name_any();
    claim::check_revert(&stored, is_own, &claim::describe(claim, persistent, volume), volume)
        .map_err(|mismatch| unusable(&format!("{mismatch}; restore it into a new PVC instead")))?;
    Ok((Source::Backup { location: location.name_any(), name: status.stored_name.clone() }, stored.content()))
}
