//! The backups that a standby follows, and its right to read them.

use ballast_api::k8s::backup::extended::VolumeBackupLocation;
use ballast_api::k8s::standby::{StandbyClaim, VolumeStandby};
use ballast_backup::BackupInfo;
use ballast_standby::{Catalog, Cause, Origin, Problem};
use kube::ResourceExt as _;

use super::obstacle::Obstacle;
use crate::controllers::context::Context;
use crate::controllers::error::Error;
use crate::model::{self, access};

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
    let bucket = context.bucket(&location).await?;
    let origins: Vec<Origin> = standby.spec.claims.iter().map(|claim| origin(standby, claim)).collect();
    let mut backups: Vec<BackupInfo> = Vec::new();
    for origin in &origins {
        let catalog = context.services.catalog(&bucket, &origin.prefix).await;
        let catalog = catalog.map_err(|error| Obstacle::caused(Cause::RepositoryUnavailable, error.into()))?;
        backups.extend(catalog.backups().cloned());
    }
    let catalog: Catalog = backups.into_iter().collect();
    let latest = catalog.latest(&origins).map_err(|error| Problem::from(&error))?;
    Ok((location, latest.into_iter().cloned().collect()))
}
