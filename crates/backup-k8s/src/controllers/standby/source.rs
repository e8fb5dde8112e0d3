//! The backups that a standby follows, and its right to read them.

use ballast_api::k8s::backup::extended::VolumeBackupLocation;
use ballast_api::k8s::standby::{StandbyClaim, VolumeStandby};
use ballast_backup::BackupInfo;
use ballast_standby::{Catalog, Cause, Origin, Problem};
use kube::ResourceExt as _;

use super::obstacle::Obstacle;
use crate::controllers::context::Context;
use crate::controllers::error::Error;
use crate::model::{self, access, created, names};

pub(super) fn origin(standby: &VolumeStandby, claim: &StandbyClaim) -> Origin {
    let namespace = claim.source_namespace.clone().or_else(|| standby.namespace()).unwrap_or_default();
    let mut origin = model::origin::of(&namespace, claim.source_claim.as_ref().unwrap_or(&claim.name));
    origin.volume_id = claim.source_volume.as_deref().filter(|id| !id.is_empty()).map(str::to_ascii_lowercase);
    origin
}

/// The standby's location, if its namespace may read the backups of every source.
pub(super) async fn location(context: &Context, standby: &VolumeStandby) -> Result<VolumeBackupLocation, Error> {
    let location = context.location(&standby.spec.location, standby).await?;
    for claim in &standby.spec.claims {
        let origin = origin(standby, claim);
        if !access::may_restore(&location.spec, &standby.namespace().unwrap_or_default(), &origin.prefix) {
            return Err(Error::Blocked(format!(
                "{} is in another namespace, and spec.sharedRestores of VolumeBackupLocation {} does not allow it",
                origin.title, standby.spec.location
            )));
        }
    }
    Ok(location)
}

/// The newest backups that show one instant, in the order of the spec.
pub(super) async fn latest(
    context: &Context,
    standby: &VolumeStandby,
) -> Result<(VolumeBackupLocation, Vec<BackupInfo>), Obstacle> {
    let location = location(context, standby).await?;
    let bucket = context.bucket_since(&location, created(standby)).await?;
    let Ok(_search) = context.standby_searches.try_acquire() else {
        return Err(Error::Waiting(String::from("waiting for other standbys to find their backups")).into());
    };
    let origins: Vec<Origin> = standby.spec.claims.iter().map(|claim| origin(standby, claim)).collect();
    let mut backups: Vec<BackupInfo> = Vec::new();
    for origin in &origins {
        let catalog = context.services.catalog(&bucket, &origin.prefix).await;
        let catalog = catalog.map_err(|error| Obstacle::caused(Cause::RepositoryUnavailable, error.into()))?;
        check_damage(origin, &catalog)?;
        backups.extend(catalog.backups().cloned());
    }
    let catalog: Catalog = backups.into_iter().collect();
    let latest = catalog.latest(&origins).map_err(|error| Problem::from(&error))?;
    Ok((location, latest.into_iter().cloned().collect()))
}

/// A standby keeps its source volume for good, and a newer backup that cannot be read may be of another volume.
fn check_damage(origin: &Origin, catalog: &Catalog) -> Result<(), Obstacle> {
    let newest = catalog.latest(std::slice::from_ref(origin)).ok().and_then(|mut set| set.pop());
    if origin.volume_id.is_some() && newest.is_some() {
        return Ok(());
    }
    let time = newest.and_then(|backup| names::time(backup.name.as_str()));
    let is_newer = |name: &str| {
        // The prefix of PVC `a` also matches the backups of `a.b`.
        let prefix = names::owner(name).zip(names::claim(name)).map(|(owner, claim)| names::prefix(owner, claim));
        prefix.as_ref() == Some(&origin.prefix) && names::time(name) >= time
    };
    let Some(name) = catalog.damaged().iter().rfind(|name| is_newer(name.as_str())) else { return Ok(()) };
    let advice = newest.map(|backup| {
        format!("; to follow the readable backups, create the standby with sourceVolume {}", backup.snapshot.volume_id)
    });
    let message = format!("the manifest of backup {name} is damaged{}", advice.unwrap_or_default());
    Err(Obstacle::caused(Cause::Damaged, Error::Blocked(message)))
}
