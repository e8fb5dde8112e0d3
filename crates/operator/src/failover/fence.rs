//! Carries out a failover that has been decided. Every step can be repeated.

use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::attachments::{DRIVER, Fence, Publication, Published};
use ballast_api::k8s::records::Record as _;
use ballast_share::handle;
use futures_util::future::try_join_all;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::storage::v1::VolumeAttachment;
use kube::api::{DeleteParams, Preconditions};
use kube::{Api, ResourceExt as _};
use serde_json::json;
use sha2::{Digest as _, Sha256};

use super::node;
use crate::context::Context;
use crate::error::Error;
use crate::{api, attachments};

/// Records the fence and carries it out, unless one of its attachments has ended since it was decided.
pub(super) async fn start(node: &str, fence: &Fence, context: &Context) -> Result<(), Error> {
    let volumes = still_attached(node, fence, context).await?;
    if volumes.len() == fence.volumes.len() { carry_out(node, fence, volumes, context).await } else { Ok(()) }
}

/// Continues a failover that the watch cache shows as unfinished.
pub(super) async fn resume(node: &str, fence: &Fence, context: &Context) -> Result<(), Error> {
    let volumes = still_attached(node, fence, context).await?;
    if volumes.is_empty() { Ok(()) } else { carry_out(node, fence, volumes, context).await }
}

/// The volumes that still have the attachment which the fence names. Another one has been detached,
/// and may have been attached again since.
async fn still_attached(node: &str, fence: &Fence, context: &Context) -> Result<Vec<CStorVolume>, Error> {
    let api: Api<CStorVolume> = api::namespaced(&context.client, &context.options.namespace);
    let mut volumes = Vec::new();
    for (name, user) in &fence.volumes {
        let Some(volume) = api.get_opt(name).await? else { continue };
        let is_same = |publication: &Publication| publication.chap_user == *user;
        if Published::read(&volume)?.unwrap_or_default().nodes.get(node).is_some_and(is_same) {
            volumes.push(volume);
        }
    }
    Ok(volumes)
}

async fn carry_out(node: &str, fence: &Fence, volumes: Vec<CStorVolume>, context: &Context) -> Result<(), Error> {
    for volume in &volumes {
        record(node, fence, volume, context).await?;
    }
    try_join_all(volumes.iter().map(|volume| attachments::enforce(volume, context))).await?;
    for (pod, uid) in &fence.pods {
        delete_pod(node, pod, uid, context).await?;
    }
    // Enforcing may have taken long, and a new attachment must not be released.
    let attached: Vec<String> = still_attached(node, fence, context).await?.iter().map(|v| v.name_any()).collect();
    let handles: Vec<String> = attached.iter().map(|name| handle::of_attachment(name, &fence.volumes[name])).collect();
    node::forget_mounts(node, &handles, context).await?;
    for volume in &handles {
        // The name that Kubernetes' attach/detach controller gives it.
        let name = format!("csi-{:x}", Sha256::digest(format!("{volume}{DRIVER}{node}")));
        api::delete(&Api::<VolumeAttachment>::all(context.client.clone()), &name).await?;
    }
    node::evict_csi_controller(node, context).await
}

/// Adds the fence to the node's attachment. Fails if the object has changed since it was read.
async fn record(node: &str, fence: &Fence, volume: &CStorVolume, context: &Context) -> Result<(), Error> {
    let mut published = Published::read(volume)?.unwrap_or_default();
    let Some(publication) = published.nodes.get_mut(node).filter(|found| found.fence.is_none()) else { return Ok(()) };
    publication.fence = Some(fence.clone());
    let annotations = json!({ Published::KEY: json!(published).to_string() });
    let patch = json!({ "metadata": { "resourceVersion": volume.resource_version(), "annotations": annotations } });
    let volumes: Api<CStorVolume> = api::namespaced(&context.client, &context.options.namespace);
    api::merge(&volumes, &volume.name_any(), &patch).await?;
    let note = format!("fencing node {node}: its Lease is overdue, and its sessions are silent");
    context.publish_event(volume, true, "NodeFenced", &note).await;
    Ok(())
}

/// Deletes without a grace period, because no kubelet will confirm the deletion.
async fn delete_pod(node: &str, key: &str, uid: &str, context: &Context) -> Result<(), Error> {
    let Some((namespace, name)) = key.split_once('/') else { return Ok(()) };
    let pods: Api<Pod> = api::namespaced(&context.client, namespace);
    let is_fenced = |pod: &Pod| {
        pod.uid().as_deref() == Some(uid)
            && pod.spec.as_ref().is_some_and(|spec| spec.node_name.as_deref() == Some(node))
    };
    let Some(pod) = pods.get_opt(name).await?.filter(is_fenced) else { return Ok(()) };
    let same_pod = Preconditions { uid: Some(uid.to_owned()), resource_version: None };
    match pods.delete(name, &DeleteParams::background().grace_period(0).preconditions(same_pod)).await {
        Err(error) if api::is_code(&error, 404) || api::is_code(&error, 409) => return Ok(()),
        result => _ = result?,
    }
    let note = format!("deleted pod {key}, after node {node} was fenced from its volumes");
    context.publish_event(&pod, true, "FailedOver", &note).await;
    Ok(())
}
