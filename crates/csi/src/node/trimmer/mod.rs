//! Trims the node's mounted volumes that are due, one at a time.

mod schedule;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::config::ConfigError;
use ballast_api::k8s::records::Record as _;
use ballast_kubeutil::Reporter;
use k8s_openapi::jiff::Timestamp;
use kube::api::{Api, Patch, PatchParams};
use serde_json::json;
use tokio::time::{Instant, timeout};
use tracing::{info, warn};

use self::schedule::Trimmed;
use super::catalog::call;
use super::error::Fault;
use super::request::VolumeId;
use super::runner::Runner;
use super::volume::trim::{self, Progress};

const POLL: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_secs(15 * 60);
/// After this time, a step that hangs in the kernel no longer holds up the other volumes.
const STEP_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// Not a valid volume name, so it collides with no volume's lock.
const LOCK: &str = "/trim";

#[derive(Debug, thiserror::Error)]
enum TrimError {
    #[error(transparent)]
    Setting(#[from] ConfigError),
    #[error(transparent)]
    Node(#[from] Fault),
}

pub(super) struct Trimmer {
    volumes: Api<CStorVolume>,
    events: Reporter,
    runner: Arc<Runner>,
    /// For each volume whose trim has failed: when to try again, and the request that was current.
    retries: BTreeMap<VolumeId, (Instant, Option<String>)>,
}

impl Trimmer {
    pub(super) fn new(volumes: Api<CStorVolume>, events: Reporter, runner: Arc<Runner>) -> Self {
        Self { volumes, events, runner, retries: BTreeMap::new() }
    }

    pub(super) async fn run(mut self) -> Infallible {
        loop {
            tokio::time::sleep(POLL).await;
            if let Err(error) = self.pass().await {
                warn!(%error, "cannot check which volumes need a trim");
            }
        }
    }

    async fn pass(&mut self) -> Result<(), Fault> {
        self.retries.retain(|_, (at, _)| *at > Instant::now());
        for id in self.runner.inspect(LOCK, trim::candidates).await? {
            let Some(volume) = call(self.volumes.get_opt(id.as_str())).await? else { continue };
            let requested = schedule::request(&volume);
            if self.retries.get(&id).is_some_and(|(_, failed)| *failed == requested) {
                continue;
            }
            if let Err(error) = self.trim_if_due(&id, &volume).await {
                warn!(volume = id.as_str(), %error, "trim failed");
                self.events.warning(&volume, "TrimFailed", &format!("Cannot trim the file system: {error}")).await;
                self.retries.insert(id, (Instant::now() + RETRY_DELAY, requested));
            }
        }
        Ok(())
    }

    async fn trim_if_due(&self, id: &VolumeId, volume: &CStorVolume) -> Result<(), TrimError> {
        if !schedule::is_due(volume, Timestamp::now())? {
            return Ok(());
        }
        let (began, key) = (Instant::now(), format!("{LOCK}/{}", id.as_str()));
        let mut progress = Progress::Next(0);
        while let Progress::Next(start) = progress {
            let id = id.clone();
            let step = self.runner.inspect(&key, move |host| trim::step(host, &id, start));
            progress = timeout(STEP_TIMEOUT, step).await.map_err(|_| Fault::Timeout("fstrim".into()))??;
        }
        if progress == Progress::Finished {
            let record = json!(Trimmed::new(volume, Timestamp::now())).to_string();
            let patch = Patch::Merge(json!({ "metadata": { "annotations": { Trimmed::KEY: record } } }));
            call(self.volumes.patch(id.as_str(), &PatchParams::default(), &patch)).await?;
            info!(volume = id.as_str(), elapsed = ?began.elapsed(), "trim finished");
            self.events.normal(volume, "Trimmed", "Discarded the free blocks of the file system").await;
        }
        Ok(())
    }
}
