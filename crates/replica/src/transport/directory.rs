//! The addresses of the other pools. The control plane sets them, and may change them while groups run.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use ballast_api::control::{Slowness, StorageNetworkReport};
use ballast_api::{PoolId, ReplicaId};
use ballast_rpc::{Endpoint, Subnet};
use ballast_shard::{Shard, Shards};
use openraft::RaftMetrics;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::type_config::alias::WatchReceiverOf;
use tokio::sync::Semaphore;

use super::link::{Link, LinkError};
use super::probe::{Condition, Prober, StorageNetwork};
use super::throttle::Throttle;
use crate::model::rewind::space::Space;
use crate::model::types::Config;

/// The reads that all scans of a pool may have in flight.
const SCAN_READS: usize = 2;

type Metrics = WatchReceiverOf<Config, RaftMetrics<Config>>;

/// The address book of a pool process.
#[derive(Clone)]
pub struct Directory {
    own: PoolId,
    links: Arc<Mutex<HashMap<PoolId, Arc<Link>>>>,
    throttle: Arc<Throttle>,
    prober: Arc<Prober>,
    scans: Arc<Semaphore>,
    shards: Arc<Shards>,
    /// Set in the copy that one group uses.
    group: Arc<OnceLock<Metrics>>,
}

impl Directory {
    /// Creates an empty directory for the pool `own`.
    pub fn new(own: PoolId) -> Self {
        Self {
            own,
            links: Arc::default(),
            throttle: Arc::default(),
            prober: Arc::default(),
            scans: Arc::new(Semaphore::new(SCAN_READS)),
            shards: Arc::default(),
            group: Arc::default(),
        }
    }

    /// A copy with the same links, for [`Self::attach_group`].
    pub(crate) fn for_group(&self) -> Self {
        Self { group: Arc::default(), ..self.clone() }
    }

    pub(crate) fn attach_group(&self, metrics: Metrics) {
        _ = self.group.set(metrics);
    }

    /// The links to the group's other members that store data. Without a membership, all links.
    pub(crate) fn data_members(&self) -> Vec<Arc<Link>> {
        let membership = self.group.get().map(|metrics| metrics.borrow_watched().membership_config.clone());
        let Some(membership) = membership.filter(|stored| stored.log_id().is_some()) else { return self.links() };
        let others = membership.nodes().filter(|(id, node)| node.pool != self.own && !ReplicaId(**id).is_witness());
        others.filter_map(|(_, node)| self.link(node.pool).ok()).collect()
    }

    /// The shard for a new member or connection.
    pub(crate) fn assign_shard(&self) -> Shard {
        self.shards.assign()
    }

    pub(crate) fn prober(&self) -> &Prober {
        &self.prober
    }

    /// Whether a pool's disks, or the link to it, are slow.
    pub(crate) fn slowness(&self, pool: PoolId) -> Slowness {
        if pool == self.own {
            return self.prober.slowness();
        }
        self.link(pool).map_or(Slowness::None, |link| link.health().slowness())
    }

    /// What a pool has recently reported about its space.
    pub(crate) fn space(&self, pool: PoolId) -> Space {
        if pool == self.own {
            return self.prober.space();
        }
        self.link(pool).ok().and_then(|link| link.health().report()).map(|report| report.space).unwrap_or_default()
    }

    /// What a pool has recently reported about its disks.
    pub(crate) fn condition(&self, pool: PoolId) -> Condition {
        if pool == self.own {
            return self.prober.condition();
        }
        self.link(pool).ok().and_then(|link| link.health().report()).map(|report| report.condition).unwrap_or_default()
    }

    /// Whether a pool's last probe has failed, or its address is unknown.
    pub(crate) fn is_silent(&self, pool: PoolId) -> bool {
        pool != self.own && self.link(pool).map_or(true, |link| link.health().is_silent())
    }

    pub(crate) fn scans(&self) -> &Semaphore {
        &self.scans
    }

    /// The pools to which the link is slow, in order.
    pub(crate) fn slow_links(&self) -> Vec<PoolId> {
        let mut pools: Vec<PoolId> = self.table().into_iter().map(|(pool, _)| pool).collect();
        pools.retain(|pool| self.link(*pool).is_ok_and(|link| link.health().is_link_slow()));
        pools
    }

    pub(crate) fn throttle(&self) -> &Throttle {
        &self.throttle
    }

    /// Prefers `subnet` for connections to pools that have an address in it. `locate` returns where this pool
    /// listens there at present; it is called for every probe, and must not block. Only the first call counts.
    pub fn use_storage_network(&self, subnet: Subnet, locate: impl Fn() -> Option<SocketAddr> + Send + Sync + 'static) {
        _ = self.prober.storage.set(StorageNetwork { subnet, locate: Box::new(locate) });
    }

    pub(crate) fn storage_network_report(&self) -> Option<StorageNetworkReport> {
        let storage = self.prober.storage.get()?;
        let mut report = StorageNetworkReport::default();
        report.subnet = storage.subnet.to_string();
        report.address = (storage.locate)().map(|address| address.to_string());
        for (pool, _) in self.table() {
            // A pool that responds on neither network is down, which is reported elsewhere.
            let Some(link) = self.link(pool).ok().filter(|link| link.health().report().is_some()) else { continue };
            if link.is_on_storage_network() {
                report.connected.push(pool.to_bytes());
            } else if link.has_fallen_back() {
                report.fallen_back.push(pool.to_bytes());
            }
        }
        Some(report)
    }

    /// Replaces the table. Links whose address did not change keep their connection.
    pub fn set(&self, peers: impl IntoIterator<Item = (PoolId, Endpoint)>) {
        let mut links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
        let mut new = HashMap::new();
        for (pool, endpoint) in peers {
            let kept = links.remove(&pool).filter(|link| *link.endpoint() == endpoint);
            new.insert(
                pool,
                kept.unwrap_or_else(|| {
                    Link::to_peer(self.own, endpoint, Some((pool, self.prober.clone())), self.assign_shard())
                }),
            );
        }
        self.prober.set_peers(new.keys().copied().collect());
        *links = new;
    }

    /// The table in use, ordered by pool.
    pub fn table(&self) -> Vec<(PoolId, Endpoint)> {
        let links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
        let mut table: Vec<_> = links.iter().map(|(pool, link)| (*pool, link.endpoint().clone())).collect();
        table.sort_by_key(|(pool, _)| *pool);
        table
    }

    /// The links to all other pools.
    pub fn links(&self) -> Vec<Arc<Link>> {
        let links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
        links.iter().filter(|(pool, _)| **pool != self.own).map(|(_, link)| link.clone()).collect()
    }

    /// The pools that refuse new writes.
    pub fn full(&self) -> Vec<PoolId> {
        let links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
        links.iter().filter(|(_, link)| link.is_full()).map(|(pool, _)| *pool).collect()
    }

    /// The link to a pool.
    pub fn link(&self, pool: PoolId) -> Result<Arc<Link>, LinkError> {
        let links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
        links.get(&pool).cloned().ok_or(LinkError::Unknown(pool))
    }
}
