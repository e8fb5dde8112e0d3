//! Watches for pods that use a claim, including those that come and go between two looks.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_util::StreamExt as _;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use kube::runtime::watcher::Event;
use kube::runtime::{WatchStreamExt as _, watcher};
use tokio::task::JoinHandle;

use super::record::Claim;
use super::runner::LABEL;
use crate::error::Error;
use crate::mover::cluster::Cluster;
use crate::mover::users::{is_active, names_claim, pods_of};

/// Why a claim may have changed.
enum Doubt {
    Pod(String),
    /// The watch has lost events.
    Gap,
}

#[derive(Default)]
struct Seen {
    /// The watched claims, by namespace and name.
    claims: BTreeMap<(String, String), Option<Doubt>>,
    has_listed: bool,
    is_forbidden: bool,
}

impl Seen {
    /// After other errors the watch resumes where it was, or lists the pods again.
    fn record(&mut self, event: Result<Event<Pod>, watcher::Error>) {
        match event {
            Ok(Event::Apply(pod) | Event::InitApply(pod)) if is_user(&pod) => {
                for ((namespace, name), doubt) in &mut self.claims {
                    if pod.metadata.namespace.as_ref() == Some(namespace) && names_claim(&pod, name) {
                        *doubt = Some(Doubt::Pod(pod.name_any()));
                    }
                }
            }
            Ok(Event::Init) if self.has_listed => {
                self.claims.values_mut().for_each(|doubt| _ = doubt.get_or_insert(Doubt::Gap));
            }
            Ok(Event::Init) => self.has_listed = true,
            Err(
                watcher::Error::WatchError(status)
                | watcher::Error::InitialListFailed(kube::Error::Api(status))
                | watcher::Error::WatchStartFailed(kube::Error::Api(status))
                | watcher::Error::WatchFailed(kube::Error::Api(status)),
            ) => self.is_forbidden |= status.code == 403,
            _ => {}
        }
    }
}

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
    pub(super) fn start(cluster: &Cluster) -> Self {
        let seen = Arc::new(Mutex::new(Seen::default()));
        let (shared, pods) = (seen.clone(), watcher(cluster.all::<Pod>(), watcher::Config::default()));
        let watch = tokio::spawn(pods.default_backoff().for_each(move |event| {
            lock(&shared).record(event);
            std::future::ready(())
        }));
        Self { seen, watch }
    }

    /// Watches the claim from now on. Fails if a pod uses it, or may have done so since the first call.
    pub(super) async fn look(&self, cluster: &Cluster, claim: &Claim) -> Result<(), Error> {
        for each in claim.with_served() {
            lock(&self.seen).claims.entry(key(each)).or_default();
            if let Some(pod) = pods_of(cluster, &each.namespace, &each.name).await?.into_iter().find(is_user) {
                lock(&self.seen).claims.insert(key(each), Some(Doubt::Pod(pod.name_any())));
            }
        }
        self.check(claim)
    }

    /// Like [`Self::look`], without a request.
    pub(super) fn check(&self, claim: &Claim) -> Result<(), Error> {
        let seen = lock(&self.seen);
        match claim.with_served().find_map(|each| seen.claims.get(&key(each))?.as_ref()) {
            Some(Doubt::Pod(pod)) => Err(Error::InUse { pod: pod.clone() }),
            _ if seen.is_forbidden => {
                Err(Error::Export(String::from("an export needs permission to list and watch pods in all namespaces")))
            }
            Some(Doubt::Gap) => Err(Error::Export(String::from(
                "the watch of pods was interrupted, so one may have used the PVC; run the command again",
            ))),
            _ => Ok(()),
        }
    }
}

impl Drop for Usage {
    fn drop(&mut self) {
        self.watch.abort();
    }
}
