//! Expands the file systems of the NFS servers on this node. The kubelet does not, because their
//! PersistentVolumes never change.

use std::convert::Infallible;
use std::time::Duration;

use ballast_api::k8s::records::Record as _;
use ballast_api::k8s::{CStorVolume, quantity};
use ballast_share::handle::is_server_user;
use ballast_share::records::Expanded;
use futures_util::future::join_all;
use kube::api::{Api, Patch, PatchParams};
use serde_json::json;
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::node::catalog::call;
use crate::node::error::{Fault, Result};
use crate::node::request::VolumeId;
use crate::node::runner::Runner;
use crate::node::volume::expand;

const POLL: Duration = Duration::from_secs(10);
/// After this time, a volume that hangs no longer holds up the others.
const EXPAND_TIMEOUT: Duration = Duration::from_secs(60);

pub(in crate::node) async fn expand_servers(volumes: Api<CStorVolume>, runner: &Runner) -> Infallible {
    loop {
        sleep(POLL).await;
        let sessions = runner.inspect("/nfs/servers", |host| host.sessions(None)).await.unwrap_or_default();
        let served =
            sessions.iter().filter(|session| session.logged_in && session.is_csi() && is_server_user(&session.user));
        let expand = async |volume: VolumeId| {
            let result = timeout(EXPAND_TIMEOUT, expand_if_grown(&volumes, runner, &volume)).await;
            if let Err(error) = result.unwrap_or_else(|_| Err(Fault::Timeout("the expansion".into()))) {
                warn!(volume = volume.as_str(), %error, "cannot expand a shared volume");
            }
        };
        let served: Vec<VolumeId> = served.map(|session| session.volume.clone()).collect();
        join_all(served.into_iter().map(expand)).await;
    }
}

async fn expand_if_grown(volumes: &Api<CStorVolume>, runner: &Runner, id: &VolumeId) -> Result<()> {
    let Some(volume) = call(volumes.get_opt(id.as_str())).await? else { return Ok(()) };
    let size = volume.status.as_ref().and_then(|status| quantity::parse_bytes(&status.capacity).ok());
    let done = Expanded::read(&volume).ok().flatten().unwrap_or_default();
    let Some(size) = size.filter(|size| *size > done.0) else { return Ok(()) };
    let expansion = runner.change("expand", id.clone(), move |host, _, id| expand::expand_mounted(host, id, size));
    if expansion.await?.is_some() {
        let patch = Patch::Merge(json!({ "metadata": { "annotations": { Expanded::KEY: size.to_string() } } }));
        call(volumes.patch(id.as_str(), &PatchParams::default(), &patch)).await?;
    }
    Ok(())
}
