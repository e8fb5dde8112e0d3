//! The series of the active operator, computed from the Kubernetes objects.

pub(crate) mod backups;
pub(crate) mod claims;
pub(crate) mod storage;
pub(crate) mod summaries;

use std::fmt::Debug;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_util::StreamExt as _;
use k8s_openapi::jiff::Timestamp;
use k8s_openapi::serde::de::DeserializeOwned;
use kube::runtime::reflector::{self, Store};
use kube::runtime::{WatchStreamExt as _, watcher};
use kube::{Api, Client, Resource};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use tokio::task::JoinSet;

use self::claims::Claim;
use self::storage::{Replica, Volume};
use self::summaries::{Summaries, Summary};
use crate::Exporter;

/// Watches Ballast's objects and reports on them, until the result is dropped.
///
/// A kind that cannot be listed, for example because its CRD is missing, has no series.
pub fn watch(exporter: &Exporter, client: &Client, namespace: &str) -> JoinSet<()> {
    let mut watches = Watches::default();
    let help = "Failed attempts to list or watch a kind";
    exporter.registry().register("ballast_watch_errors", help, watches.errors.clone());
    let volumes = watches.summarize::<Volume>(Api::namespaced(client.clone(), namespace));
    let replicas = watches.summarize::<Replica>(Api::namespaced(client.clone(), namespace));
    let devices = watches.start(Api::namespaced(client.clone(), namespace));
    let locations = watches.start(Api::namespaced(client.clone(), namespace));
    let pools = watches.start(Api::all(client.clone()));
    let backups = watches.start(Api::all(client.clone()));
    let restores = watches.start(Api::all(client.clone()));
    let schedules = watches.start(Api::all(client.clone()));
    let standbys = watches.start(Api::all(client.clone()));
    let claims = watches.summarize::<Claim>(Api::all(client.clone()));
    exporter.collect(move |samples| {
        storage::volumes(samples, &lock(&volumes), &lock(&replicas), &lock(&claims));
        storage::pools(samples, &pools.state());
        storage::devices(samples, &devices.state());
        let now = Timestamp::now().as_second();
        backups::backups(samples, &backups.state(), &schedules.state(), now);
        backups::schedules(samples, &schedules.state(), now);
        backups::standbys(samples, &standbys.state(), now);
        backups::restores(samples, &restores.state());
        backups::locations(samples, &locations.state());
    });
    watches.tasks
}

/// Objects in one response. A page is decoded before it is trimmed.
const PAGE_SIZE: u32 = 40;

fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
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
        let (store, mut writer) = reflector::store::<K>();
        self.follow(api, move |event| writer.apply_watcher_event(&event));
        store
    }

    fn summarize<S: Summary + Send + Sync + 'static>(&mut self, api: Api<S::Object>) -> Arc<Mutex<Summaries<S>>>
    where
        S::Object: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + Sync + 'static,
    {
        let summaries = Arc::new(Mutex::new(Summaries::default()));
        let writer = summaries.clone();
        self.follow(api, move |event| lock(&writer).apply(event));
        summaries
    }

    fn follow<K>(&mut self, api: Api<K>, mut apply: impl FnMut(watcher::Event<K>) + Send + 'static)
    where
        K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + Sync + 'static,
    {
        let kind = K::kind(&()).into_owned();
        let errors = self.errors.get_or_create(&[("kind", kind.clone())]).clone();
        let events = watcher(api, watcher::Config::default().page_size(PAGE_SIZE)).default_backoff();
        let events = events.modify(|object| object.meta_mut().managed_fields = None);
        self.tasks.spawn(events.for_each(move |event| {
            match event {
                Ok(event) => apply(event),
                Err(error) => {
                    errors.inc();
                    tracing::warn!(kind, %error, "watch for metrics failed; retrying");
                }
            }
            std::future::ready(())
        }));
    }
}
