//! Freezes file systems at the controller's request: the node's side of [`crate::freeze`].

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::records::Record as _;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kube::ResourceExt as _;
use kube::api::{Api, Patch, PatchParams};
use kube::runtime::{WatchStreamExt as _, watcher};
use serde_json::json;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{info, warn};

use super::catalog::call;
use super::error::{Fault, Result};
use super::host::Host;
use super::locks::Locks;
use super::request::VolumeId;
use super::runner::Runner;
use super::volume::freeze;
use crate::freeze::{LIMIT, NODE_LABEL, POLL, PREPARE_LIMIT, Progress, Reply, Request, Step, node_label};

/// For all steps of one request, including those that hang in the kernel.
const REQUEST_LIMIT: Duration = Duration::from_secs(150);
/// The admission policy limits the reply's length.
const MAX_PROBLEM_CHARS: usize = 300;

pub(super) struct Freezer {
    volumes: Api<CStorVolume>,
    runner: Arc<Runner>,
    /// A volume's requests run one after the other.
    turns: Locks,
}

impl Freezer {
    pub(super) fn new(volumes: Api<CStorVolume>, runner: Arc<Runner>) -> Self {
        Self { volumes, runner, turns: Locks::default() }
    }

    pub(super) async fn run(self, node: &str) -> Infallible {
        let recover = |host: &dyn Host| {
            host.thaw_abandoned();
            Ok(())
        };
        if let Err(error) = self.runner.inspect("/freeze", recover).await {
            warn!(%error, "cannot check for frozen file systems");
        }
        let own = watcher::Config::default().labels(&format!("{NODE_LABEL}={}", node_label(node)));
        let mut changes = watcher(self.volumes.clone(), own).default_backoff().applied_objects().boxed();
        // The members of a group share a token.
        let (mut running, mut requests) = (FuturesUnordered::new(), BTreeSet::new());
        loop {
            tokio::select! {
                Some(request) = running.next() => {
                    requests.remove(&request);
                }
                Some(change) = changes.next() => match change {
                    Ok(volume) => {
                        if let (Ok(id), Some(token)) = (VolumeId::parse(&volume.name_any()), unanswered(&volume))
                            && requests.insert((id.clone(), token.clone()))
                        {
                            running.push(self.serve(id, token));
                        }
                    }
                    Err(error) => warn!(%error, "cannot watch for requests to freeze file systems"),
                },
                else => std::future::pending().await,
            }
        }
    }

    /// Returns its arguments.
    async fn serve(&self, id: VolumeId, token: String) -> (VolumeId, String) {
        let steps = async {
            let _turn = self.turns.lock(id.as_str()).lock_owned().await;
            let Err(error) = self.steps(&id, &token).await else { return Ok(()) };
            warn!(volume = id.as_str(), %error, "freeze failed");
            let problem = error.to_string().replace(char::is_control, " ").chars().take(MAX_PROBLEM_CHARS).collect();
            self.reply(&id, &token, Progress::Failed(problem)).await
        };
        let result = timeout(REQUEST_LIMIT, steps).await.unwrap_or_else(|_| Err(Fault::Timeout("the freeze".into())));
        if let Err(error) = result {
            warn!(volume = id.as_str(), %error, "cannot reply to a request for a freeze");
        }
        (id, token)
    }

    async fn steps(&self, id: &VolumeId, token: &str) -> Result<()> {
        // The watch may be behind.
        if call(self.volumes.get_opt(id.as_str())).await?.as_ref().and_then(unanswered).as_deref() != Some(token) {
            return Ok(());
        }
        self.on_host(id, freeze::prepare).await?;
        self.reply(id, token, Progress::Ready).await?;
        let next = timeout(PREPARE_LIMIT + LIMIT, self.step_after(id, token, Step::Prepare)).await;
        if next.map_err(|_| Fault::Timeout("the CSI controller".into()))??.is_none() {
            return Ok(());
        }
        let began = Instant::now();
        let frozen = self.on_host(id, freeze::freeze).await?;
        let release = async {
            self.reply(id, token, Progress::Frozen).await?;
            self.step_after(id, token, Step::Freeze).await
        };
        let released = timeout_at(began + LIMIT, release).await;
        let thawed = self.on_host(id, move |host, id| freeze::thaw(host, id, frozen)).await;
        released.map_err(|_| Fault::Freeze(format!("the file system was thawed at the limit of {LIMIT:?}")))??;
        thawed?;
        info!(volume = id.as_str(), elapsed = ?began.elapsed(), "freeze finished");
        self.reply(id, token, Progress::Thawed).await
    }

    /// Waits until the request changes. `None` means that it is gone.
    async fn step_after(&self, id: &VolumeId, token: &str, current: Step) -> Result<Option<Step>> {
        loop {
            let volume = call(self.volumes.get_opt(id.as_str())).await?;
            let request = volume.as_ref().map(Request::read).transpose()?.flatten();
            let step = request.filter(|request| request.token == token).map(|request| request.step);
            if step != Some(current) {
                return Ok(step);
            }
            sleep(POLL).await;
        }
    }

    async fn reply(&self, id: &VolumeId, token: &str, progress: Progress) -> Result<()> {
        let reply = json!(Reply { token: token.to_owned(), progress }).to_string();
        let patch = Patch::Merge(json!({ "metadata": { "annotations": { Reply::KEY: reply } } }));
        call(self.volumes.patch(id.as_str(), &PatchParams::default(), &patch)).await.map(drop)
    }

    async fn on_host<T: Send + 'static>(
        &self,
        id: &VolumeId,
        work: impl FnOnce(&dyn Host, &VolumeId) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let (key, id) = (format!("/freeze/{}", id.as_str()), id.clone());
        self.runner.inspect(&key, move |host| work(host, &id)).await
    }
}

/// The token of a new request. A plugin that has restarted does not resume one, because its freeze has ended.
fn unanswered(volume: &CStorVolume) -> Option<String> {
    let request = Request::read(volume).ok().flatten().filter(|request| request.step == Step::Prepare)?;
    let reply = Reply::read(volume).ok().flatten();
    reply.is_none_or(|reply| reply.token != request.token).then_some(request.token)
}
