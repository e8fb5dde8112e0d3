//! The controller's access to the cluster. Reads are never cached, and writes are conditional.

use std::collections::{BTreeSet, HashMap};
use std::fmt::Debug;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use ballast_api::k8s::class::csi::is_object_name;
use ballast_api::k8s::{CStorPool, CStorVolume, labels};
use ballast_kubeutil::Reporter;
use kube::api::{ListParams, PostParams};
use kube::{Api, Client, ResourceExt as _};
use serde::de::DeserializeOwned;
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::data_plane::DataPlane;
use super::records::is_live;
use crate::identity::DRIVER;

/// How long a call waits for the cluster before it reports what it is waiting for.
const WAIT: Duration = Duration::from_secs(45);
const POLL: Duration = Duration::from_millis(250);
const CONFLICT_RETRIES: u32 = 20;

pub(super) struct Cluster {
    pub(super) client: Client,
    pub(super) namespace: String,
    pub(super) volumes: Api<CStorVolume>,
    pub(super) data_plane: Arc<dyn DataPlane>,
    pub(super) events: Reporter,
    locks: Mutex<HashMap<String, Weak<tokio::sync::Mutex<()>>>>,
}

impl Cluster {
    pub(super) fn new(client: Client, namespace: &str, data_plane: Arc<dyn DataPlane>) -> Self {
        Self {
            volumes: Api::namespaced(client.clone(), namespace),
            events: Reporter::new(client.clone(), DRIVER, "controller"),
            client,
            namespace: namespace.to_owned(),
            data_plane,
            locks: Mutex::default(),
        }
    }

    /// Serializes snapshots, clones and deletion of one volume. Take several only with [`Self::lock_all`].
    pub(super) async fn lock(&self, volume: &str) -> OwnedMutexGuard<()> {
        let lock = {
            let mut locks = self.locks.lock().unwrap_or_else(PoisonError::into_inner);
            locks.retain(|_, lock| lock.strong_count() > 0);
            let lock = locks.get(volume).and_then(Weak::upgrade).unwrap_or_default();
            locks.insert(volume.to_owned(), Arc::downgrade(&lock));
            lock
        };
        lock.lock_owned().await
    }

    /// Locks in sorted order, so that overlapping groups cannot deadlock.
    pub(super) async fn lock_all(&self, volumes: &[&str]) -> Vec<OwnedMutexGuard<()>> {
        let mut locks = Vec::new();
        for volume in BTreeSet::from_iter(volumes) {
            locks.push(self.lock(volume).await);
        }
        locks
    }

    /// Includes a deleted volume that remains for its snapshots.
    pub(super) async fn find(&self, name: &str) -> Result<Option<CStorVolume>, Status> {
        Ok(get(&self.volumes, name).await?.filter(|volume| volume.metadata.deletion_timestamp.is_none()))
    }

    pub(super) async fn live(&self, name: &str) -> Result<CStorVolume, Status> {
        self.find(name).await?.filter(is_live).ok_or_else(|| no_volume(name))
    }

    pub(super) async fn all(&self) -> Result<Vec<CStorVolume>, Status> {
        let list = self.volumes.list(&ListParams::default()).await.map_err(api_error)?;
        Ok(list.into_iter().filter(|volume| volume.metadata.deletion_timestamp.is_none()).collect())
    }

    /// Applies `change` to the current object, and retries on a conflict.
    pub(super) async fn update<T>(
        &self,
        name: &str,
        change: impl Fn(&mut CStorVolume) -> Result<T, Status>,
    ) -> Result<T, Status> {
        for _ in 0..CONFLICT_RETRIES {
            let old = self.find(name).await?.ok_or_else(|| no_volume(name))?;
            let mut new = old.clone();
            let result = change(&mut new)?;
            if new.metadata == old.metadata && new.spec == old.spec {
                return Ok(result);
            }
            match self.volumes.replace(name, &PostParams::default(), &new).await {
                Ok(_) => return Ok(result),
                Err(kube::Error::Api(status)) if status.code == 409 => {}
                Err(error) => return Err(api_error(error)),
            }
        }
        Err(Status::aborted(format!("CStorVolume {name} keeps changing")))
    }

    pub(super) async fn pools_of(&self, claim: &str) -> Result<Vec<CStorPool>, Status> {
        let pools = Api::<CStorPool>::all(self.client.clone()).list(&ListParams::default()).await.map_err(api_error)?;
        let member = |pool: &CStorPool| pool.labels().get(labels::STORAGE_POOL_CLAIM).is_some_and(|name| name == claim);
        Ok(pools.into_iter().filter(member).collect())
    }

    /// The endpoint of the pool that the operator last saw leading the volume.
    pub(super) async fn leader(&self, volume: &CStorVolume) -> Result<String, Status> {
        let name = volume.status.as_ref().and_then(|status| status.leader.as_deref()).unwrap_or_default();
        let pool = get(&Api::<CStorPool>::all(self.client.clone()), name).await?;
        pool.and_then(|pool| pool.status?.endpoint).ok_or_else(|| waiting(volume, "has no leader"))
    }
}

pub(super) async fn get<K: Clone + DeserializeOwned + Debug>(api: &Api<K>, name: &str) -> Result<Option<K>, Status> {
    if is_object_name(name) { api.get_opt(name).await.map_err(api_error) } else { Ok(None) }
}

/// Repeats an attempt while it is UNAVAILABLE, for at most [`WAIT`].
pub(super) async fn retry<T, F: Future<Output = Result<T, Status>>>(attempt: impl Fn() -> F) -> Result<T, Status> {
    let start = Instant::now();
    loop {
        match attempt().await {
            Err(status) if status.code() == Code::Unavailable && start.elapsed() < WAIT => {
                tokio::time::sleep(POLL.max(start.elapsed() / 20)).await;
            }
            result => return result,
        }
    }
}

/// UNAVAILABLE tells the sidecars that the request may have taken effect and must be repeated.
pub(super) fn api_error(error: kube::Error) -> Status {
    Status::unavailable(format!("Kubernetes API: {error}"))
}

pub(super) fn no_volume(name: &str) -> Status {
    Status::not_found(format!("volume {name:?} does not exist"))
}

/// Adds the operator's explanation, if it has one.
pub(super) fn waiting(volume: &CStorVolume, state: &str) -> Status {
    let reason = volume.status.as_ref().map(|status| status.message.as_str()).unwrap_or_default();
    let separator = if reason.is_empty() { "" } else { ": " };
    Status::unavailable(format!("volume {} {state}{separator}{reason}", volume.name_any()))
}
