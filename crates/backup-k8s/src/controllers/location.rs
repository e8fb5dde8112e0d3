//! The controller of VolumeBackupLocations. It only reads the bucket.

use std::sync::Arc;
use std::time::Duration;

use ballast_api::k8s::VolumeBackupLocation;

use super::Next;
use super::context::Context;
use super::error::Error;
use crate::model::names;

const INTERVAL: Duration = Duration::from_secs(60);
const NAMES_SHOWN: usize = 500;

pub(super) async fn reconcile(watched: Arc<VolumeBackupLocation>, context: Arc<Context>) -> Result<Next, Error> {
    let Some(mut location) = context.fresh(&*watched).await? else { return Ok(None) };
    let mut status = location.status.clone().unwrap_or_default();
    match list(&context, &location).await {
        Ok(mut backups) => {
            (status.phase, status.message) = (String::from("Available"), String::new());
            status.backup_count = i64::try_from(backups.len()).unwrap_or(i64::MAX);
            backups.sort_by(|a, b| (names::time(b), b).cmp(&(names::time(a), a)));
            backups.truncate(NAMES_SHOWN);
            status.backups = backups;
        }
        Err(error @ Error::Api(_)) => return Err(error),
        Err(error) => {
            (status.phase, status.message) = (String::from("Unavailable"), error.to_string());
            context.events.warning(&location, "Unavailable", &status.message).await;
        }
    }
    context.save(&mut location, &status).await?;
    Ok(Some(INTERVAL))
}

async fn list(context: &Context, location: &VolumeBackupLocation) -> Result<Vec<String>, Error> {
    Ok(context.services.list(&context.bucket(location).await?).await?)
}
