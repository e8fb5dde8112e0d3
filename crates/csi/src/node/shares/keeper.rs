//! Keeps the node logged in to a volume's server, wherever that runs.

use std::sync::Arc;
use std::time::Duration;

use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::records::Record as _;
use ballast_share::LOGIN_PORT;
use ballast_share::login::{Login, LoginError};
use ballast_share::records::Clients;
use kube::Api;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::{info, warn};

use crate::attachment::Grant;
use crate::node::catalog::call;
use crate::node::error::Result;
use crate::node::request::VolumeId;
use crate::node::runner::Runner;
use crate::node::volume::nfs;

const RETRY: Duration = Duration::from_millis(300);
/// How often a node that cannot log in checks whether it still may.
const REVOCATION_POLL: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Link {
    Up,
    /// With the latest error.
    Down(String),
}

/// Its tasks end when it is dropped.
pub(super) struct Keeper {
    pub(super) grant: Grant,
    pub(super) link: watch::Receiver<Link>,
    _tasks: JoinSet<()>,
}

impl Keeper {
    pub(super) fn spawn(volumes: Api<CStorVolume>, runner: Arc<Runner>, volume: VolumeId, grant: Grant) -> Self {
        let (sender, link) = watch::channel(Link::Down(String::from("no response yet")));
        let mut tasks = JoinSet::new();
        tasks.spawn(stay_logged_in(volume.clone(), grant.clone(), sender));
        let (own, state) = (grant.clone(), link.clone());
        tasks.spawn(async move {
            loop {
                sleep(REVOCATION_POLL).await;
                let is_down = *state.borrow() != Link::Up;
                if is_down && let Err(error) = abort_if_revoked(&volumes, &runner, &volume, &own).await {
                    warn!(volume = volume.as_str(), %error, "cannot check whether the volume is still published");
                }
            }
        });
        Self { grant, link, _tasks: tasks }
    }
}

async fn stay_logged_in(volume: VolumeId, grant: Grant, link: watch::Sender<Link>) {
    loop {
        let session = async {
            let mut login = Login::open((grant.server, LOGIN_PORT).into(), &grant.secret).await?;
            info!(volume = volume.as_str(), "logged in to the NFS server");
            link.send_replace(Link::Up);
            loop {
                login.heartbeat().await?;
            }
        };
        let Err::<std::convert::Infallible, LoginError>(error) = session.await;
        if link.send_replace(Link::Down(error.to_string())) == Link::Up {
            warn!(volume = volume.as_str(), %error, "lost the NFS server");
        }
        sleep(RETRY).await;
    }
}

pub(super) async fn is_revoked(volumes: &Api<CStorVolume>, volume: &VolumeId, grant: &Grant) -> Result<bool> {
    let object = call(volumes.get_opt(volume.as_str())).await?;
    let clients = object.as_ref().map(Clients::read).transpose()?.flatten().unwrap_or_default();
    Ok(clients.node_with(&grant.secret).is_none())
}

/// After a forced detach, the node's pods would wait for the server for ever, and could not be killed.
async fn abort_if_revoked(volumes: &Api<CStorVolume>, runner: &Runner, volume: &VolumeId, grant: &Grant) -> Result<()> {
    if !is_revoked(volumes, volume, grant).await? {
        return Ok(());
    }
    warn!(volume = volume.as_str(), "the volume is no longer published here; failing its NFS requests");
    let id = volume.clone();
    runner.inspect(&format!("/nfs/abort/{}", volume.as_str()), move |host| nfs::abort(host, &id)).await
}
