//! Expands a standby's PVC when its source has grown.

use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::quantity::parse_bytes;
use ballast_api::size::exact_quantity;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use kube::api::{Patch, PatchParams};
use serde_json::json;

use super::binding;
use super::members::Member;
use crate::controllers::context::Context;
use crate::controllers::error::Error;

pub(super) fn requested(claim: &PersistentVolumeClaim) -> u64 {
    let size = claim.spec.as_ref().and_then(|spec| spec.resources.as_ref()?.requests.as_ref()?.get("storage"));
    size.and_then(|size| parse_bytes(&size.0).ok()).unwrap_or(0)
}

pub(super) fn capacity(volume: &CStorVolume) -> u64 {
    parse_bytes(&volume.spec.capacity).unwrap_or(0)
}

pub(super) async fn expand(context: &Context, member: &Member, bytes: u64) -> Result<(), Error> {
    let Member { claim, volume, .. } = member;
    let (name, size) = (claim.name_any(), exact_quantity(bytes));
    if requested(claim) < bytes {
        let class = binding::class(context, binding::class_name(claim)).await?;
        if class.allow_volume_expansion != Some(true) {
            return Err(Error::Blocked(format!(
                "the source of PVC {name} has grown to {size}; set allowVolumeExpansion in StorageClass {}",
                class.name_any()
            )));
        }
        let spec = json!({"resources": {"requests": {"storage": size}}});
        let patch = Patch::Merge(json!({"metadata": {"resourceVersion": claim.resource_version()}, "spec": spec}));
        context.beside::<PersistentVolumeClaim>(claim).patch(&name, &PatchParams::default(), &patch).await?;
    }
    // The quota has admitted the size. The resizer may wait for a node to finish an earlier expansion, and no node
    // mounts a standby.
    if capacity(volume) < bytes {
        let patch = json!({"metadata": {"resourceVersion": volume.resource_version()}, "spec": {"capacity": size}});
        context.own::<CStorVolume>().patch(&volume.name_any(), &PatchParams::default(), &Patch::Merge(patch)).await?;
    }
    Ok(())
}
