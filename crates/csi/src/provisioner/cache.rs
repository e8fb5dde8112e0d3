//! Watch caches of the provisioner's objects. Maps each change to the keys of the affected volumes.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ballast_api::k8s::{CStorVolume, StoragePoolClaim};
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::api::Api;
use kube::runtime::reflector::{ObjectRef, Store, store};
use kube::runtime::watcher::{self, Event, watcher};
use kube::runtime::{WatchStreamExt as _, reflector};
use kube::{Client, Resource, ResourceExt as _};
use serde::de::DeserializeOwned;
use tokio::sync::mpsc::UnboundedSender;

use super::Options;
use super::claim::{bound_to, class_name};
use super::objects::volume_name;
use super::plan::View;

/// The objects as last reported by the watches. They may be stale.
#[derive(Clone)]
pub(super) struct Cache {
    namespace: String,
    claims: Store<PersistentVolumeClaim>,
    classes: Store<StorageClass>,
    pool_claims: Store<StoragePoolClaim>,
    volumes: Store<CStorVolume>,
    pvs: Store<PersistentVolume>,
    /// Claims by the name of their volume.
    claim_refs: Arc<Mutex<HashMap<String, ObjectRef<PersistentVolumeClaim>>>>,
    changes: UnboundedSender<String>,
}

