//! The controller of VolumeBackupLocations. It changes no backup.

use std::sync::Arc;
use std::time::Duration;

use ballast_api::k8s::backup::extended::VolumeBackupLocation;

use super::Next;
use super::context::Context;
use super::error::Error;
use crate::model::{UNAVAILABLE, names};

const INTERVAL: Duration = Duration::from_secs(60);
const NAMES_SHOWN: usize = 500;

pub(super) async fn reconcile(watched: Arc<VolumeBackupLocation>, context: Arc<Context>) -> Result<Next, Error> {
    let Some(mut location) = context.fresh(&*watched).await? else { return Ok(None) };
    let mut status = location.status.clone().unwrap_or_default();
    match list(&context, &location).await {
        Ok((mut backups, damaged)) => {
            (status.phase, status.message) = (String::from("Available"), String::new());
            status.backup_count = i64::try_from(backups.len()).unwrap_or(i64::MAX);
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
    let backups = context.services.list(&bucket).await?;
    let damaged = if backups.is_empty() { Vec::new() } else { context.services.damaged(&bucket).await? };
    Ok((backups, damaged))
}
