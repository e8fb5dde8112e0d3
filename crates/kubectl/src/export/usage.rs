//! Watches for pods that use a claim, including those that come and go between two looks.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_util::StreamExt as _;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use kube::runtime::{WatchStreamExt as _, watcher};
use tokio::task::JoinHandle;

use super::record::Claim;
use super::runner::LABEL;
use crate::error::Error;
use crate::mover::cluster::Cluster;
use crate::mover::users::{is_active, names_claim, pods_of};

/// For each watched claim, by namespace and name, the first pod that was seen to use it.
type Seen = BTreeMap<(String, String), Option<String>>;

pub(super) struct Usage {
    seen: Arc<Mutex<Seen>>,
    watch: JoinHandle<()>,
}

pub(super) fn is_user(pod: &Pod) -> bool {
    is_active(pod) && !pod.labels().contains_key(LABEL)
}

fn lock(seen: &Mutex<Seen>) -> MutexGuard<'_, Seen> {
    seen.lock().unwrap_or_else(PoisonError::into_inner)
}

fn key(claim: &Claim) -> (String, String) {
    (claim.namespace.clone(), claim.name.clone())
}

impl Usage {
    /// While the watch is broken, only [`Self::look`] finds pods.
    pub(super) fn start(cluster: &Cluster) -> Self {
        let seen = Arc::new(Mutex::new(Seen::new()));
        let (shared, pods) = (seen.clone(), watcher(cluster.all::<Pod>(), watcher::Config::default()));
        let watch = tokio::spawn(pods.default_backoff().applied_objects().for_each(move |pod| {
            if let Some(pod) = pod.ok().filter(is_user) {
                for ((namespace, name), user) in lock(&shared).iter_mut() {
                    if pod.metadata.namespace.as_ref() == Some(namespace) && names_claim(&pod, name) {
                        user.get_or_insert_with(|| pod.name_any());
                    }
                }
            }
            std::future::ready(())
        }));
        Self { seen, watch }
    }

    /// Watches the claim from now on. Fails if a pod uses it, or has done so since the first call.
    pub(super) async fn look(&self, cluster: &Cluster, claim: &Claim) -> Result<(), Error> {
        lock(&self.seen).entry(key(claim)).or_default();
        if let Some(pod) = pods_of(cluster, &claim.namespace, &claim.name).await?.into_iter().find(is_user) {
            lock(&self.seen).insert(key(claim), Some(pod.name_any()));
        }
        self.check(claim)
    }

    /// Like [`Self::look`], without a request.
    pub(super) fn check(&self, claim: &Claim) -> Result<(), Error> {
        match lock(&self.seen).get(&key(claim)) {
            Some(Some(pod)) => Err(Error::InUse { pod: pod.clone() }),
            _ => Ok(()),
        }
    }
}

impl Drop for Usage {
    fn drop(&mut self) {
        self.watch.abort();
    }
}
