//! Who may hold a volume, and when nothing else can write to it.

use std::collections::HashMap;

use ballast_api::k8s::attachments::{Published, REVOKING};
use ballast_api::k8s::records::{Record as _, is_set};
use ballast_api::k8s::undelete::is_live_or_kept;
use ballast_api::k8s::{CStorVolume, VolumeRevert, labels};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::VolumeAttachment;
use kube::api::{ListParams, Patch, PatchParams};
use kube::{Api, ResourceExt as _};
use serde_json::Value;

use crate::controllers::context::Context;
use crate::controllers::error::Error;
use crate::controllers::volumes::Bound;
use crate::job::object::{KIND, Kind, VOLUME};
use crate::job::state::phase;
use crate::model::created;
use crate::model::revert::{HOLDER, Plan, Source, Stage, hold, is_active, is_held_by, is_incomplete, release};

const PODS_SHOWN: usize = 5;

pub(super) async fn apply(context: &Context, volume: &CStorVolume, patch: Value) -> Result<CStorVolume, Error> {
    Ok(context.own().patch(&volume.name_any(), &PatchParams::default(), &Patch::Merge(patch)).await?)
}

/// The held volumes that match a label selector, except those that have been deleted for good.
async fn list(context: &Context, selector: &str) -> Result<Vec<CStorVolume>, Error> {
    let mut all = context.own::<CStorVolume>().list(&ListParams::default().labels(selector)).await?.items;
    all.retain(is_live_or_kept);
    Ok(all)
}

/// The volume that a revert holds. A retained or kept volume must be undone also when its PVC is gone.
pub(super) async fn find(context: &Context, revert: &VolumeRevert) -> Result<Option<CStorVolume>, Error> {
    let all = list(context, &format!("{HOLDER}={}", revert.uid().unwrap_or_default())).await?;
    Ok(all.into_iter().find(|volume| is_held_by(volume, revert)))
}

/// Fails if the volume has changed since it was read.
pub(super) async fn set_stage(
    context: &Context,
    revert: &VolumeRevert,
    volume: &mut CStorVolume,
    plan: &mut Plan,
    stage: Stage,
) -> Result<(), Error> {
    plan.stage = stage;
    *volume = apply(context, volume, hold(volume, revert, Some((plan, context.services.now())))).await?;
    Ok(())
}

/// `Waiting` while a volume is partly reverted to this stored backup.
pub(in crate::controllers) async fn check_not_a_source(
    context: &Context,
    at: &str,
    stored_name: &str,
) -> Result<(), Error> {
    for volume in list(context, HOLDER).await? {
        if let Ok(Some(Plan { source: Source::Backup { location, name }, .. })) = Plan::read(&volume)
            && location == at
            && name == stored_name
        {
            return Err(Error::Waiting(format!("the revert of volume {} still needs this backup", volume.name_any())));
        }
    }
    Ok(())
}

/// Reverts of one PVC run one at a time, oldest first. `volume` must have been read before this call.
pub(super) async fn check_turn(context: &Context, revert: &VolumeRevert, volume: &CStorVolume) -> Result<(), Error> {
    let order = |revert: &VolumeRevert| (created(revert), revert.name_any());
    let goes_first = |other: &&VolumeRevert| {
        let is_older = other.spec.claim_name == revert.spec.claim_name && order(other) < order(revert);
        is_active(other) && (is_older || is_held_by(volume, other))
    };
    let all = context.beside::<VolumeRevert>(revert).list(&ListParams::default()).await?;
    match all.iter().find(goes_first) {
        Some(other) => Err(Error::Waiting(format!("waiting for VolumeRevert {}", other.name_any()))),
        None => Ok(()),
    }
}

fn is_alive(pod: &Pod) -> bool {
    !matches!(phase(pod), "Succeeded" | "Failed")
}

