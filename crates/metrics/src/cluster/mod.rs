//! The series of the active operator, computed from the Kubernetes objects.

pub(crate) mod backups;
pub(crate) mod storage;

use std::fmt::Debug;
use std::sync::Arc;

use futures_util::StreamExt as _;
use k8s_openapi::jiff::Timestamp;
use k8s_openapi::serde::de::DeserializeOwned;
use kube::runtime::reflector::{self, Store};
use kube::runtime::{WatchStreamExt as _, watcher};
use kube::{Api, Client, Resource};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use tokio::task::JoinSet;

use crate::Exporter;

/// Watches Ballast's objects and reports on them, until the result is dropped.
///
/// A kind that cannot be listed, for example because its CRD is missing, has no series.
pub fn watch(exporter: &Exporter, client: &Client, namespace: &str) -> JoinSet<()> {
    let mut watches = Watches::default();
    let help = "Failed attempts to list or watch a kind";
    exporter.registry().register("ballast_watch_errors", help, watches.errors.clone());
    let volumes = watches.start(Api::namespaced(client.clone(), namespace));
    let replicas = watches.start(Api::namespaced(client.clone(), namespace));
    let devices = watches.start(Api::namespaced(client.clone(), namespace));
    let locations = watches.start(Api::namespaced(client.clone(), namespace));
    let pools = watches.start(Api::all(client.clone()));
    let backups = watches.start(Api::all(client.clone()));
    let restores = watches.start(Api::all(client.clone()));
    let schedules = watches.start(Api::all(client.clone()));
    exporter.collect(move |samples| {
        storage::volumes(samples, &volumes.state(), &replicas.state());
        storage::pools(samples, &pools.state());
        storage::devices(samples, &devices.state());
        backups::backups(samples, &backups.state(), &schedules.state(), Timestamp::now().as_second());
        backups::schedules(samples, &schedules.state());
        backups::restores(samples, &restores.state());
        backups::locations(samples, &locations.state());
    });
    watches.tasks
}

/// The contents of a store.
type Objects<K> = [Arc<K>];

/// The phase in a status, or `initial` while the object has none.
fn phase_or<'a>(phase: Option<&'a String>, initial: &'a str) -> &'a str {
    phase.filter(|phase| !phase.is_empty()).map_or(initial, String::as_str)
}

#[derive(Default)]
struct Watches {
    tasks: JoinSet<()>,
    errors: Family<[(&'static str, String); 1], Counter>,
}

impl Watches {
    fn start<K>(&mut self, api: Api<K>) -> Store<K>
    where
        K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + Sync + 'static,
    {
        let (store, writer) = reflector::store();
        let kind = K::kind(&()).into_owned();
        let errors = self.errors.get_or_create(&[("kind", kind.clone())]).clone();
        let events = watcher(api, watcher::Config::default()).default_backoff();
        let events = events.modify(|object| object.meta_mut().managed_fields = None);
        self.tasks.spawn(events.reflect(writer).for_each(move |event| {
            if let Err(error) = event {
                errors.inc();
                tracing::warn!(kind, %error, "watch for metrics failed; retrying");
            }
            std::future::ready(())
        }));
        store
    }
}
