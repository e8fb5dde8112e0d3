//! The controller of VolumeBackupLocations. It changes no backup.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ballast_api::k8s::backup::extended::VolumeBackupLocation;

use super::context::Context;
use super::error::Error;
use super::{Next, lister, volumes};
use crate::model::{UNAVAILABLE, names};
use crate::services::claim_url::ClaimUrl;

const INTERVAL: Duration = Duration::from_secs(60);
const NAMES_SHOWN: usize = 500;
const NAMESPACES_SHOWN: usize = 5000;

pub(super) async fn reconcile(watched: Arc<VolumeBackupLocation>, context: Arc<Context>) -> Result<Next, Error> {
    let Some(mut location) = context.fresh(&*watched).await? else { return Ok(None) };
    let mut status = location.status.clone().unwrap_or_default();
    match list(&context, &location).await {
        Ok((mut backups, damaged)) => {
            (status.phase, status.message) = (String::from("Available"), String::new());
            status.backup_count = i64::try_from(backups.len()).unwrap_or(i64::MAX);
            let namespaces: BTreeSet<&str> = backups.iter().filter_map(|name| names::owner(name)).collect();
            status.backed_up_namespaces = namespaces.into_iter().take(NAMESPACES_SHOWN).map(str::to_owned).collect();
            backups.sort_by(|a, b| (names::time(b), b).cmp(&(names::time(a), a)));
            backups.truncate(NAMES_SHOWN);
            status.backups = backups;
            status.damaged_backups = damaged.into_iter().take(NAMES_SHOWN).collect();
            if let Some(first) = status.damaged_backups.first() {
                let note = format!("{} backup(s) are damaged, such as {first}", status.damaged_backups.len());
                context.events.warning(&location, "Damaged", &note).await;
            }
        }
        Err(error @ Error::Api(_)) => return Err(error),
        Err(error) => {
            (status.phase, status.message) = (UNAVAILABLE.to_owned(), error.to_string());
            context.events.warning(&location, UNAVAILABLE, &status.message).await;
        }
    }
    context.save(&mut location, &status).await?;
    Ok(Some(INTERVAL))
}

/// The names of all backups, and of the damaged ones.
async fn list(context: &Context, location: &VolumeBackupLocation) -> Result<(Vec<String>, Vec<String>), Error> {
    let bucket = context.bucket(location).await?;
    for warning in bucket.warnings() {
        context
            .events
            .warning(location, "IgnoredField", &format!("Secret {}: {warning}", location.spec.secret_name))
            .await;
    }
    if let Ok(Some(url)) = ClaimUrl::parse(&location.spec.url) {
        warn_about_claim(context, location, url.claim).await?;
    }
    let backups = context.services.list(&bucket).await?;
    let damaged = if backups.is_empty() { Vec::new() } else { context.services.damaged(&bucket).await? };
    Ok((backups, damaged))
}

async fn warn_about_claim(context: &Context, location: &VolumeBackupLocation, name: &str) -> Result<(), Error> {
    let claim = lister::mountable(context.own(), name).await?;
    if volumes::bound(context, &claim).await.is_ok() {
        let note = format!("PVC {name} is a volume of Ballast, so its backups would be lost with the pools");
        context.events.warning(location, "StoredInBallast", &note).await;
    }
    let modes = claim.spec.and_then(|spec| spec.access_modes).unwrap_or_default();
    let has = |mode: &str| modes.iter().any(|own| own == mode);
    let is_pinned = location.spec.job.as_ref().is_some_and(|job| job.node_selector.is_some());
    let is_shared = has("ReadWriteMany") || (has("ReadWriteOnce") && is_pinned);
    if !is_shared {
        let note = format!(
            "Jobs cannot share PVC {name}; use ReadWriteMany, or ReadWriteOnce with one node in spec.job.nodeSelector"
        );
        context.events.warning(location, "NotShared", &note).await;
    }
    Ok(())
}
