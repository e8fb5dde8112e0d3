//! The test's handle to the server: clients, fault injection, and direct object access that bypasses faults.

use std::time::Duration;

use ballast_test_support::Rng;
use k8s_openapi::jiff::Timestamp;
use kube::Resource;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::collect;
use crate::error::ApiError;
use crate::faults::{Fault, Plan};
use crate::kinds::Kind;
use crate::owners::Owners;
use crate::serve::Service;
use crate::shared::{Link, LinkState, LogEntry, Shared, State};
use crate::store::{Key, Store};
use crate::write::WriteOptions;

/// A simulated API server. Clones share its state.
#[derive(Clone)]
pub struct ApiSim {
    shared: Shared,
}

impl Default for ApiSim {
    fn default() -> Self {
        Self::new(1)
    }
}

/// A client's connection, which a test can cut or freeze.
#[derive(Clone)]
pub struct Connection {
    service: Service,
}

impl ApiSim {
    /// Creates a server with the namespaces `default` and `kube-system`. The seed determines UIDs, generated names and
    /// random faults. The clock starts at the current time and advances with tokio's.
    pub fn new(seed: u64) -> Self {
        Self::starting_at(seed, Timestamp::now())
    }

    /// Like [`Self::new`], but the clock starts at `time`, which makes timestamps reproducible.
    pub fn starting_at(seed: u64, time: Timestamp) -> Self {
        let state = State {
            store: Store::new(seed, time),
            plan: Plan::default(),
            random: Rng::new(!seed),
            links: Vec::new(),
            log: Vec::new(),
            watch_round: 0,
            watches_held: false,
            watch_delay: Duration::ZERO,
            lose_events: 0,
            pages: Vec::new(),
        };
        let sim = Self { shared: Shared::new(state) };
        for name in ["default", "kube-system"] {
            // This cannot fail in an empty store.
            let _ = sim.namespace(name);
        }
        sim
    }

    /// Opens a connection. `name` identifies it in fault filters and the log.
    pub fn connect(&self, name: &str) -> Connection {
        let connection = self.shared.change(|state| {
            state.links.push(LinkState { name: name.to_owned(), link: Link::Up });
            state.links.len() - 1
        });
        Connection { service: Service { shared: self.shared.clone(), connection } }
    }

    /// Returns a client on a new connection, for tests that do not need to control the connection.
    pub fn client(&self, name: &str) -> kube::Client {
        self.connect(name).client()
    }

    /// Registers a cluster-scoped kind. The common Kubernetes and Ballast kinds are predefined.
    pub fn cluster_scoped(&self, group: &str, plural: &str) {
        self.shared.change(|state| state.store.add_cluster_scoped(Kind::new(group, plural)));
    }

    /// Declares that a kind's `status` is an ordinary field rather than a subresource.
    pub fn plain_status(&self, group: &str, plural: &str) {
        self.shared.change(|state| state.store.add_plain_status(Kind::new(group, plural)));
    }

