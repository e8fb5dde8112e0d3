//! Executes provisioning steps, after planning them again from live reads of the API server.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use ballast_api::k8s::class::csi::is_object_name;
use ballast_api::k8s::class::in_tree::{self, SettingsError};
use ballast_api::k8s::{CStorPool, CStorVolume, labels, quantity};
use ballast_kubeutil::{Reporter, finalizer, write};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::api::{Api, DeleteParams, ListParams, Patch, PatchParams, PostParams, Preconditions};
use kube::runtime::controller::Action;
use kube::{Client, Error, Resource, ResourceExt as _};
use serde_json::json;
use tokio::time::{Instant, timeout};

use super::cache::Cache;
use super::claim::Refusal;
use super::objects::{self, RETAINED};
use super::plan::{self, Step, View};
use super::{FINALIZER, MANAGER, Options};
use crate::oversize;

/// A refused claim is checked again after this delay, even without a change.
const REQUEUE_AFTER_REFUSAL: Duration = Duration::from_secs(300);
/// A completed step normally triggers a watch event. This requeue is the fallback.
const REQUEUE_AFTER_STEP: Duration = Duration::from_secs(60);

/// Without it, a request on a dead connection would hang for many minutes. A step is safe to cancel at any point.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a volume may take to form before its claim gets a warning.
const FORMING_GRACE: Duration = Duration::from_secs(30);

/// A state that may resolve itself, and therefore gets a grace period.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TransientState {
    Orphaned,
    Forming,
}

/// A step failed and should be retried. The cause has been logged.
#[derive(Debug, thiserror::Error)]
#[error("the provisioning step failed")]
pub(super) struct StepFailed;

/// Executes the steps of all volumes.
pub(super) struct Worker {
    client: Client,
    options: Options,
    cache: Cache,
    reporter: Reporter,
    volumes: Api<CStorVolume>,
    pvs: Api<PersistentVolume>,
    /// The volumes that are in a transient state, and when each entered it.
    transient_states: Mutex<HashMap<String, (TransientState, Instant)>>,
}

impl Worker {
    pub(super) fn new(client: Client, options: Options, cache: Cache) -> Self {
        let reporter = Reporter::new(client.clone(), &options.provisioner, &options.identity);
        let volumes = Api::namespaced(client.clone(), &options.namespace);
        let pvs = Api::all(client.clone());
        Self { client, options, cache, reporter, volumes, pvs, transient_states: Mutex::default() }
    }

    fn next(&self, name: &str, view: &View) -> Step {
        plan::next(name, view, &self.options, |name| self.cache.pool_claim_exists(name))
    }

    /// Plans and executes the next step of one volume.
    pub(super) async fn step(&self, name: &str, cached: &View) -> Result<Action, StepFailed> {
        let step = self.next(name, cached);
        if let Some(action) = self.defer(name, &step) {
            return Ok(action);
        }
        match step {
            Step::Nothing => Ok(Action::await_change()),
            Step::Refuse(refusal) => {
                self.refuse(cached.claim.as_ref(), &refusal.to_string()).await;
                // A misspelt name is the usual cause of a missing setting.
                if let (Refusal::Settings(SettingsError::Config(_)), Some(claim)) = (&refusal, &cached.claim) {
                    self.warn_of_settings(claim, cached.class.as_ref()).await;
                }
                Ok(Action::requeue(REQUEUE_AFTER_REFUSAL))
            }
            _ => match timeout(STEP_TIMEOUT, self.execute(name, cached)).await {
                Ok(Ok(action)) => Ok(action),
                Ok(Err(error)) => {
                    self.report_failure(name, cached.claim.as_ref(), &error).await;
                    Err(StepFailed)
                }
                Err(_) => {
                    tracing::warn!(volume = name, "API server request timed out; retrying");
                    Err(StepFailed)
                }
            },
        }
    }

    /// Returns a requeue while the step's grace period lasts, or `None` if the step may proceed.
    fn defer(&self, name: &str, step: &Step) -> Option<Action> {
        let mut transient_states = self.transient_states.lock().unwrap_or_else(PoisonError::into_inner);
        let (state, time) = match step {
            Step::DeleteOrphan => (TransientState::Orphaned, self.options.orphan_after),
            Step::Refuse(Refusal::NotFormed { transient: true, .. }) => (TransientState::Forming, FORMING_GRACE),
            _ => {
                transient_states.remove(name);
                return None;
            }
        };
        let now = Instant::now();
        let entry = transient_states.entry(name.to_owned()).or_insert((state, now));
        if entry.0 != state {
            *entry = (state, now);
        }
        let left = time.saturating_sub(entry.1.elapsed());
        (!left.is_zero()).then_some(Action::requeue(left))
    }

