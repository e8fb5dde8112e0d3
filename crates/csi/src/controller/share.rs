//! Publishes a shared file volume: records the node as a client of the volume's NFS server.
//!
//! The operator runs the server while there are clients, and the server reads the record.

use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::records::Record as _;
use ballast_share::handle::is_server_user;
use ballast_share::login::Secret;
use ballast_share::records::{Clients, Expanded, Refusal, Server};
use kube::ResourceExt as _;
use tonic::Status;

use super::cluster::{Cluster, retry, waiting};
use super::records::{Published, check_attachable, read_or_empty};
use crate::attachment::Grant;

pub(super) async fn publish(cluster: &Cluster, name: &str, node: &str, read_only: bool) -> Result<Grant, Status> {
    // A node keeps only a few secrets, so an attempt that may still time out does not add one.
    cluster.update(name, |volume| admit(volume, node, read_only, None)).await?;
    let server = retry(|| async {
        let volume = cluster.live(name).await?;
        read_or_empty::<Server>(&volume)?.address.ok_or_else(|| waiting(&volume, "has no NFS Service yet"))
    });
    let (server, secret) = (server.await?, Secret::generate());
    cluster.update(name, |volume| admit(volume, node, read_only, Some(&secret))).await?;
    Ok(Grant { server, secret, read_only })
}

fn admit(volume: &mut CStorVolume, node: &str, read_only: bool, secret: Option<&Secret>) -> Result<(), Status> {
    check_attachable(volume)?;
    let name = volume.name_any();
    let attached = read_or_empty::<Published>(volume)?.nodes;
    if let Some((other, _)) = attached.iter().find(|(_, one)| !is_server_user(&one.chap_user)) {
        return Err(Status::failed_precondition(format!("volume {name} is still published to node {other}")));
    }
    let mut clients: Clients = read_or_empty(volume)?;
    clients.add(node, read_only, secret).map_err(|refusal| match refusal {
        Refusal::Full => Status::resource_exhausted(format!("volume {name} {refusal}")),
        Refusal::Fenced => Status::failed_precondition(format!("volume {name} {refusal}")),
        _ => Status::already_exists(format!("volume {name} {refusal}")),
    })?;
    clients.write(volume);
    Ok(())
}

/// Refuses a volume that a node uses through its server.
pub(super) fn check_no_clients(volume: &CStorVolume) -> Result<(), Status> {
    let name = volume.name_any();
    match read_or_empty::<Clients>(volume)?.nodes().next() {
        Some(node) => Err(Status::failed_precondition(format!("volume {name} is still published to node {node}"))),
        None => Ok(()),
    }
}

/// Whether a server has the volume attached.
pub(super) fn is_served(volume: &CStorVolume) -> Result<bool, Status> {
    Ok(read_or_empty::<Published>(volume)?.nodes.values().any(|one| is_server_user(&one.chap_user)))
}

/// Fails until the server's file system has this size. A server that starts later expands it first.
pub(super) fn check_expanded(volume: &CStorVolume, bytes: i64) -> Result<(), Status> {
    let expanded = Expanded::read(volume).ok().flatten().unwrap_or_default();
    if is_served(volume)? && expanded.0 < bytes.unsigned_abs() {
        return Err(waiting(volume, "is still being expanded on the node of its NFS server"));
    }
    Ok(())
}