/// `Waiting` until the volume has no attachment, and the last node has lost its access.
pub(super) async fn check_detached(
    context: &Context,
    claim: &PersistentVolumeClaim,
    Bound { persistent, volume }: &Bound,
) -> Result<(), Error> {
    let published = Published::read(volume).map_err(|error| Error::Blocked(error.to_string()))?;
    if published.is_none_or(|published| published.nodes.is_empty()) && !is_set(volume, REVOKING) {
        // The record is cleared first. The VolumeAttachment stays until the target has ended the sessions.
        let all = Api::<VolumeAttachment>::all(context.client.clone()).list(&ListParams::default()).await?;
        if all.iter().all(|attachment| attachment.spec.source.persistent_volume_name != persistent.metadata.name) {
            return Ok(());
        }
    }
    let (name, users) = (claim.name_any(), users(context, claim).await?);
    Err(Error::Waiting(if users.is_empty() {
        format!("waiting until Kubernetes has detached PVC {name}")
    } else {
        format!("waiting until PVC {name} is detached; stop the pods that use it: {}", users.join(", "))
    }))
}

/// Like [`check_detached`], but also for an in-tree volume, which has no attachment.
pub(in crate::controllers) async fn check_unused(
    context: &Context,
    claim: &PersistentVolumeClaim,
    bound: &Bound,
) -> Result<(), Error> {
    match users(context, claim).await?.as_slice() {
        [] => check_detached(context, claim, bound).await,
        users => Err(Error::Waiting(format!("stop the pods that use PVC {}: {}", claim.name_any(), users.join(", ")))),
    }
}

/// The names of some pods that use the PVC and have not ended.
async fn users(context: &Context, claim: &PersistentVolumeClaim) -> Result<Vec<String>, Error> {
    let name = claim.name_any();
    let uses_claim = |pod: &&Pod| {
        let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        volumes.filter_map(|volume| volume.persistent_volume_claim.as_ref()).any(|source| source.claim_name == name)
    };
    let pods = context.beside::<Pod>(claim).list(&ListParams::default()).await?;
    let users = pods.iter().filter(uses_claim).filter(|pod| is_alive(pod));
    Ok(users.take(PODS_SHOWN).map(|pod| pod.name_any()).collect())
}

/// `Waiting` while a target could fence a Job, or the pod of an earlier Job could write.
pub(super) async fn check_no_writer(context: &Context, volume: &str) -> Result<(), Error> {
    let pods = async |selector: String| context.own::<Pod>().list(&ListParams::default().labels(&selector)).await;
    let earlier = pods(format!("{KIND}={},{VOLUME}={volume}", Kind::Revert.as_str())).await?;
    if let Some(pod) = earlier.iter().find(|pod| is_alive(pod)) {
        return Err(Error::Waiting(format!("waiting for pod {} of an earlier revert to terminate", pod.name_any())));
    }
    // A pod on a dead node never terminates. Should its target return, it admits no initiator.
    let now = context.services.now();
    let may_run = |pod: &Pod| is_alive(pod) && pod.metadata.deletion_timestamp.as_ref().is_none_or(|end| end.0 > now);
    let targets = format!("{}=cstor-target,{}={volume}", labels::TARGET, labels::PERSISTENT_VOLUME);
    let deployment = context.own::<Deployment>().get_opt(&format!("{volume}-target")).await?;
    if deployment.is_some() || pods(targets).await?.iter().any(may_run) {
        return Err(Error::Waiting(String::from("waiting for the volume's target to stop")));
    }
    Ok(())
}

/// Releases the unchanged volumes of reverts that have failed or were deleted. `held` must have been
/// read before `reverts`, which is by uid.
pub(in crate::controllers) async fn release_abandoned(
    context: &Context,
    held: &[CStorVolume],
    reverts: &HashMap<String, VolumeRevert>,
) -> Result<(), Error> {
    for volume in held.iter().filter(|volume| !is_incomplete(volume)) {
        if !volume.labels().get(HOLDER).and_then(|uid| reverts.get(uid)).is_some_and(is_active) {
            apply(context, volume, release(volume, None, context.services.now())).await?;
        }
    }
    Ok(())
}
