//! Probes and fences a node that mounts a shared volume. The volume's NFS server enforces that fence.

use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::records::Record as _;
use ballast_share::LOGIN_PORT;
use ballast_share::probe::ClientState;
use ballast_share::records::Server;
use kube::ResourceExt as _;

use crate::context::Context;
use crate::error::Error;

/// Does not wait for a server that died with the node, because that would delay the server's own failover.
pub(super) async fn is_alive(name: &str, client: &str, context: &Context) -> Result<bool, Error> {
    let volume = context.cached(&context.volumes, name).ok_or_else(|| Error::NotYet(format!("{name} is gone")))?;
    match probe(&volume, client, context).await? {
        ClientState::Alive => Ok(true),
        ClientState::Silent | ClientState::Fenced => Ok(false),
        _ => Err(Error::NotYet(format!("the NFS server of {name} cannot tell whether the node is alive"))),
    }
}

/// Fails until the server has applied the recorded fence.
pub(super) async fn confirm_fence(volume: &CStorVolume, client: &str, context: &Context) -> Result<(), Error> {
    match probe(volume, client, context).await? {
        ClientState::Fenced => Ok(()),
        _ => Err(Error::NotYet(format!("the NFS server of {} has not confirmed the fence", volume.name_any()))),
    }
}

async fn probe(volume: &CStorVolume, client: &str, context: &Context) -> Result<ClientState, Error> {
    let no_address = || Error::NotYet(format!("the NFS server of {} has no address yet", volume.name_any()));
    let address = Server::read(volume)?.and_then(|server| server.address).ok_or_else(no_address)?;
    Ok(context.processes.probe_nfs_client((address, LOGIN_PORT).into(), client).await?)
}
