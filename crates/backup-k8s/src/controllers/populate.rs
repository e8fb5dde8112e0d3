//! Fills the PVCs whose `dataSourceRef` names a VolumeBackupSource.
//!
//! ```text
//! create a VolumeRestore -> create its temporary PVC -> wait -> rebind the PersistentVolume -> delete the restore
//! ```
//! The PVC owns the restore, which owns the temporary PVC, so the operator needs no right to delete PVCs. All three
//! are in one namespace, so a class's `${pvc.namespace}` resolves as usual. PVCs are polled in pages and not cached.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use ballast_api::k8s::backup::RESTORING;
use ballast_api::k8s::backup::extended::VolumeRestore;
use ballast_api::k8s::backup_source::VolumeBackupSource;
use ballast_api::k8s::{CStorVolume, labels};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, PostParams};
use kube::{Api, ResourceExt as _};
use serde_json::json;

use super::context::Context;
use super::error::Error;
use super::volumes::{self, Bound};
use super::{LATER, Next, SOON, source};
use crate::model::claim::{SELECTED_NODE, Stored, waits_for_consumer};
use crate::model::latest::{self, Choices};
use crate::model::populate::{self, POPULATES, Refusal};
use crate::model::{COMPLETED, FAILED, created, names};

const PAGE: u32 = 100;
/// Added to the interval for each further page, which bounds the load that a large namespace causes.
const PAGE_DELAY: Duration = Duration::from_secs(2);

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        Self::Blocked(refusal.to_string())
    }
}

/// What a pass reads at most once, so that the members of a group get the same instant.
#[derive(Default)]
struct Pass {
    /// When the last of the source and its PVCs was created. An older listing could make a PVC start empty.
    since: Timestamp,
    classes: Vec<StorageClass>,
    choices: Option<Result<Choices, Error>>,
}

pub(super) async fn reconcile(source: Arc<VolumeBackupSource>, context: Arc<Context>) -> Result<Next, Error> {
    let restores = context.beside::<VolumeRestore>(&*source).list(&ListParams::default().labels(POPULATES)).await?;
    let restores: HashMap<_, _> = restores.into_iter().map(|restore| (restore.name_any(), restore)).collect();
    let mut params = ListParams::default().limit(PAGE);
    let (mut interval, mut extra) = (LATER, Duration::ZERO);
    let mut claims = Vec::new();
    loop {
        let mut page = context.beside::<PersistentVolumeClaim>(&*source).list(&params).await?;
        page.items
            .retain(|claim| populate::names_source(claim, &source) && claim.metadata.deletion_timestamp.is_none());
        claims.append(&mut page.items);
        params.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
        if params.continue_token.is_none() {
            break;
        }
        extra += PAGE_DELAY;
    }
    let since = claims.iter().map(created).fold(created(&*source), Timestamp::max);
    let mut pass = Pass { since, ..Pass::default() };
    for claim in &claims {
        let restore = restores.get(&names::temporary(&claim.uid().unwrap_or_default()));
        let result = match (restore, bound_to(claim)) {
            (None, Some(_)) => continue,
            (None, None) => begin(&context, &source, claim, &mut pass).await,
            (Some(restore), None) => advance(&context, claim, restore).await,
            (Some(restore), Some(_)) => finish(&context, claim, restore).await,
        };
        match result {
            Ok(()) => interval = SOON,
            Err(Error::Waiting(reason)) => context.events.normal(claim, "Populating", &reason).await,
            Err(error @ Error::Api(_)) => {
                tracing::warn!(claim = claim.name_any(), %error, "cannot populate a PVC; will retry");
            }
            Err(error) => context.events.warning(claim, "PopulateBlocked", &error.to_string()).await,
        }
    }
    Ok(Some(interval + extra))
}

fn bound_to(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim.spec.as_ref()?.volume_name.as_deref().filter(|name| !name.is_empty())
}

/// Chooses the backup from the repository itself, because the source's status may be minutes old.
async fn begin(
    context: &Context,
    source: &VolumeBackupSource,
    claim: &PersistentVolumeClaim,
    pass: &mut Pass,
) -> Result<(), Error> {
    if pass.classes.is_empty() {
        pass.classes = Api::<StorageClass>::all(context.client.clone()).list(&ListParams::default()).await?.items;
    }
    let class_name = populate::class_name(claim);
    let class = pass.classes.iter().find(|class| class.name_any() == class_name);
    let class = class.ok_or_else(|| Error::Blocked(format!("StorageClass {class_name:?} does not exist")))?;
    populate::check_class(class)?;
    if waits_for_consumer(class) && !claim.annotations().contains_key(SELECTED_NODE) {
        return Err(Error::Waiting(String::from("waiting for a pod that uses this PVC")));
    }
    if pass.choices.is_none() {
        pass.choices = Some(source::read(context, source, pass.since).await);
    }
    let source_name = source.name_any();
    // A store's errors contain request ids, so quoting them would create an event on every pass.
    let Some(Ok(choices)) = &pass.choices else {
        return Err(Error::Blocked(format!("VolumeBackupSource {source_name} is unavailable; see its status")));
    };
    let stored_name = match latest::find(choices, &claim.name_any()) {
        Ok(Some(latest)) => {
            populate::check_backup(claim, class, &Stored::from(&latest.backup))?;
            Some(latest.backup.name.as_str())
        }
        Ok(None) if source.spec.allow_empty => None,
        Ok(None) => {
            return Err(Error::Blocked(format!(
                "VolumeBackupSource {source_name} has no backup of this PVC; set its spec.allowEmpty to start empty"
            )));
        }
        Err(problem) => return Err(Error::Blocked(problem.to_string())),
    };
    let restore = populate::restore(claim, &source.spec.location, stored_name);
    let restore = context.beside::<VolumeRestore>(claim).create(&PostParams::default(), &restore).await?;
    advance(context, claim, &restore).await
}

