//! Records which PersistentVolume is a volume's own, and notices its loss.

use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::records::{SNAPSHOTS_ONLY, is_set};
use ballast_kubeutil::internal::reclaim::{BOUND_CLAIM, BOUND_TO, is_bound};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use serde_json::json;

use super::usage;
use crate::api;
use crate::context::Context;

fn is_live(volume: &CStorVolume) -> bool {
    volume.metadata.deletion_timestamp.is_none() && !is_set(volume, SNAPSHOTS_ONLY)
}

/// Sets [`BOUND_TO`] and [`BOUND_CLAIM`] on the volumes that have a bound PersistentVolume.
pub(super) async fn record_all(context: &Context) {
    for volume in context.volumes.state().iter().filter(|volume| is_live(volume)) {
        let mut bound = context.persistent_volumes_for(&volume.name_any());
        bound.retain(|one| is_bound(one));
        let recorded = volume.annotations().get(BOUND_TO);
        let own = bound.iter().find(|one| one.metadata.uid.as_ref() == recorded);
        let Some(own) = own.or(bound.first()) else { continue };
        let claim = own.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
        let claim = claim.and_then(|claim| Some(format!("{}/{}", claim.namespace.as_ref()?, claim.name.as_ref()?)));
        if own.metadata.uid.as_ref() == recorded && claim.as_ref() == volume.annotations().get(BOUND_CLAIM) {
            continue;
        }
        let annotations = json!({ BOUND_TO: own.uid(), BOUND_CLAIM: claim });
        let metadata = json!({ "resourceVersion": volume.resource_version(), "annotations": annotations });
        let patch = json!({ "metadata": metadata });
        if let Err(error) = api::merge(&context.own::<CStorVolume>(), &volume.name_any(), &patch).await {
            tracing::debug!(volume = volume.name_any(), %error, "cannot record a PersistentVolume; will retry");
        }
    }
}

/// Whether the volume has had a PersistentVolume, and has none now.
pub(super) fn is_lost(volume: &CStorVolume, context: &Context) -> bool {
    is_live(volume)
        && volume.annotations().contains_key(BOUND_TO)
        && context.persistent_volumes_for(&volume.name_any()).is_empty()
}

/// The namespace and name of the volume's PVC, if that exists and still names the volume.
pub(super) async fn remaining_claim(volume: &CStorVolume, context: &Context) -> kube::Result<Option<String>> {
    let Some((namespace, name)) = usage::claim_of(volume, context) else { return Ok(None) };
    let found = api::get::<PersistentVolumeClaim>(&api::namespaced(&context.client, &namespace), &name).await?;
    let bound =
        found.filter(|found| found.metadata.deletion_timestamp.is_none()).and_then(|found| found.spec?.volume_name);
    Ok((bound == volume.metadata.name).then(|| format!("{namespace}/{name}")))
}