/// Creates the watches. They run while the returned future is polled, and send each affected key to `changes`.
pub(super) fn start(
    client: &Client,
    options: &Options,
    changes: UnboundedSender<String>,
) -> (Cache, BoxFuture<'static, ()>) {
    let (claims, claim_writer) = store();
    let (classes, class_writer) = store();
    let (pool_claims, pool_claim_writer) = store();
    let (volumes, volume_writer) = store();
    let (pvs, pv_writer) = store();
    let claim_refs = Arc::default();
    let cache =
        Cache { namespace: options.namespace.clone(), claims, classes, pool_claims, volumes, pvs, claim_refs, changes };
    let on = |handler: fn(&Cache, Change<'_, PersistentVolumeClaim>)| (cache.clone(), handler);
    let watches = futures_util::future::join5(
        run_watch(Api::all(client.clone()), claim_writer, on(Cache::claim_changed)),
        run_watch(Api::all(client.clone()), class_writer, (cache.clone(), Cache::class_changed)),
        run_watch(Api::all(client.clone()), pool_claim_writer, (cache.clone(), Cache::pool_claim_changed)),
        run_watch(
            Api::namespaced(client.clone(), &options.namespace),
            volume_writer,
            (cache.clone(), Cache::volume_changed),
        ),
        run_watch(Api::all(client.clone()), pv_writer, (cache.clone(), Cache::pv_changed)),
    );
    (
        cache,
        Box::pin(async move {
            watches.await;
        }),
    )
}

enum Change<'a, K> {
    /// An object was listed, created or modified.
    Applied(&'a K),
    Deleted(&'a K),
    /// A full list has completed. Objects deleted since the previous watch get no `Deleted` event.
    Listed,
}

async fn run_watch<K>(
    api: Api<K>,
    writer: reflector::store::Writer<K>,
    (cache, handler): (Cache, fn(&Cache, Change<'_, K>)),
) where
    K: Resource<DynamicType = ()> + Clone + DeserializeOwned + std::fmt::Debug + Send + Sync + 'static,
{
    let stream = watcher(api, watcher::Config::default()).modify(|object| object.managed_fields_mut().clear());
    let mut events = std::pin::pin!(stream.default_backoff().reflect(writer));
    while let Some(event) = events.next().await {
        match &event {
            Ok(Event::Apply(object) | Event::InitApply(object)) => handler(&cache, Change::Applied(object)),
            Ok(Event::Delete(object)) => handler(&cache, Change::Deleted(object)),
            Ok(Event::InitDone) => handler(&cache, Change::Listed),
            Ok(Event::Init) => {}
            Err(error) => {
                let hint = "check that the API server is reachable, the CRDs are installed and the role allows watch";
                tracing::warn!(kind = %K::kind(&()), %error, hint, "cannot watch");
            }
        }
    }
}

impl Cache {
    /// Waits for the initial list of every kind.
    pub(super) async fn ready(&self) {
        // An error means that the watches have ended, which also stops the provisioner.
        let _ = self.claims.wait_until_ready().await;
        let _ = self.classes.wait_until_ready().await;
        let _ = self.pool_claims.wait_until_ready().await;
        let _ = self.volumes.wait_until_ready().await;
        let _ = self.pvs.wait_until_ready().await;
    }

    /// The cached objects of one key.
    pub(super) fn view(&self, name: &str) -> View {
        let claim_ref = self.claim_refs().get(name).cloned();
        let claim = claim_ref.and_then(|claim_ref| self.claims.get(&claim_ref));
        let claim = claim.filter(|claim| volume_name(claim).as_deref() == Some(name)).map(|claim| (*claim).clone());
        let class = claim.as_ref().and_then(|claim| self.class_of(claim));
        let volume = self.volumes.get(&ObjectRef::new(name).within(&self.namespace)).map(|volume| (*volume).clone());
        let pv = self.pvs.get(&ObjectRef::new(name)).map(|pv| (*pv).clone());
        View { claim, class, volume, pv }
    }

    pub(super) fn class_of(&self, claim: &PersistentVolumeClaim) -> Option<StorageClass> {
        self.classes.get(&ObjectRef::new(class_name(claim)?)).map(|class| (*class).clone())
    }

    pub(super) fn pool_claim_exists(&self, name: &str) -> bool {
        self.pool_claims.get(&ObjectRef::new(name)).is_some_and(|claim| !claim.is_closing())
    }

    /// Whether any PersistentVolume, regardless of its name, refers to this IQN.
    pub(super) fn is_iqn_in_use(&self, iqn: &str) -> bool {
        self.pvs.state().iter().any(|pv| {
            let iscsi = pv.spec.as_ref().and_then(|spec| spec.iscsi.as_ref());
            iscsi.is_some_and(|iscsi| iscsi.iqn == iqn)
        })
    }

    fn claim_refs(&self) -> MutexGuard<'_, HashMap<String, ObjectRef<PersistentVolumeClaim>>> {
        self.claim_refs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn changed(&self, name: String) {
        // This fails only during shutdown.
        let _ = self.changes.send(name);
    }

    fn claim_changed(&self, change: Change<'_, PersistentVolumeClaim>) {
        match change {
            Change::Applied(claim) => {
                if let Some(name) = volume_name(claim) {
                    self.claim_refs().insert(name.clone(), ObjectRef::from_obj(claim));
                    self.changed(name);
                }
            }
            Change::Deleted(claim) => {
                if let Some(name) = volume_name(claim) {
                    self.claim_refs().remove(&name);
                    self.changed(name);
                }
            }
            Change::Listed => {
                let names: Vec<String> = self.claim_refs().keys().cloned().collect();
                names.into_iter().for_each(|name| self.changed(name));
                let exists = |name: &String, claim_ref: &ObjectRef<PersistentVolumeClaim>| {
                    self.claims.get(claim_ref).is_some_and(|claim| volume_name(&claim).as_ref() == Some(name))
                };
                self.claim_refs().retain(|name, claim_ref| exists(name, claim_ref));
            }
        }
    }

    fn requeue_unbound_claims(&self, predicate: impl Fn(&PersistentVolumeClaim) -> bool) {
        for claim in self.claims.state() {
            if bound_to(&claim).is_none() && predicate(&claim) {
                volume_name(&claim).into_iter().for_each(|name| self.changed(name));
            }
        }
    }

    fn class_changed(&self, change: Change<'_, StorageClass>) {
        match change {
            Change::Applied(class) | Change::Deleted(class) => {
                let name = class.name_any();
                self.requeue_unbound_claims(|claim| class_name(claim) == Some(&name));
            }
            Change::Listed => self.requeue_unbound_claims(|_| true),
        }
    }

    fn pool_claim_changed(&self, change: Change<'_, StoragePoolClaim>) {
        // A deletion cannot unblock a claim. Status updates are frequent, so only claims without a volume are requeued.
        if let Change::Deleted(_) = change {
            return;
        }
        self.requeue_unbound_claims(|claim| {
            volume_name(claim)
                .is_some_and(|name| self.volumes.get(&ObjectRef::new(&name).within(&self.namespace)).is_none())
        });
    }

    fn volume_changed(&self, change: Change<'_, CStorVolume>) {
        match change {
            Change::Applied(volume) | Change::Deleted(volume) => self.changed(volume.name_any()),
            Change::Listed => {
                self.volumes.state().iter().for_each(|volume| self.changed(volume.name_any()));
                self.pvs.state().iter().for_each(|pv| self.changed(pv.name_any()));
                self.requeue_unbound_claims(|_| true);
            }
        }
    }

    fn pv_changed(&self, change: Change<'_, PersistentVolume>) {
        match change {
            Change::Applied(pv) | Change::Deleted(pv) => self.changed(pv.name_any()),
            Change::Listed => {
                self.pvs.state().iter().for_each(|pv| self.changed(pv.name_any()));
                self.volumes.state().iter().for_each(|volume| self.changed(volume.name_any()));
            }
        }
    }
}
