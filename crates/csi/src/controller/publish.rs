//! Publishing and unpublishing: deciding which nodes may use a volume, and enforcing it.

use std::collections::HashMap;
use std::net::SocketAddr;

use ballast_api::attachment::{ReplaceRequest, VersionRequest};
use ballast_api::k8s::attachments::{REVOKING, TARGET_STOPPED};
use ballast_api::k8s::conditions::causes;
use ballast_api::k8s::config::{Config, VolumeSettings};
use ballast_api::k8s::records::{Record as _, is_set};
use ballast_api::k8s::{CStorVolume, frontend, labels};
use ballast_api::{Cause, Frontend, nvme};
use ballast_share::handle::{self, SERVER_USER_PREFIX, is_server_user};
use ballast_share::records::Clients;
use k8s_openapi::api::core::v1::Node;
use kube::{Api, ResourceExt as _};
use tonic::{Code, Status};

use super::cluster::{Cluster, get, retry, waiting};
use super::records::{Publication, Published, check_attachable, check_present, read, read_or_empty, volume_id};
use super::{keep, share};
use crate::attachment::{Attachment, CHAP_USER_PREFIX};
use crate::capability::{Capability, required};
use crate::proto::{ControllerPublishVolumeRequest, ControllerUnpublishVolumeRequest};

/// The target's limit.
const MAX_NODES: usize = 32;

/// Returns the publish context.
pub(super) async fn publish(
    cluster: &Cluster,
    request: ControllerPublishVolumeRequest,
) -> Result<HashMap<String, String>, Status> {
    let (name, is_server) = handle::split(required("volume_id", &request.volume_id)?);
    let node = required("node_id", &request.node_id)?;
    let capability = Capability::parse(request.volume_capability.as_ref())?;
    if get(&Api::<Node>::all(cluster.client.clone()), node).await?.is_none() {
        return Err(Status::not_found(format!("node {node:?} does not exist")));
    }
    let read_only = request.readonly || capability.read_only();
    if capability.is_shared() && !is_server {
        return Ok(share::publish(cluster, name, node, read_only).await?.to_context());
    }
    let prefix = if is_server { SERVER_USER_PREFIX } else { CHAP_USER_PREFIX };
    let chap_user = format!("{prefix}{}", uuid::Uuid::new_v4().simple());
    let wanted = Publication::new(chap_user, capability.multi_node() && !is_server, read_only);
    Ok(attach(cluster, name, node, &wanted).await?.to_context())
}

async fn attach(cluster: &Cluster, name: &str, node: &str, wanted: &Publication) -> Result<Attachment, Status> {
    let chap_user = cluster.update(name, |volume| admit(volume, name, node, wanted)).await?;
    let (volume, mut secrets) = retry(|| enforce(cluster, name)).await?;
    let chap_secret =
        secrets.remove(&chap_user).ok_or_else(|| Status::aborted("the volume was unpublished concurrently"))?;
    if let Err(error) = keep::refresh_labels(cluster, &volume).await {
        tracing::warn!(volume = name, %error, "cannot record the PVC's labels for an undelete");
    }
    let is_nvme = frontend::current(&volume) == Frontend::Nvme;
    Ok(Attachment {
        portal: target(&volume, if is_nvme { nvme::PORT } else { labels::ISCSI_PORT })?,
        target: frontend::current_name(&volume),
        serial: volume_id(&volume)?.to_string(),
        chap_user,
        chap_secret,
        read_only: wanted.read_only,
        needs_multipath: is_nvme && has_standby(&volume),
    })
}

fn has_standby(volume: &CStorVolume) -> bool {
    Config::parse(volume.annotations().get(labels::CONFIG).map_or("", String::as_str))
        .and_then(|config| VolumeSettings::from_config(&config))
        .is_ok_and(|settings| settings.target_replicas > 1)
}

/// Records the node, and returns its CHAP user.
fn admit(volume: &mut CStorVolume, name: &str, node: &str, wanted: &Publication) -> Result<String, Status> {
    let is_server = is_server_user(&wanted.chap_user);
    match share::check_no_clients(volume) {
        Ok(()) => check_attachable(volume)?,
        // A revert waits for the clients to unmount, and they need the server for that.
        Err(_) if is_server => check_present(volume)?,
        Err(status) => return Err(status),
    }
    let mut published: Published = read_or_empty(volume)?;
    if let Some(existing) = published.nodes.get(node).filter(|found| is_server_user(&found.chap_user) == is_server) {
        if existing.fence.is_some() {
            return Err(Status::failed_precondition(format!(
                "node {node} was fenced from volume {name}, and must be detached first"
            )));
        }
        if (existing.multi_node, existing.read_only) != (wanted.multi_node, wanted.read_only) {
            return Err(Status::already_exists(format!(
                "volume {name} is published to {node} with another access mode"
            )));
        }
        return Ok(existing.chap_user.clone());
    }
    if let Some((other, _)) = published.nodes.iter().find(|(_, other)| !(other.multi_node && wanted.multi_node)) {
        return Err(Status::failed_precondition(format!("volume {name} is still published to node {other}")));
    }
    if published.nodes.len() >= MAX_NODES {
        return Err(Status::resource_exhausted(format!("volume {name} is already published to {MAX_NODES} nodes")));
    }
    volume.annotations_mut().remove(TARGET_STOPPED);
    // The operator may have missed the moment between a detach and this attach.
    volume.spec.iqn = Some(frontend::next_name(volume));
    published.nodes.insert(node.to_owned(), wanted.clone());
    published.write(volume);
    Ok(wanted.chap_user.clone())
}

