//! The controller of VolumeBackupSources, which lists the latest backup of each PVC in the status.

use std::sync::Arc;
use std::time::Duration;

use ballast_api::k8s::backup::extended::VolumeBackupLocation;
use ballast_api::k8s::backup_source::{LatestBackup, VolumeBackupSource, VolumeBackupSourceStatus};
use jiff::Timestamp;
use kube::ResourceExt as _;

use super::Next;
use super::context::Context;
use super::error::Error;
use crate::model::claim::key;
use crate::model::latest::{self, Choices, Latest, Problem};
use crate::model::{UNAVAILABLE, access, created, names};

const AVAILABLE: &str = "Available";
const INTERVAL: Duration = Duration::from_secs(180);
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// Keeps the status within the size limit of an object.
const MAX_CLAIMS: usize = 1000;

pub(super) async fn reconcile(watched: Arc<VolumeBackupSource>, context: Arc<Context>) -> Result<Next, Error> {
    let Some(mut source) = context.fresh(&*watched).await? else { return Ok(None) };
    let mut status = VolumeBackupSourceStatus::default();
    status.observed_generation = source.metadata.generation.unwrap_or_default();
    let delay = match read(&context, &source, created(&source)).await {
        Ok(choices) => {
            AVAILABLE.clone_into(&mut status.phase);
            status.claims = choices.into_iter().map(|(name, choice)| entry(name, choice)).collect();
            INTERVAL
        }
        Err(error @ Error::Api(_)) => return Err(error),
        Err(error) => {
            UNAVAILABLE.clone_into(&mut status.phase);
            status.message = error.to_string();
            RETRY_INTERVAL
        }
    };
    context.save(&mut source, &status).await?;
    Ok(Some(delay))
}

/// Reads the repository, which must exist, as it was at `since` or later.
pub(super) async fn read(context: &Context, source: &VolumeBackupSource, since: Timestamp) -> Result<Choices, Error> {
    let namespace = source.spec.source_namespace.clone().or_else(|| source.namespace()).unwrap_or_default();
    let bucket = context.bucket_since(&permitted_location(context, source, &namespace).await?, since).await?;
    let catalog = context.services.catalog(&bucket, &names::namespace_prefix(&namespace)).await?;
    let choices = latest::choose(&namespace, &catalog, catalog.damaged());
    if choices.len() > MAX_CLAIMS {
        return Err(Error::Blocked(format!("namespace {namespace} has backups of more than {MAX_CLAIMS} PVCs")));
    }
    Ok(choices)
}

async fn permitted_location(
    context: &Context,
    source: &VolumeBackupSource,
    backed_up: &str,
) -> Result<VolumeBackupLocation, Error> {
    let (name, namespace) = (&source.spec.location, source.namespace().unwrap_or_default());
    if namespace == context.options.namespace
        && let Some(location) = context.own::<VolumeBackupLocation>().get_opt(name).await?
    {
        return Ok(location);
    }
    let location = context.location(name, source).await?;
    if !access::may_restore(&location.spec, &namespace, &names::namespace_prefix(backed_up)) {
        return Err(Error::Blocked(format!(
            "spec.sharedRestores of VolumeBackupLocation {name} does not let namespace {namespace} restore the \
             backups of namespace {backed_up}"
        )));
    }
    Ok(location)
}

fn entry(name: String, choice: Result<Latest, Problem>) -> LatestBackup {
    let mut entry = LatestBackup::default();
    entry.name = name;
    match choice {
        Ok(Latest { backup, group, is_continuous }) => {
            entry.stored_name = backup.name.to_string();
            entry.snapshot_time = ballast_standby::rfc3339(backup.snapshot.taken_ms);
            entry.size_bytes = backup.snapshot.size.cast_signed();
            entry.storage_class_name = backup.labels.get(key::CLASS).cloned().unwrap_or_default();
            entry.source_volume = backup.snapshot.volume_id;
            entry.group = group;
            entry.continuous = is_continuous;
        }
        Err(problem) => entry.problem = problem.to_string(),
    }
    entry
}