    async fn refuse(&self, claim: Option<&PersistentVolumeClaim>, why: &str) {
        if let Some(claim) = claim {
            tracing::warn!(claim = claim.name_any(), namespace = claim.namespace(), why, "cannot provision a volume");
            self.reporter.warning(claim, "ProvisioningFailed", why).await;
        }
    }

    async fn report_failure(&self, name: &str, claim: Option<&PersistentVolumeClaim>, error: &Error) {
        tracing::warn!(volume = name, %error, "provisioning step failed; retrying");
        // These errors need an administrator. The others are treated as transient.
        if let (Some(claim), Error::Api(status)) = (claim, error)
            && matches!(status.code, 400 | 401 | 403 | 405 | 413 | 415 | 422)
        {
            let why =
                format!("the API server rejected the provisioner's request ({error}); check its role and the chart");
            self.reporter.warning(claim, "ProvisioningFailed", &why).await;
        }
    }

    /// Reads the key's objects from the API server; only the class is cached. The claim's name comes from the cache or
    /// from the CStorVolume's annotations.
    async fn read_live(&self, name: &str, cached: &View) -> Result<View, Error> {
        let pv = self.pvs.get_opt(name).await?;
        let volume = self.volumes.get_opt(name).await?;
        let claim_ref = match (&cached.claim, &volume) {
            (Some(claim), _) => claim.namespace().map(|namespace| (namespace, claim.name_any())),
            (None, Some(volume)) => {
                objects::claim_of(volume).map(|(namespace, claim)| (namespace.to_owned(), claim.to_owned()))
            }
            (None, None) => None,
        };
        let claim = match claim_ref {
            Some((namespace, claim)) => {
                let claims: Api<PersistentVolumeClaim> = Api::namespaced(self.client.clone(), &namespace);
                // The claim may have been recreated under the same name.
                claims.get_opt(&claim).await?.filter(|claim| objects::volume_name(claim).as_deref() == Some(name))
            }
            None => None,
        };
        let class = claim.as_ref().and_then(|claim| self.cache.class_of(claim));
        Ok(View { claim, class, volume, pv })
    }

    async fn execute(&self, name: &str, cached: &View) -> Result<Action, Error> {
        let live = self.read_live(name, cached).await?;
        let step = self.next(name, &live);
        // The live read may show an orphan that the cache did not.
        if let Some(action) = self.defer(name, &step) {
            return Ok(action);
        }
        let (volume, pv) = (live.volume.as_ref(), live.pv.as_ref());
        match step {
            // The cache was stale, and a watch event will follow.
            Step::Nothing => {}
            Step::Refuse(refusal) => {
                self.refuse(live.claim.as_ref(), &refusal.to_string()).await;
                return Ok(Action::requeue(REQUEUE_AFTER_REFUSAL));
            }
            Step::CreateVolume(volume) => self.create_volume(&live, &volume).await?,
            Step::CreatePersistentVolume(pv) => self.create_persistent_volume(&live, &pv).await?,
            Step::SetRetained(retain) => {
                if let Some(volume) = volume {
                    self.set_retained(volume, retain).await?;
                }
            }
            Step::AddFinalizer => {
                if let Some(pv) = pv {
                    finalizer::try_add(&self.pvs, pv, FINALIZER).await?;
                }
            }
            Step::RemoveFinalizer => {
                if let Some(pv) = pv {
                    finalizer::try_remove(&self.pvs, pv, FINALIZER).await?;
                }
            }
            Step::DeleteVolume => {
                if let Some(volume) = volume {
                    tracing::info!(volume = name, "deleting the volume of a released PersistentVolume");
                    delete(&self.volumes, volume, false).await?;
                }
            }
            Step::DeletePersistentVolume => {
                if let Some(pv) = pv {
                    // Require the version that was read, in case the claim or the policy has changed since.
                    delete(&self.pvs, pv, true).await?;
                }
            }
            Step::DeleteOrphan => {
                if let Some(volume) = volume
                    && !self.cache.is_iqn_in_use(&objects::iqn(name))
                {
                    tracing::info!(volume = name, "deleting an orphaned volume");
                    delete(&self.volumes, volume, false).await?;
                }
            }
        }
        Ok(Action::requeue(REQUEUE_AFTER_STEP))
    }