    /// Creates a namespace. It must exist before objects are created in it.
    pub fn namespace(&self, name: &str) -> Result<(), ApiError> {
        let object = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}});
        let options = WriteOptions { manager: "sim".to_owned(), status: false, force: false };
        let kind = Kind::new("", "namespaces");
        self.shared.change(|state| state.store.create(&kind, None, object, &options)).map(|_| ())
    }

    /// Creates or replaces an object, including its status.
    pub fn insert<K>(&self, object: &K) -> Result<K, ApiError>
    where
        K: Resource<DynamicType = ()> + Serialize + DeserializeOwned,
    {
        let object = serde_json::to_value(object).map_err(|error| ApiError::bad_request(error.to_string()))?;
        let kind = Kind::of::<K>();
        let options = WriteOptions { manager: "sim".to_owned(), status: false, force: false };
        let stored = self.shared.change(|state| {
            let store = &mut state.store;
            let namespace = object["metadata"]["namespace"].as_str().map(str::to_owned);
            let name = object["metadata"]["name"].as_str().unwrap_or_default();
            let key = store.key(&kind, namespace.as_deref(), name)?;
            let mut stored = match store.get(&key) {
                Ok(old) => {
                    let mut new = object.clone();
                    for field in ["uid", "creationTimestamp", "generation"] {
                        new["metadata"][field] = old.object["metadata"][field].clone();
                    }
                    new
                }
                Err(_) => {
                    let mut body = object.clone();
                    body["metadata"]["resourceVersion"] = Value::Null;
                    store.create(&kind, namespace.as_deref(), body, &options)?
                }
            };
            if !object["status"].is_null() {
                stored["status"] = object["status"].clone();
            }
            if store.get(&key).is_ok_and(|current| current.object == stored) {
                return Ok(stored);
            }
            let owners = store.objects.get(&key).map_or_else(Owners::default, |stored| stored.owners.clone());
            Ok(store.put(key, stored, owners))
        })?;
        typed(stored)
    }

    /// Returns an object if it exists. `namespace` is ignored for cluster-scoped kinds.
    pub fn get<K>(&self, namespace: &str, name: &str) -> Option<K>
    where
        K: Resource<DynamicType = ()> + DeserializeOwned,
    {
        let kind = Kind::of::<K>();
        let state = self.shared.lock();
        let key = |namespace: &str| Key { kind: kind.clone(), namespace: namespace.to_owned(), name: name.to_owned() };
        let stored = state.store.get(&key(namespace)).or_else(|_| state.store.get(&key(""))).ok()?;
        typed(stored.object.clone()).ok()
    }

    /// All objects of a kind in all namespaces, in the order of namespaces and names.
    pub fn list<K>(&self) -> Vec<K>
    where
        K: Resource<DynamicType = ()> + DeserializeOwned,
    {
        let kind = Kind::of::<K>();
        let state = self.shared.lock();
        state.store.of_kind(&kind, None).filter_map(|object| typed(object.clone()).ok()).collect()
    }

    /// Edits an object, including its status, bypassing faults. Returns false if it does not exist.
    pub fn edit<K>(&self, namespace: &str, name: &str, edit: impl FnOnce(&mut K)) -> Result<bool, ApiError>
    where
        K: Resource<DynamicType = ()> + Serialize + DeserializeOwned,
    {
        let kind = Kind::of::<K>();
        let options = |status| WriteOptions { manager: "sim".to_owned(), status, force: false };
        self.shared.change(|state| {
            let store = &mut state.store;
            let Ok(key) = store.key(&kind, (!namespace.is_empty()).then_some(namespace), name) else {
                return Err(ApiError::bad_request(format!("{} have another scope", kind.qualified_name())));
            };
            let Ok(stored) = store.get(&key) else { return Ok(false) };
            let mut object: K = typed(stored.object.clone())?;
            edit(&mut object);
            let mut new = serde_json::to_value(&object).map_err(|error| ApiError::bad_request(error.to_string()))?;
            if let Some(meta) = new["metadata"].as_object_mut() {
                meta.remove("resourceVersion");
            }
            if store.has_status(&kind) && new["status"] != Value::Null {
                store.replace_unconditionally(&key, new.clone(), &options(true))?;
            }
            // This comes last, because removing a finalizer may delete the object.
            store.replace_unconditionally(&key, new, &options(false))?;
            Ok(true)
        })
    }

    /// Deletes an object with background propagation. Returns false if it does not exist.
    pub fn delete<K: Resource<DynamicType = ()>>(&self, namespace: &str, name: &str) -> bool {
        let kind = Kind::of::<K>();
        self.shared.change(|state| {
            let key = state.store.key(&kind, (!namespace.is_empty()).then_some(namespace), name);
            key.and_then(|key| state.store.delete(&key, &Value::Null)).is_ok()
        })
    }

    /// Returns all objects of the given resources, without their UIDs, versions and timestamps. Runs that reach the
    /// same state have equal snapshots, unless names or contents include UIDs.
    pub fn snapshot(&self, plurals: &[&str]) -> Vec<Value> {
        let state = self.shared.lock();
        let wanted = state.store.objects.iter().filter(|(key, _)| plurals.contains(&key.kind.plural.as_str()));
        let plain = |object: &Value| {
            let mut object = object.clone();
            if let Some(meta) = object["metadata"].as_object_mut() {
                for field in ["uid", "resourceVersion", "creationTimestamp", "deletionTimestamp", "generation"] {
                    meta.remove(field);
                }
            }
            object
        };
        wanted.map(|(_, stored)| plain(&stored.object)).collect()
    }

    /// Adds a fault injection rule.
    pub fn fault(&self, fault: Fault) {
        self.shared.change(|state| state.plan.add(fault));
    }

    /// Removes all fault injection rules.
    pub fn clear_faults(&self) {
        self.shared.change(|state| state.plan.clear());
    }

    /// The number of times that fault rules have triggered.
    pub fn faults_injected(&self) -> u64 {
        self.shared.lock().plan.trigger_count()
    }

    /// An alias of [`Self::faults_injected`].
    pub fn faults_struck(&self) -> u64 {
        self.faults_injected()
    }

    /// Closes all open watches. Clients can resume from their last resource version.
    pub fn close_watches(&self) {
        self.shared.change(|state| state.watch_round += 1);
    }

    /// Drops the next `count` watch events. The affected clients miss them until they relist.
    pub fn lose_events(&self, count: usize) {
        self.shared.change(|state| state.lose_events = count);
    }

    /// Delays each watch event by `time`, which makes client caches stale.
    pub fn delay_watches(&self, time: Duration) {
        self.shared.change(|state| state.watch_delay = time);
    }

    /// Suspends or resumes the delivery of watch events.
    pub fn hold_watches(&self, held: bool) {
        self.shared.change(|state| state.watches_held = held);
    }

    /// Closes all watches and compacts the history, which forces clients to relist.
    pub fn expire_watches(&self) {
        self.shared.change(|state| {
            // Advance the revision, so that even an up-to-date client cannot resume.
            state.store.revision += 1;
            state.store.compact();
            state.watch_round += 1;
        });
    }

    /// Sets whether garbage collection runs after each write (the default) or only in [`Self::collect`].
    pub fn collect_at_once(&self, at_once: bool) {
        self.shared.change(|state| state.store.collect_at_once = at_once);
    }

    /// Deletes objects whose owners are gone or whose namespace is terminating.
    pub fn collect(&self) {
        self.shared.change(|state| collect::collect(&mut state.store));
    }

    /// All requests so far, in execution order.
    pub fn log(&self) -> Vec<LogEntry> {
        self.shared.lock().log.clone()
    }

    /// The number of logged requests from a connection.
    pub fn requests(&self, connection: &str) -> usize {
        self.shared.lock().log.iter().filter(|entry| entry.connection == connection).count()
    }

    /// The server's time.
    pub fn now(&self) -> Timestamp {
        self.shared.lock().store.now()
    }

    /// Waits until `condition` holds, checking it after each change. Returns false on timeout.
    pub async fn until(&self, time: Duration, mut condition: impl FnMut(&Self) -> bool) -> bool {
        let mut ticks = self.shared.ticks.subscribe();
        let deadline = tokio::time::Instant::now() + time;
        loop {
            ticks.mark_unchanged();
            if condition(self) {
                return true;
            }
            if tokio::time::timeout_at(deadline, ticks.changed()).await.is_err() {
                return condition(self);
            }
        }
    }

    /// Collects garbage, then waits until there have been no requests other than watches for `quiet`. Returns false
    /// after ten minutes, which suggests that a controller never converges.
    pub async fn settle(&self, quiet: Duration) -> bool {
        self.collect();
        let deadline = tokio::time::Instant::now() + Duration::from_secs(600);
        let count = || self.shared.lock().log.iter().filter(|entry| entry.verb != crate::Verb::Watch).count();
        while tokio::time::Instant::now() < deadline {
            let before = count();
            tokio::time::sleep(quiet).await;
            if count() == before {
                return true;
            }
        }
        false
    }
}

