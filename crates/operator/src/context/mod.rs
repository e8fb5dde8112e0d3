//! State shared by all controllers: watch caches, observations and rate limits.

mod agenda;
mod exposure;
mod ledger;
mod orphans;
mod restarts;
mod stay;
mod stores;
mod transfers;

use std::ops::Deref;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ballast_api::PoolId;
use ballast_api::control::{Peer, PeerTable};
use ballast_api::k8s::{CStorPool, labels};
use ballast_kubeutil::Reporter;
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::Node;
use kube::runtime::reflector::{ObjectRef, Store};
use kube::{Api, Client, Resource, ResourceExt as _};

pub(crate) use self::agenda::POLL;
use self::exposure::Exposure;
pub(crate) use self::ledger::{Ledger, Reservation};
pub(crate) use self::orphans::Orphans;
pub(crate) use self::restarts::Restart;
use self::restarts::Restarts;
pub(crate) use self::stay::Stay;
pub(crate) use self::stores::Stores;
use self::transfers::Schedules;
use crate::api::Object;
use crate::cache::{Entry, Packed};
use crate::heartbeats::NodeHeartbeats;
use crate::nodes::{self, Departure};
use crate::observe::{Heartbeats, Observations};
use crate::options::{Features, Options};
use crate::processes::Processes;
use crate::tls::CertificateManager;

/// State shared by all reconciliations. The watch caches may be slightly stale; decisions that need
/// current data read from the API server.
pub(crate) struct Context {
    /// Kubernetes client.
    pub(crate) client: Client,
    pub(crate) options: Options,
    pub(crate) features: Features,
    /// Present if the operator manages certificates.
    pub(crate) tls: Option<Arc<CertificateManager>>,
    /// RPC client for pools and targets.
    pub(crate) processes: Arc<dyn Processes>,
    /// The latest status of each pool.
    pub(crate) observations: Observations,
    /// Replicas in pools that belong to no volume.
    pub(crate) orphans: Orphans,
    /// When each target was last seen serving.
    pub(crate) targets: Heartbeats,
    pub(crate) node_heartbeats: NodeHeartbeats,
    /// When each volume's leader may be moved.
    pub(crate) transfers: Schedules,
    /// Held while leaders are counted and one is moved, so that no count is stale.
    pub(crate) transfer_turn: tokio::sync::Mutex<()>,
    pub(crate) exposure: Exposure,
    ledger: Mutex<Ledger>,
    events: Reporter,

    pub(crate) restarts: Restarts,
    stores: Stores,
}

impl Deref for Context {
    type Target = Stores;

    fn deref(&self) -> &Stores {
        &self.stores
    }
}

impl Context {
    pub(crate) fn new(
        client: Client,
        (options, features): (Options, Features),
        processes: Arc<dyn Processes>,
        node_heartbeats: NodeHeartbeats,
        events: Reporter,
        stores: Stores,
    ) -> Self {
        let Stores { volumes, deployments, .. } = &stores;
        let manager = |tls| {
            Arc::new(CertificateManager::new(&client, (options.clone(), tls), volumes.clone(), deployments.clone()))
        };
        Self {
            tls: features.tls.clone().map(manager),
            features,
            client,
            options,
            processes,
            observations: Observations::default(),
            orphans: Orphans::default(),
            targets: Heartbeats::default(),
            node_heartbeats,
            transfers: Schedules::default(),
            transfer_turn: tokio::sync::Mutex::default(),
            exposure: Exposure::default(),
            ledger: Mutex::default(),
            events,
            restarts: Restarts::default(),
            stores,
        }
    }

    /// A client for one kind of object in the operator's namespace.
    pub(crate) fn own<K: Object + Resource<Scope = NamespaceResourceScope>>(&self) -> Api<K> {
        Api::namespaced(self.client.clone(), &self.options.namespace)
    }

    /// Looks up a cached object in the operator's namespace.
    pub(crate) fn cached<K: Entry>(&self, store: &Store<K>, name: &str) -> Option<Arc<K>> {
        store.get(&ObjectRef::new(name).within(&self.options.namespace))
    }