    async fn create_volume(&self, live: &View, volume: &CStorVolume) -> Result<(), Error> {
        let mut volume = volume.clone();
        // The scheduler gives a node's name, but pools are known by its hostname label.
        if let Some(preferred) = volume.spec.preferred_node.as_mut().filter(|name| is_object_name(name))
            && let Some(node) = Api::<Node>::all(self.client.clone()).get_opt(preferred).await?
            && let Some(host) = node.labels().get(labels::HOSTNAME)
        {
            preferred.clone_from(host);
        }
        // Create instead of apply, so that later changes to an existing volume are not overwritten.
        let params = PostParams { field_manager: Some(MANAGER.to_owned()), ..PostParams::default() };
        let created = self.volumes.create(&params, &volume).await;
        if write::is_status(&created, 409) {
            return Ok(());
        }
        let name = created?.name_any();
        tracing::info!(volume = name, "CStorVolume created");
        if let Some(claim) = &live.claim {
            let note = format!("creating volume {name}");
            self.reporter.normal(claim, "Provisioning", &note).await;
            self.warn_of_settings(claim, live.class.as_ref()).await;
            self.warn_of_size(claim, &volume).await;
        }
        Ok(())
    }

    async fn warn_of_settings(&self, claim: &PersistentVolumeClaim, class: Option<&StorageClass>) {
        let typed = class.and_then(|class| in_tree::settings(class, claim.annotations()).ok());
        for warning in typed.unwrap_or_default().warnings {
            self.reporter.warning(claim, "IgnoredSetting", &warning).await;
        }
    }

    async fn warn_of_size(&self, claim: &PersistentVolumeClaim, volume: &CStorVolume) {
        let selector = format!("{}={}", labels::STORAGE_POOL_CLAIM, volume.spec.storage_pool_claim);
        let pools = Api::<CStorPool>::all(self.client.clone()).list(&ListParams::default().labels(&selector)).await;
        let pools = pools.inspect_err(|error| tracing::warn!(%error, "cannot compare the claim with its pools"));
        let bytes = quantity::parse_bytes(&volume.spec.capacity).unwrap_or(0);
        let replicas = volume.spec.replication_factor.unsigned_abs();
        if let Some(warning) = pools.ok().and_then(|pools| oversize::warning(bytes, replicas, &pools.items)) {
            self.reporter.warning(claim, "LargerThanPools", &warning).await;
        }
    }

    async fn create_persistent_volume(&self, live: &View, pv: &PersistentVolume) -> Result<(), Error> {
        let params = PostParams { field_manager: Some(MANAGER.to_owned()), ..PostParams::default() };
        let created = self.pvs.create(&params, pv).await;
        if write::is_status(&created, 409) {
            return Ok(());
        }
        let name = created?.name_any();
        tracing::info!(volume = name, "PersistentVolume created");
        if let Some(claim) = &live.claim {
            let note = format!("created volume {name}");
            self.reporter.normal(claim, "ProvisioningSucceeded", &note).await;
        }
        Ok(())
    }

    async fn set_retained(&self, volume: &CStorVolume, retain: bool) -> Result<(), Error> {
        let value = retain.then_some("true");
        let patch = json!({"metadata": {
            "annotations": {RETAINED: value},
            "uid": volume.metadata.uid,
            "resourceVersion": volume.metadata.resource_version,
        }});
        let params = PatchParams { field_manager: Some(MANAGER.to_owned()), ..PatchParams::default() };
        self.volumes.patch(&volume.name_any(), &params, &Patch::Merge(patch)).await.map(|_| ())
    }
}

/// Deletes the object with a precondition on its uid and, if `unchanged` is set, on its resource version.
async fn delete<K>(api: &Api<K>, object: &K, unchanged: bool) -> Result<(), Error>
where
    K: Resource + Clone + serde::de::DeserializeOwned + std::fmt::Debug,
{
    let preconditions = Preconditions {
        uid: object.meta().uid.clone(),
        resource_version: object.meta().resource_version.clone().filter(|_| unchanged),
    };
    let result = api.delete(&object.name_any(), &DeleteParams::default().preconditions(preconditions)).await;
    if write::is_status(&result, 404) { Ok(()) } else { result.map(|_| ()) }
}
