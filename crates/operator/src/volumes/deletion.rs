//! Finalizes a CStorVolume. Its data is deleted only if someone has asked for that, and nothing needs the volume.
//! Otherwise the object goes alone, and leaves an orphan whose target keeps running.

use ballast_api::k8s::internal::orphan::needs_its_volume;
use ballast_api::k8s::records::{SNAPSHOTS_ONLY, is_set};
use ballast_api::k8s::undelete::KEPT;
use ballast_api::k8s::{CStorVolume, CStorVolumeReplica, labels};
use ballast_kubeutil::finalizer;
use ballast_kubeutil::internal::definition::Definition;
use ballast_kubeutil::internal::{contents, reclaim};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolume, PersistentVolumeClaim, Secret, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::ListParams;
use kube::{Api, ResourceExt as _};

use super::members::list_replicas;
use super::{binding, kept, objects, orphans, removal, share, usage};
use crate::context::Context;
use crate::error::Error;
use crate::{api, lost};

/// Why the data of a deleted CStorVolume stays.
#[derive(Debug, thiserror::Error)]
enum Reason {
    #[error("its CRD is being deleted")]
    Definition,
    #[error("the operator may not read its CRD, which may be what is being deleted")]
    UnreadableDefinition,
    #[error("Ballast's namespace is being deleted")]
    Namespace,
    #[error("PersistentVolume {0} needs it")]
    PersistentVolume(String),
    #[error("PVC {0} needs it")]
    Claim(String),
    #[error("it has VolumeSnapshots")]
    Snapshots,
    #[error("it is kept for an undelete")]
    Kept,
}

/// Returns whether the object is finalized.
pub(super) async fn finalize(
    volumes: &Api<CStorVolume>,
    volume: &CStorVolume,
    context: &Context,
) -> Result<bool, Error> {
    let definition = lost::definition::<CStorVolume>(context).await?;
    // After the CRD, because a CRD that stays may be the successor of the one that took the cached object along.
    let fresh = api::get(volumes, &volume.name_any()).await?.filter(|fresh| fresh.uid() == volume.uid());
    let Some(volume) = fresh.as_ref() else { return Ok(true) };
    match reason_to_keep(volume, definition, context).await? {
        Some(reason) => abandon(volume, &reason, context).await?,
        None if usage::awaits_unmount(volume, context) => return Ok(false),
        None => delete(volume, context).await?,
    }
    context.targets.forget(&volume.name_any());
    context.restarts.forget(&volume.name_any());
    context.transfers.forget(&volume.name_any());
    context.exposure.forget(&volume.name_any());
    context.ledger().forget(&volume.name_any());
    finalizer::remove(volumes, volume, labels::VOLUME_FINALIZER).await?;
    Ok(true)
}

async fn reason_to_keep(
    volume: &CStorVolume,
    definition: Definition,
    context: &Context,
) -> Result<Option<Reason>, Error> {
    let name = volume.name_any();
    let mut persistent = Vec::new();
    for cached in context.persistent_volumes_for(&name) {
        // The cache may not show yet that it is released.
        persistent.extend(api::get(&Api::<PersistentVolume>::all(context.client.clone()), &cached.name_any()).await?);
    }
    let has_snapshots = usage::snapshots(volume).is_none_or(|all| all.values().any(|one| one["state"] != "deleting"))
        || contents::of_volume(&context.client, &name).await?.iter().any(|content| !content.is_member);
    let needs_it = |one: &PersistentVolume| needs_its_volume(one) || reclaim::is_copy(one, volume);
    // A provisioner has deleted it for good, so it would go anyway.
    let is_reclaimed = !volume.annotations().contains_key(KEPT)
        && (is_set(volume, SNAPSHOTS_ONLY) || persistent.iter().any(|one| !needs_it(one)))
        && !has_snapshots;
    match definition {
        _ if is_reclaimed => {}
        Definition::Terminating => return Ok(Some(Reason::Definition)),
        Definition::Forbidden if !is_set(volume, labels::FORCE_DELETE) => {
            return Ok(Some(Reason::UnreadableDefinition));
        }
        _ if lost::is_namespace_terminating(context).await? => return Ok(Some(Reason::Namespace)),
        _ => {}
    }
    if is_set(volume, labels::FORCE_DELETE) {
        return Ok(None);
    }
    if let Some(needing) = persistent.iter().find(|one| needs_it(one)) {
        return Ok(Some(Reason::PersistentVolume(needing.name_any())));
    }
    if let Some(claim) = binding::remaining_claim(volume, context).await? {
        return Ok(Some(Reason::Claim(claim)));
    }
    if kept::is_running(volume) {
        return Ok(Some(Reason::Kept));
    }
    Ok(has_snapshots.then_some(Reason::Snapshots))
}

/// Leaves the replicas in their pools, and the target running for the pods that use it.
async fn abandon(volume: &CStorVolume, reason: &Reason, context: &Context) -> Result<(), Error> {
    orphans::record(volume, context).await?;
    let note = format!(
        "the data was not deleted, because {reason}; `kubectl ballast adopt` brings the volume back, and `kubectl \
         ballast adopt {} --purge` deletes it",
        volume.name_any()
    );
    context.publish_event(volume, true, "Orphaned", &note).await;
    let dependents = ListParams::default().labels(&format!("{}={}", labels::PERSISTENT_VOLUME, volume.name_any()));
    lost::disown(context.own::<Deployment>(), &dependents, volume).await?;
    lost::disown(context.own::<Service>(), &dependents, volume).await?;
    lost::disown(context.own::<ConfigMap>(), &dependents, volume).await?;
    lost::disown(context.own::<EndpointSlice>(), &dependents, volume).await?;
    lost::disown(context.own::<PersistentVolumeClaim>(), &dependents, volume).await?;
    let certificate = ListParams::default().fields(&format!("metadata.name={}-tls", objects::target_name(volume)));
    lost::disown(context.own::<Secret>(), &certificate, volume).await?;
    let replicas = context.own::<CStorVolumeReplica>();
    for replica in api::list(&replicas, &dependents).await? {
        api::delete(&replicas, &replica.name_any()).await?;
        finalizer::remove(&replicas, &replica, labels::REPLICA_FINALIZER).await?;
    }
    Ok(())
}

/// Deletes the target first, then the replicas. Deletions in unreachable pools are deferred.
async fn delete(volume: &CStorVolume, context: &Context) -> Result<(), Error> {
    share::remove(volume, context).await?;
    api::delete(&context.own::<Deployment>(), &objects::target_name(volume)).await?;
    let replicas = list_replicas(volume, context).await?;
    let deletions = replicas.iter().map(|replica| removal::delete_replica(volume, replica, &replicas, context));
    futures_util::future::try_join_all(deletions).await?;
    removal::release_kept_replicas(volume, context).await?;
    orphans::forget(volume, context).await?;
    api::delete(&context.own::<ConfigMap>(), &objects::target_name(volume)).await?;
    Ok(api::delete(&context.own::<Service>(), &volume.name_any()).await?)
}
