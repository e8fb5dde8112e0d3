//! Gives a new VolumeStandby its PVCs.

use ballast_api::k8s::backup::RESTORING;
use ballast_api::k8s::backup::extended::{VolumeBackupLocation, VolumeRestore, VolumeRestoreSpec};
use ballast_api::k8s::standby::{STANDBY, StandbyClaim, StandbyClaimStatus, VolumeStandby};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use kube::api::PostParams;
use serde_json::json;

use super::members::{Membership, full_name, is_held};
use super::obstacle::Obstacle;
use super::{binding, source};
use crate::controllers::context::Context;
use crate::controllers::error::Error;
use crate::controllers::{restore, velero, volumes, workers};
use crate::model::claim::{self, Stored};

/// Returns one entry for each claim of the spec. It checks them all before it creates the first.
pub(super) async fn acquire(context: &Context, standby: &VolumeStandby) -> Result<Vec<StandbyClaimStatus>, Obstacle> {
    velero::check_not_restored(standby)?;
    let (api, wanted) = (context.beside::<PersistentVolumeClaim>(standby), &standby.spec.claims);
    let (mut entries, mut existing) = (Vec::<StandbyClaimStatus>::new(), Vec::new());
    for claim in wanted {
        if entries.iter().any(|entry| entry.name == claim.name) {
            return Err(Error::Failed(format!("spec.claims lists PVC {} twice", claim.name)).into());
        }
        let mut entry = StandbyClaimStatus::default();
        entry.name.clone_from(&claim.name);
        let found = api.get_opt(&claim.name).await.map_err(Error::from)?;
        if let Some(found) = &found {
            inherit(context, standby, claim, found, &mut entry).await?;
        }
        entries.push(entry);
        existing.push(found);
    }
    // A group cannot gain a volume, so the other claims count as lost.
    if entries.iter().any(|entry| !entry.uid.is_empty()) {
        return Ok(entries);
    }
    existing.iter().flatten().try_for_each(|claim| check_own(claim, standby))?;

    let (location, backups) = source::latest(context, standby).await?;
    let mut claims = Vec::new();
    for ((wanted, found), backup) in wanted.iter().zip(existing).zip(&backups) {
        claims.push(prepare(context, standby, (wanted, found), &location, &Stored::from(backup)).await?);
    }
    for ((mut claim, entry), backup) in claims.into_iter().zip(&mut entries).zip(backups) {
        if claim.metadata.uid.is_none() {
            claim = api.create(&PostParams::default(), &claim).await.map_err(Error::from)?;
        }
        entry.uid = claim.uid().unwrap_or_default();
        entry.source_volume = backup.snapshot.volume_id;
    }
    Ok(entries)
}

fn check_own(claim: &PersistentVolumeClaim, standby: &VolumeStandby) -> Result<(), Error> {
    let name = claim.name_any();
    if claim.metadata.deletion_timestamp.is_some() {
        return Err(Error::Waiting(format!("an earlier PVC {name} is still being deleted")));
    }
    if !is_held(claim, standby) {
        return Err(Error::Failed(format!("PVC {name} already exists; a standby never overwrites one")));
    }
    Ok(())
}

/// Takes the PVC over and fills in `entry`, if a deleted VolumeStandby of this name has left it unpromoted.
async fn inherit(
    context: &Context,
    standby: &VolumeStandby,
    wanted: &StandbyClaim,
    claim: &PersistentVolumeClaim,
    entry: &mut StandbyClaimStatus,
) -> Result<(), Error> {
    let is_left = claim.labels().get(STANDBY) == standby.metadata.name.as_ref()
        && claim.annotations().contains_key(RESTORING)
        && !is_held(claim, standby);
    let volume = match volumes::bound(context, claim).await {
        // An adopted PVC is bound only a moment after its creation.
        Err(error @ Error::Waiting(_)) if is_left => return Err(error),
        Err(Error::Waiting(_) | Error::Failed(_)) => return Ok(()),
        bound => bound?.volume,
    };
    let (Some(earlier), Some(holder)) = (Membership::of(&volume)?, volume.annotations().get(RESTORING)) else {
        return Ok(());
    };
    let origin = source::origin(standby, wanted);
    let is_same = earlier.standby == full_name(standby)
        && earlier.prefix == origin.prefix
        && origin.volume_id.is_none_or(|id| id == earlier.source_volume);
    if !is_same || claim.metadata.deletion_timestamp.is_some() {
        return Ok(());
    }
    for worker in workers::owned_by(context, holder).await? {
        workers::stop(context, &worker).await?;
    }
    context.annotate(&volume, json!({RESTORING: standby.uid()})).await?;
    context.annotate(claim, json!({RESTORING: standby.uid()})).await?;
    entry.uid = claim.uid().unwrap_or_default();
    entry.source_volume = earlier.source_volume;
    Ok(())
}

/// The PVC of an earlier attempt, or else the one that a restore would create.
async fn prepare(
    context: &Context,
    standby: &VolumeStandby,
    (wanted, found): (&StandbyClaim, Option<PersistentVolumeClaim>),
    location: &VolumeBackupLocation,
    stored: &Stored,
) -> Result<PersistentVolumeClaim, Error> {
    let claim = match found {
        Some(claim) => claim,
        None => {
            let request = as_restore(standby, wanted);
            let class = binding::class(context, claim::class_name(&request, stored)?).await?;
            claim::for_restore(&request, stored, &class)?
        }
    };
    // A user may have created the PVC, with this standby's annotation and any mode.
    restore::check_mode(location, stored, &claim)?;
    Ok(claim)
}

fn as_restore(standby: &VolumeStandby, wanted: &StandbyClaim) -> VolumeRestore {
    let mut request = VolumeRestore::new(&wanted.name, VolumeRestoreSpec::default());
    request.metadata.namespace = standby.namespace();
    request.metadata.uid = standby.uid();
    request.spec.claim_name.clone_from(&wanted.name);
    request.spec.claim_labels.insert(STANDBY.to_owned(), standby.name_any());
    request.spec.storage_class_name.clone_from(&wanted.storage_class_name);
    request.spec.restore_metadata = Some(true);
    request
}