pub(super) async fn unpublish(cluster: &Cluster, request: ControllerUnpublishVolumeRequest) -> Result<(), Status> {
    let (name, is_server) = handle::split(required("volume_id", &request.volume_id)?);
    let revoke = async {
        if cluster.update(name, |volume| remove(volume, &request.node_id, is_server)).await? {
            retry(|| revoke_or_defer(cluster, name)).await?;
        }
        Ok::<(), Status>(())
    };
    match revoke.await {
        Err(status) if status.code() == Code::NotFound => Ok(()),
        result => result,
    }
}

/// Removes a node from the records, or all nodes if `node` is empty. Returns whether the target must be told.
fn remove(volume: &mut CStorVolume, node: &str, is_server: bool) -> Result<bool, Status> {
    let is_meant = |name: &str| node.is_empty() || name == node;
    let mut clients = read::<Clients>(volume)?;
    if let Some(clients) = clients.as_mut().filter(|clients| !is_server && clients.nodes().any(is_meant)) {
        clients.remove(is_meant);
        clients.write(volume);
        return Ok(false);
    }
    let Some(mut published) = read::<Published>(volume)? else { return Ok(false) };
    let removed =
        published.nodes.extract_if(.., |name, one| is_meant(name) && is_server_user(&one.chap_user) == is_server);
    for (name, publication) in removed {
        // An older controller may have admitted the node without removing this.
        volume.annotations_mut().remove(TARGET_STOPPED);
        if let Some(clients) = clients.as_mut().filter(|_| publication.fence.is_some()) {
            clients.expire(&name);
            clients.write(volume);
        }
    }
    published.write(volume);
    // Even if the node was not listed: an earlier call may have stopped right here.
    Ok(true)
}

/// Enforces the record, or leaves that to the operator if the target's pod cannot start. Either way
/// no other node gets a secret before the record is enforced, because publishing enforces it too.
async fn revoke_or_defer(cluster: &Cluster, name: &str) -> Result<(), Status> {
    if is_set(&cluster.live(name).await?, TARGET_STOPPED) {
        return Ok(());
    }
    let Err(status) = enforce(cluster, name).await else { return Ok(()) };
    let defer = |volume: &mut CStorVolume| {
        let cannot_start =
            |cause| matches!(cause, Cause::PodUnschedulable | Cause::PodRefused | Cause::ImageUnavailable);
        if !volume.status.as_ref().is_some_and(|status| causes(&status.conditions).any(cannot_start)) {
            return Err(status.clone());
        }
        volume.annotations_mut().insert(REVOKING.to_owned(), String::from("true"));
        Ok(())
    };
    cluster.update(name, defer).await
}

/// Makes the target admit exactly the recorded nodes. Returns their secrets by CHAP user.
///
/// The record is read after the target's version, as [`ballast_api::k8s::attachments`] requires.
async fn enforce(cluster: &Cluster, name: &str) -> Result<(CStorVolume, HashMap<String, String>), Status> {
    let volume = cluster.live(name).await?;
    let endpoint = target(&volume, labels::TARGET_CONTROL_PORT)?.to_string();
    let id = volume_id(&volume)?.to_bytes();
    let not_ready = |status: Status| waiting(&volume, &format!("has no ready target ({})", status.message()));
    let version = cluster
        .data_plane
        .attachments_version(&endpoint, VersionRequest { volume: id.clone() })
        .await
        .map_err(not_ready)?;
    let published: Published = read_or_empty(&cluster.live(name).await?)?;
    let users = published.users();
    let secrets = cluster
        .data_plane
        .replace_attachments(&endpoint, ReplaceRequest { volume: id, version, users })
        .await
        .map_err(not_ready)?;
    Ok((volume, secrets))
}

fn target(volume: &CStorVolume, port: u16) -> Result<SocketAddr, Status> {
    let ip = volume.spec.target_ip.as_ref().and_then(|ip| ip.parse().ok());
    Ok(SocketAddr::new(ip.ok_or_else(|| waiting(volume, "has no target Service yet"))?, port))
}
