//! State shared by all controllers: watch caches, observations and rate limits.

mod node_leases;
mod orphans;
mod transfers;

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ballast_api::PoolId;
use ballast_api::control::{Peer, PeerTable};
use ballast_api::k8s::{BlockDevice, BlockDeviceClaim, CStorPool, CStorVolume, CStorVolumeReplica, labels};
use ballast_kubeutil::Reporter;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{ConfigMap, Node, PersistentVolume, Service};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::runtime::reflector::store::WriterDropped;
use kube::runtime::reflector::{ObjectRef, Store};
use kube::{Client, ResourceExt as _};
use tokio::time::Instant;

use self::node_leases::NodeLeases;
pub(crate) use self::orphans::Orphans;
use self::transfers::Schedules;
use crate::api::Object;
use crate::observe::{Heartbeats, Observations};
use crate::options::{Features, Options};
use crate::processes::Processes;
use crate::tls::Keeper;

/// After a pod was changed, the next one waits so long: its own trouble shows by then.
const BETWEEN_RESTARTS: Duration = Duration::from_secs(20);

/// The operator's memory of the cluster. Stores may be a moment old; what must not be is read from the API server.
pub(crate) struct Context {
    /// The way to the API server.
    pub(crate) client: Client,
    /// Settings.
    pub(crate) options: Options,
    pub(crate) sparse_keep_free_percent: u8,
    /// Present if the operator manages certificates.
    pub(crate) tls: Option<Arc<Keeper>>,
    /// The way to pools and targets.
    pub(crate) processes: Arc<dyn Processes>,
    /// What pools said last.
    pub(crate) observations: Observations,
    /// Replicas in pools that belong to no volume.
    pub(crate) orphans: Orphans,
    /// Which targets serve.
    pub(crate) targets: Heartbeats,
    pub(crate) node_leases: NodeLeases,
    /// When each volume's leader may be moved.
    pub(crate) transfers: Schedules,
    /// Volumes that this process has found healthy, and not otherwise since. What their objects say may be its predecessor's.
    healthy: Mutex<BTreeSet<String>>,
    events: Reporter,
    /// All pools.
    pub(crate) pools: Store<CStorPool>,
    /// All volumes.
    pub(crate) volumes: Store<CStorVolume>,
    /// All replicas.
    pub(crate) replicas: Store<CStorVolumeReplica>,
    /// All devices.
    pub(crate) devices: Store<BlockDevice>,
    /// All claims of devices.
    pub(crate) device_claims: Store<BlockDeviceClaim>,
    /// All nodes.
    pub(crate) nodes: Store<Node>,
    pub(crate) persistents: Store<PersistentVolume>,
    /// Our Deployments.
    pub(crate) deployments: Store<Deployment>,
    /// Our Services.
    pub(crate) services: Store<Service>,
    /// Our ConfigMaps.
    pub(crate) config_maps: Store<ConfigMap>,
    /// Our PodDisruptionBudgets.
    pub(crate) budgets: Store<PodDisruptionBudget>,
    /// The last change of a running pod, by kind.
    restarted: Mutex<HashMap<&'static str, Instant>>,
}

/// The stores of a [`Context`].
pub(crate) struct Stores {
    pub(crate) pools: Store<CStorPool>,
    pub(crate) volumes: Store<CStorVolume>,
    pub(crate) replicas: Store<CStorVolumeReplica>,
    pub(crate) devices: Store<BlockDevice>,
    pub(crate) device_claims: Store<BlockDeviceClaim>,
    pub(crate) nodes: Store<Node>,
    pub(crate) persistents: Store<PersistentVolume>,
    pub(crate) deployments: Store<Deployment>,
    pub(crate) services: Store<Service>,
    pub(crate) config_maps: Store<ConfigMap>,
    pub(crate) budgets: Store<PodDisruptionBudget>,
}

impl Stores {
    /// Waits until all of them are filled: an empty store is not an empty cluster.
    pub(crate) async fn ready(&self) -> Result<(), WriterDropped> {
        self.pools.wait_until_ready().await?;
        self.volumes.wait_until_ready().await?;
        self.replicas.wait_until_ready().await?;
        self.devices.wait_until_ready().await?;
        self.device_claims.wait_until_ready().await?;
        self.nodes.wait_until_ready().await?;
        self.persistents.wait_until_ready().await?;
        self.deployments.wait_until_ready().await?;
        self.services.wait_until_ready().await?;
        self.config_maps.wait_until_ready().await?;
        self.budgets.wait_until_ready().await
    }
}

