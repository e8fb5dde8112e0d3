//! Carries out a failover that has been decided. Every step can be repeated.

use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::attachments::{DRIVER, Fence, Publication, Published};
use ballast_api::k8s::records::Record as _;
use ballast_share::handle;
use ballast_share::records::Clients;
use data_encoding::HEXLOWER;
use futures_util::future::try_join_all;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::storage::v1::VolumeAttachment;
use kube::api::{DeleteParams, Preconditions};
use kube::{Api, ResourceExt as _};
use serde_json::json;
use sha2::{Digest as _, Sha256};

use super::{nfs, node};
use crate::context::Context;
use crate::error::Error;
use crate::{api, attachments};

/// One attachment that a fence names.
enum Attachment<'a> {
    Iscsi { volume: CStorVolume, user: &'a str },
    Nfs { volume: CStorVolume, client: &'a str },
}

impl Attachment<'_> {
    /// The handle that Kubernetes knows it by.
    fn handle(&self) -> String {
        match self {
            Self::Iscsi { volume, user } => handle::of_attachment(&volume.name_any(), user),
            Self::Nfs { volume, .. } => volume.name_any(),
        }
    }

    async fn enforce(&self, context: &Context) -> Result<(), Error> {
        match self {
            Self::Iscsi { volume, .. } => attachments::enforce(volume, context).await.map(drop),
            Self::Nfs { volume, client } => nfs::confirm_fence(volume, client, context).await,
        }
    }
}

/// Records the fence and carries it out, unless one of its attachments has ended since it was decided.
pub(super) async fn start(node: &str, fence: &Fence, context: &Context) -> Result<(), Error> {
    let attached = still_attached(node, fence, context).await?;
    if attached.len() == fence.volumes.len() + fence.shares.len() {
        carry_out(node, fence, &attached, context).await
    } else {
        Ok(())
    }
}

/// Continues a failover that the watch cache shows as unfinished.
pub(super) async fn resume(node: &str, fence: &Fence, context: &Context) -> Result<(), Error> {
    let attached = still_attached(node, fence, context).await?;
    if attached.is_empty() { Ok(()) } else { carry_out(node, fence, &attached, context).await }
}

/// The fence's attachments that still exist. Another one has been detached, and its volume may have been
/// attached again since.
async fn still_attached<'a>(node: &str, fence: &'a Fence, context: &Context) -> Result<Vec<Attachment<'a>>, Error> {
    let api: Api<CStorVolume> = api::namespaced(&context.client, &context.options.namespace);
    let mut attached = Vec::new();
    for (name, user) in &fence.volumes {
        let Some(volume) = api.get_opt(name).await? else { continue };
        let is_same = |publication: &Publication| publication.chap_user == *user;
        if Published::read(&volume)?.unwrap_or_default().nodes.get(node).is_some_and(is_same) {
            attached.push(Attachment::Iscsi { volume, user });
        }
    }
    for (name, client) in &fence.shares {
        let Some(volume) = api.get_opt(name).await? else { continue };
        if Clients::read(&volume)?.unwrap_or_default().node_with_id(client) == Some(node) {
            attached.push(Attachment::Nfs { volume, client });
        }
    }
    Ok(attached)
}

async fn carry_out(node: &str, fence: &Fence, attached: &[Attachment<'_>], context: &Context) -> Result<(), Error> {
    for attachment in attached {
        record(node, fence, attachment, context).await?;
    }
    let revocations: Vec<_> = attached.iter().map(|attachment| attachment.enforce(context)).collect();
    try_join_all(revocations).await?;
    for (pod, uid) in &fence.pods {
        delete_pod(node, pod, uid, context).await?;
    }
    // Enforcing may have taken long, and a new attachment must not be released.
    let handles: Vec<String> = still_attached(node, fence, context).await?.iter().map(Attachment::handle).collect();
    node::forget_mounts(node, &handles, context).await?;
    for volume in &handles {
        // The name that Kubernetes' attach/detach controller gives it.
        let name = format!("csi-{}", HEXLOWER.encode(&Sha256::digest(format!("{volume}{DRIVER}{node}"))));
        api::delete(&Api::<VolumeAttachment>::all(context.client.clone()), &name).await?;
    }
    node::evict_csi_controller(node, context).await
}

/// Adds the fence to the node's attachment. Fails if the object has changed since it was read.
async fn record(node: &str, fence: &Fence, attachment: &Attachment<'_>, context: &Context) -> Result<(), Error> {
    let (volume, annotations) = match attachment {
        Attachment::Iscsi { volume, .. } => {
            let mut published = Published::read(volume)?.unwrap_or_default();
            let Some(publication) = published.nodes.get_mut(node).filter(|found| found.fence.is_none()) else {
                return Ok(());
            };
            publication.fence = Some(fence.clone());
            (volume, json!({ Published::KEY: json!(published).to_string() }))
        }
        Attachment::Nfs { volume, .. } => {
            let mut clients = Clients::read(volume)?.unwrap_or_default();
            if !clients.fence(node, fence) {
                return Ok(());
            }
            (volume, json!({ Clients::KEY: json!(clients).to_string() }))
        }
    };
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