async fn advance(context: &Context, claim: &PersistentVolumeClaim, restore: &VolumeRestore) -> Result<(), Error> {
    let (name, status) = (restore.name_any(), restore.status.clone().unwrap_or_default());
    let failed = |reason: &str| Error::Blocked(format!("delete VolumeRestore {name} to try again: {reason}"));
    if status.phase == FAILED {
        return Err(failed(&status.message));
    }
    let claims = context.beside::<PersistentVolumeClaim>(claim);
    let Some(temporary) = claims.get_opt(&name).await? else {
        if !status.claim_uid.is_empty() {
            return Err(failed("its PVC was deleted"));
        }
        claims.create(&PostParams::default(), &populate::temporary(claim, restore)).await?;
        return Ok(());
    };
    let is_owned = temporary.owner_references().iter().any(|owner| Some(&owner.uid) == restore.metadata.uid.as_ref());
    if !is_owned || temporary.metadata.deletion_timestamp.is_some() {
        return Err(Error::Waiting(format!("waiting until an earlier PVC {name} is deleted")));
    }
    if !populate::is_same_request(claim, &temporary) {
        return Err(failed("its PVC differs from this one in size, class or mode"));
    }
    // This proves that the volume belongs to this namespace. After the rebinding it waits.
    let Bound { persistent, volume } = volumes::bound(context, &temporary).await?;
    rename_claim(context, &volume, &claim.name_any()).await?;
    let is_restored = status.phase == COMPLETED && temporary.metadata.uid.as_ref() == Some(&status.claim_uid);
    if volume.annotations().contains_key(RESTORING) || !(is_restored || populate::starts_empty(restore)) {
        return Err(Error::Waiting(format!("VolumeRestore {name} is restoring {}", restore.spec.stored_name)));
    }
    let reference = json!({"name": claim.name_any(), "uid": claim.uid(), "resourceVersion": null});
    let patch =
        json!({"metadata": {"resourceVersion": persistent.resource_version()}, "spec": {"claimRef": reference}});
    let api = Api::<PersistentVolume>::all(context.client.clone());
    api.patch(&persistent.name_any(), &PatchParams::default(), &Patch::Merge(patch)).await?;
    Ok(())
}

/// Metrics, undelete and the target's placement take the PVC's name from the CStorVolume.
async fn rename_claim(context: &Context, volume: &CStorVolume, name: &str) -> Result<(), Error> {
    let key = labels::PERSISTENT_VOLUME_CLAIM;
    if volume.annotations().get(key).is_none_or(|recorded| recorded != name) {
        let metadata = json!({"uid": volume.uid(), "labels": {key: names::label(name)}, "annotations": {key: name}});
        let patch = Patch::Merge(json!({"metadata": metadata}));
        context.own::<CStorVolume>().patch(&volume.name_any(), &PatchParams::default(), &patch).await?;
    }
    Ok(())
}

async fn finish(context: &Context, claim: &PersistentVolumeClaim, restore: &VolumeRestore) -> Result<(), Error> {
    let name = restore.name_any();
    if restore.metadata.deletion_timestamp.is_some() {
        return Err(Error::Waiting(format!("VolumeRestore {name} is being deleted")));
    }
    let temporary = context.beside::<PersistentVolumeClaim>(claim).get_opt(&name).await?;
    let filled = temporary.as_ref().and_then(bound_to);
    if temporary.is_some() && filled != bound_to(claim) {
        let note = "Kubernetes bound an existing PersistentVolume, so this PVC does NOT hold the backup";
        context.events.warning(claim, "NotPopulated", note).await;
    } else if populate::starts_empty(restore) {
        context.events.normal(claim, "StartedEmpty", "there is no backup of this PVC").await;
    } else if filled.is_some() {
        context.events.normal(claim, "Populated", &format!("restored {}", restore.spec.stored_name)).await;
    }
    context.beside::<VolumeRestore>(claim).delete(&name, &DeleteParams::background()).await?;
    Ok(())
}