impl Context {
    /// With empty memory.
    pub(crate) fn new(
        client: Client,
        (options, features): (Options, Features),
        processes: Arc<dyn Processes>,
        events: Reporter,
        stores: Stores,
    ) -> Self {
        let Stores {
            pools,
            volumes,
            replicas,
            devices,
            device_claims,
            nodes,
            persistents,
            deployments,
            services,
            config_maps,
            budgets,
        } = stores;
        let keeper = |tls| Arc::new(Keeper::new(&client, (options.clone(), tls), volumes.clone(), deployments.clone()));
        Self {
            tls: features.tls.map(keeper),
            sparse_keep_free_percent: features.sparse_keep_free_percent,
            client,
            options,
            processes,
            observations: Observations::default(),
            orphans: Orphans::default(),
            targets: Heartbeats::default(),
            node_leases: NodeLeases::default(),
            transfers: Schedules::default(),
            healthy: Mutex::default(),
            events,
            pools,
            volumes,
            replicas,
            devices,
            device_claims,
            nodes,
            persistents,
            deployments,
            services,
            config_maps,
            budgets,
            restarted: Mutex::default(),
        }
    }

    /// An object of the operator's namespace.
    pub(crate) fn own<K: Object>(&self, store: &Store<K>, name: &str) -> Option<Arc<K>> {
        store.get(&ObjectRef::new(name).within(&self.options.namespace))
    }

    /// A pool by its name.
    pub(crate) fn pool(&self, name: &str) -> Option<Arc<CStorPool>> {
        self.pools.get(&ObjectRef::new(name))
    }

    /// A node by its label kubernetes.io/hostname, or its name where it has none.
    pub(crate) fn node(&self, host: &str) -> Option<Arc<Node>> {
        let named = |node: &&Arc<Node>| {
            node.labels().get(labels::HOSTNAME).map_or_else(|| node.name_any() == host, |label| label == host)
        };
        self.nodes.state().iter().find(named).cloned()
    }

    /// Where all known pools listen, sorted.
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

    /// Notes how a volume was found.
    pub(crate) fn found(&self, volume: &str, healthy: bool) {
        let mut all = self.healthy.lock().unwrap_or_else(PoisonError::into_inner);
        if healthy {
            all.insert(volume.to_owned());
        } else {
            all.remove(volume);
        }
    }

    /// Whether this volume was healthy when it was looked at last.
    pub(crate) fn is_healthy(&self, volume: &str) -> bool {
        self.healthy.lock().unwrap_or_else(PoisonError::into_inner).contains(volume)
    }

    /// Whether a running pod of this kind may be changed now; notes that it is. One after the other.
    pub(crate) fn take_restart(&self, kind: &'static str) -> bool {
        let mut restarted = self.restarted.lock().unwrap_or_else(PoisonError::into_inner);
        if restarted.get(kind).is_some_and(|at| at.elapsed() < BETWEEN_RESTARTS) {
            return false;
        }
        restarted.insert(kind, Instant::now());
        true
    }
}

/// Whether somebody has cordoned the node (`kubectl cordon`).
pub(crate) fn is_cordoned(node: &Node) -> bool {
    node.spec.as_ref().and_then(|spec| spec.unschedulable).unwrap_or(false)
}

/// Whether a pool is to be empty: it is being deleted, or its annotation says so.
pub(crate) fn is_draining(pool: &CStorPool) -> bool {
    pool.metadata.deletion_timestamp.is_some() || says_true(pool, labels::DRAIN)
}

/// Whether a pool is to get no new replicas.
pub(crate) fn is_closed(pool: &CStorPool) -> bool {
    is_draining(pool) || says_true(pool, labels::CORDON)
}

fn says_true(pool: &CStorPool, annotation: &str) -> bool {
    pool.annotations().get(annotation).is_some_and(|value| value == "true")
}

/// How a pool is reached, once its identity and its address are known.
fn peer(pool: &CStorPool) -> Option<Peer> {
    let status = pool.status.as_ref()?;
    let id: PoolId = status.pool_id.as_ref()?.parse().ok()?;
    Some(Peer { pool: id.to_bytes(), endpoint: status.endpoint.clone()? })
}