    /// Like [`Self::cached`], and decodes the object.
    pub(crate) fn unpacked<K: Object + Default>(&self, store: &Store<Packed<K>>, name: &str) -> Option<Arc<K>> {
        Some(self.cached(store, name)?.unpack())
    }

    /// How often a dormant volume is checked; `None` if no volume becomes dormant.
    pub(crate) fn dormant_period(&self) -> Option<Duration> {
        self.features.dormant_period.or_else(|| agenda::period(self.volumes.len()))
    }

    /// Looks up a cached CStorPool.
    pub(crate) fn pool(&self, name: &str) -> Option<Arc<CStorPool>> {
        self.pools.get(&ObjectRef::new(name))
    }

    /// Looks up a cached node by its kubernetes.io/hostname label, or by name if it has no such
    /// label.
    pub(crate) fn node(&self, host: &str) -> Option<Arc<Node>> {
        let named = |node: &Node| {
            node.labels().get(labels::HOSTNAME).map_or_else(|| node.name_any() == host, |label| label == host)
        };
        self.nodes.get(&ObjectRef::new(host)).filter(|node| named(node)).or_else(|| self.nodes.find(named))
    }

    /// The addresses of all known pools, sorted by pool id.
    pub(crate) fn peers(&self) -> PeerTable {
        let mut peers: Vec<Peer> = self.pools.state().iter().filter_map(|pool| peer(pool)).collect();
        peers.sort_by(|a, b| a.pool.cmp(&b.pool));
        PeerTable { peers }
    }

    /// Logs and publishes an event. Repeats are rate-limited.
    pub(crate) async fn publish_event<K: Object>(&self, object: &K, warning: bool, reason: &str, note: &str) {
        if warning {
            self.events.warning(object, reason, note).await;
        } else {
            self.events.normal(object, reason, note).await;
        }
    }

    /// Locks the placement decisions. Never hold the guard across an await.
    pub(crate) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the pool's node is cordoned, and expected to return.
    pub(crate) fn is_on_cordoned_node(&self, pool: &CStorPool) -> bool {
        self.node(&pool.spec.host_name).is_some_and(|node| nodes::is_cordoned(&node) && !self.is_ephemeral(&node))
    }

    /// Whether a drain ends with the loss of the node's disks.
    pub(crate) fn is_ephemeral(&self, node: &Node) -> bool {
        nodes::is_ephemeral(node, self.features.ephemeral_nodes)
    }
}

/// Whether the pool's replicas must move out: it is being deleted, has the drain annotation, or its
/// node is being replaced.
pub(crate) fn is_draining(pool: &CStorPool) -> bool {
    pool.metadata.deletion_timestamp.is_some()
        || is_annotation_true(pool, labels::DRAIN)
        || matches!(Departure::of(pool), Some(Departure::Emptying | Departure::Emptied))
}

/// Whether the pool is excluded from new placements: it is draining or cordoned.
pub(crate) fn is_unschedulable(pool: &CStorPool) -> bool {
    is_draining(pool) || is_annotation_true(pool, labels::CORDON)
}

/// Whether the pool's pod may be evicted even if volumes stop.
pub(crate) fn allows_eviction(pool: &CStorPool) -> bool {
    is_annotation_true(pool, labels::ALLOW_EVICTION)
}

/// The command that makes [`allows_eviction`] true.
pub(crate) fn allow_eviction_command(pool: &str) -> String {
    format!("kubectl annotate --overwrite csp {pool} {}=true", labels::ALLOW_EVICTION)
}

fn is_annotation_true(pool: &CStorPool, annotation: &str) -> bool {
    pool.annotations().get(annotation).is_some_and(|value| value == "true")
}

/// The pool's entry in the peer table; `None` until its id and address are known.
fn peer(pool: &CStorPool) -> Option<Peer> {
    let status = pool.status.as_ref()?;
    let id: PoolId = status.pool_id.as_ref()?.parse().ok()?;
    Some(Peer { pool: id.to_bytes(), endpoint: status.endpoint.clone()? })
}