fn typed<K: DeserializeOwned>(object: Value) -> Result<K, ApiError> {
    serde_json::from_value(object).map_err(|error| ApiError::bad_request(error.to_string()))
}

impl Connection {
    /// A client over this connection.
    pub fn client(&self) -> kube::Client {
        kube::Client::new(self.service.clone(), "default")
    }

    fn set(&self, link: Link) {
        self.service.shared.change(|state| state.links[self.service.connection].link = link);
    }

    /// Simulates a client crash: further requests are not executed and get no response.
    pub fn freeze(&self) {
        self.set(Link::Frozen);
    }

    /// Makes the server unreachable: requests fail immediately, and watches break.
    pub fn cut(&self) {
        self.set(Link::Cut);
    }

    /// Makes the server reachable again.
    pub fn restore(&self) {
        self.set(Link::Up);
    }

    /// Whether [`Self::freeze`] or a fault has frozen the connection.
    pub fn is_frozen(&self) -> bool {
        self.service.shared.lock().links[self.service.connection].link == Link::Frozen
    }

    /// Waits until the connection is frozen. Returns false on timeout.
    pub async fn frozen(&self, time: Duration) -> bool {
        let sim = ApiSim { shared: self.service.shared.clone() };
        sim.until(time, |_| self.is_frozen()).await
    }
}
