//! The control plane of local mode: tracks pools and volumes and configures the processes.
//!
//! `Cluster` does the I/O. The decisions are pure functions in `reconcile` and [`ballast_planner`],
//! which `health`, `placement` and `repair_plan` adapt. One change runs at a time; a status request
//! never waits for a change.

mod duplicates;
mod error;
mod frontend;
mod group;
mod health;
mod hosts;
mod leader;
mod model;
mod past;
mod placement;
mod pool_removal;
mod rebalance;
mod reconcile;
mod registry;
mod removal;
mod repair;
mod repair_plan;
mod restore;
mod revert;
mod rewind;
mod salvage;
mod scrub;
mod snapshots;
pub(crate) mod stamps;
pub mod standalone;
mod standby;
mod status;
mod tasks;
mod verify;
mod volumes;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;

use ballast_api::control::{Peer, PeerTable, PoolStatus, TargetVolume, VolumeTable};
use ballast_api::{Frontend, PoolId, VolumeId};
use ballast_planner::internal::lineage::Roster;
use tokio::sync::{Mutex, Notify, watch};

pub use error::VolumeError;
use model::Table;
pub(crate) use rebalance::rebalance_loop;
pub(crate) use registry::Registry;
pub use registry::RegistryError;
pub use scrub::scrub;
pub use status::pool_report;
pub(crate) use tasks::spawn_tasks;
pub(crate) use volumes::NewVolume;

use self::model::{Member, Phase, PoolRecord, Volume};
use self::reconcile::{Action, FoundReplica, PoolScan};
use crate::datadir::DataDir;
use crate::names::VolumeName;
use crate::report::{ProcessKind, ProcessState};
use crate::rpc::{Client, Rpc, RpcError};
use crate::supervisor::{ProcessStatus, StopRequest};

/// What the pools that responded have just reported.
type Scans = [(PoolScan, PoolStatus)];

/// A child process, as seen by the control plane.
pub(crate) struct Node {
    /// `pool-N`, `target` or `standby`
    pub(crate) name: String,
    pub(crate) kind: ProcessKind,
    /// Devices of a pool.
    pub(crate) devices: Vec<PathBuf>,
    /// The state that the supervisor publishes.
    pub(crate) status: watch::Receiver<ProcessStatus>,
    /// The value of `status.starts` for the last process that was configured; 0 before the first.
    configured: watch::Sender<u32>,
    /// If this pool is a duplicate, the name of the original.
    original: watch::Sender<Option<String>>,
    /// A removed pool stays in the list of nodes, because tasks refer to nodes by index.
    removed: watch::Sender<bool>,
    stop: StopRequest,
    rpc: Client,
}

impl Node {
    /// The child `name`, which listens on its socket in `dir`.
    pub(crate) fn new(
        dir: &DataDir,
        name: &str,
        kind: ProcessKind,
        devices: Vec<PathBuf>,
        status: watch::Receiver<ProcessStatus>,
        stop: StopRequest,
    ) -> Self {
        let Rpc(rpc) = Rpc::new(name, dir.socket(name));
        Self {
            name: name.to_owned(),
            kind,
            devices,
            status,
            configured: watch::Sender::new(0),
            original: watch::Sender::new(None),
            removed: watch::Sender::new(false),
            stop,
            rpc,
        }
    }

    /// Changes each time a process has been configured.
    pub(crate) fn configured(&self) -> watch::Receiver<u32> {
        self.configured.subscribe()
    }

    fn original(&self) -> Option<String> {
        self.original.borrow().clone()
    }

    /// Whether the pool runs, has been configured, and may talk to the others.
    fn accepts_peers(&self) -> bool {
        *self.configured.borrow() > 0 && self.is_running() && self.original().is_none()
    }

    fn is_removed(&self) -> bool {
        *self.removed.borrow()
    }

    fn is_running(&self) -> bool {
        self.status.borrow().state == ProcessState::Running
    }
}

/// The result of looking up a pool's process.
enum Location<'a> {
    /// This process serves it.
    Here(&'a Node),
    /// The pool's directory was removed, together with its replicas.
    Gone,
    /// A process that has not responded since startup may serve the pool.
    Unknown,
}

/// The control plane failed to configure a process or to record a change.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// A call to a process failed.
    #[error(transparent)]
    Rpc(#[from] RpcError),
    /// The registry cannot be written.
    #[error(transparent)]
    Registry(#[from] RegistryError),
    /// A process sent an invalid response.
    #[error("{process} responded with {what}, which suggests a version mismatch; restart `ballast up`")]
    Answer {
        /// The name of the process.
        process: String,
        /// The invalid part of the response.
        what: &'static str,
    },
}

/// The control plane of one `ballast up`.
pub(crate) struct Cluster {
    dir: DataDir,
    portal: SocketAddr,
    /// Those of both targets. Empty if NVMe/TCP is off.
    nvme_portals: Vec<SocketAddr>,
    /// Volumes that initiators may not write.
    read_only: Vec<VolumeName>,
    /// The usage above which pools refuse new writes.
    threshold_percent: u64,
    nodes: Vec<Node>,
    registry: Registry,
    table: watch::Sender<Table>,
    /// The change lock, which serializes all changes.
    changes: Mutex<()>,
    /// Notified when work has failed and must be retried.
    retry_needed: Notify,
    /// A volume may need a membership change.
    repairs: Notify,
    /// A pending snapshot may have been left behind.
    sweep_needed: Notify,
    /// Volumes that are temporarily closed to new logins.
    closed: std::sync::Mutex<BTreeSet<VolumeId>>,
}

/// Closes a volume to new logins while it lives. Closing and reopening take effect only when the
/// volume table is pushed to the targets.
struct ClosedGuard<'a>(&'a Cluster, VolumeId);

impl Drop for ClosedGuard<'_> {
    fn drop(&mut self) {
        self.0.closed().remove(&self.1);
        self.0.retry_needed.notify_one();
    }
}

impl Cluster {
    /// Creates the control plane for `nodes`, with the table loaded from the registry.
    pub(crate) fn new(dir: DataDir, portal: SocketAddr, nodes: Vec<Node>, registry: Registry) -> Self {
        let table = watch::Sender::new(registry.load());
        let (changes, retry_needed) = (Mutex::new(()), Notify::new());
        let closed = std::sync::Mutex::default();
        Self {
            dir,
            portal,
            nvme_portals: Vec::new(),
            read_only: Vec::new(),
            threshold_percent: 100,
            nodes,
            registry,
            table,
            changes,
            retry_needed,
            repairs: Notify::new(),
            sweep_needed: Notify::new(),
            closed,
        }
    }

    /// Exports these volumes read-only.
    pub(crate) fn with_read_only(self, read_only: Vec<VolumeName>) -> Self {
        Self { read_only, ..self }
    }

    pub(crate) fn with_threshold(self, percent: u8) -> Self {
        Self { threshold_percent: percent.into(), ..self }
    }

    pub(crate) fn with_nvme_portals(self, nvme_portals: Vec<SocketAddr>) -> Self {
        Self { nvme_portals, ..self }
    }

    /// The children.
    pub(crate) fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// A copy of the table of pools and volumes.
    pub(crate) fn table(&self) -> Table {
        self.table.borrow().clone()
    }

    fn pools(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.kind == ProcessKind::Pool && !node.is_removed())
    }

    /// A pool whose volumes are unknown, because it has not responded since the registry was created.
    pub(crate) fn unidentified_pool(&self) -> Option<&str> {
        let is_known = |node: &&Node| node.original().is_some() || self.table.borrow().pool_named(&node.name).is_some();
        self.pools().find(|node| !is_known(node)).map(|node| node.name.as_str())
    }

    /// The pools that are not being drained.
    fn open_pools(&self) -> impl Iterator<Item = &Node> {
        let is_draining = |node: &Node| self.table.borrow().pool_named(&node.name).is_some_and(|pool| pool.draining);
        self.pools().filter(move |node| !is_draining(node) && node.original().is_none())
    }

    /// The process of a pool.
    fn locate(&self, id: PoolId) -> Location<'_> {
        let name = self.table.borrow().pools.get(&id).map(|pool| pool.name.clone());
        match self.pools().find(|node| Some(&node.name) == name.as_ref()) {
            Some(node) => Location::Here(node),
            // The pool is gone only if every process has reported its pool id.
            None if self.pools().all(|node| *node.configured.borrow() > 0) => Location::Gone,
            None => Location::Unknown,
        }
    }

    /// Configures a process that has started. A target gets the volume table. A pool is identified,
    /// gets the peer table and is reconciled.
    async fn configure(&self, node: &Node) -> Result<(), ClusterError> {
        match node.kind {
            ProcessKind::Target => {
                let _change = self.changes.lock().await;
                Ok(node.rpc.set_volumes(self.volumes()).await?)
            }
            ProcessKind::Pool => {
                // Called without the lock, because a pool that is still recovering blocks here.
                let status = node.rpc.pool_status().await?;
                let id = PoolId::from_slice(&status.pool)
                    .map_err(|_| ClusterError::Answer { process: node.name.clone(), what: "an invalid pool id" })?;
                let _change = self.changes.lock().await;
                if node.is_removed() {
                    return Ok(());
                }
                let original = self.find_original(node, id, &status).await?;
                node.original.send_replace(original.clone());
                if let Some(original) = original {
                    return self.refuse(node, &original).await;
                }
                let draining = self.table.borrow().is_draining(id);
                let record = PoolRecord { id, name: node.name.clone(), devices: node.devices.clone(), draining };
                let new = self.table.send_if_modified(|table| table.record_pool(record));
                if new {
                    self.registry.save_pools(&self.table()).await?;
                    self.announce_pool(node).await;
                }
                node.rpc.set_peers(self.peers()).await?;
                self.reconcile().await?;
                if new {
                    // Known volumes may have a replica in the new pool.
                    self.push_volumes_or_retry().await;
                }
                Ok(())
            }
        }
    }

    /// Sends the peer table to all other pools. Unreachable pools get it when they are back.
    async fn announce_pool(&self, new: &Node) {
        for other in self.pools().filter(|node| node.name != new.name && node.accepts_peers()) {
            if let Err(error) = other.rpc.set_peers(self.peers()).await {
                tracing::warn!(pool = other.name, %error, "cannot send the peer list to a pool");
                self.retry_needed.notify_one();
            }
        }
    }

    fn peers(&self) -> PeerTable {
        let table = self.table.borrow();
        let peer = |pool: &PoolRecord| Peer {
            pool: pool.id.to_bytes(),
            endpoint: crate::rpc::unix_endpoint(&self.dir.socket(&pool.name)),
        };
        PeerTable { peers: table.pools.values().map(peer).collect() }
    }

    /// The target, and the standby if there is one.
    fn targets(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.kind == ProcessKind::Target)
    }

    /// The volumes that a target must serve.
    fn volumes(&self) -> VolumeTable {
        let peers = self.peers().peers;
        let table = self.table.borrow();
        let closed = self.closed().clone();
        let describe = |volume: &Volume, frontend: Frontend| TargetVolume {
            volume: volume.id.to_bytes(),
            name: volume.name.to_string(),
            iqn: frontend.qualify(volume.name.as_str()),
            blocks: volume.blocks,
            read_only: self.read_only.contains(&volume.name),
            closed: closed.contains(&volume.id),
            replicas: volume
                .replicas()
                .filter_map(|member| peers.iter().find(|peer| peer.pool[..] == member.pool.as_bytes()[..]).cloned())
                .collect(),
        };
        let is_whole = |volume: &&Volume| !self.is_restoring(volume.id) && !self.is_reverting(volume.id);
        let entry = |volume: &Volume| Some(describe(volume, self.served_frontend(volume.id).ok().flatten()?));
        VolumeTable { volumes: table.served().filter(is_whole).filter_map(entry).collect() }
    }

    fn closed(&self) -> std::sync::MutexGuard<'_, BTreeSet<VolumeId>> {
        self.closed.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// `None` if the volume is already closed.
    fn close(&self, volume: VolumeId) -> Option<ClosedGuard<'_>> {
        self.closed().insert(volume).then(|| ClosedGuard(self, volume))
    }

    /// Sends the volume table to the targets, and schedules a retry on failure. Returns whether all
    /// targets received it.
    async fn push_volumes_or_retry(&self) -> bool {
        let volumes = self.volumes();
        let mut all = true;
        for target in self.targets() {
            let Err(error) = target.rpc.set_volumes(volumes.clone()).await else { continue };
            if *target.configured.borrow() == target.status.borrow().starts {
                let target = &target.name;
                tracing::warn!(target, %error, "cannot send the volume list to a target; retrying");
            }
            self.retry_needed.notify_one();
            all = false;
        }
        all
    }

    /// The replicas of each pool that responds.
    async fn scan(&self) -> Vec<(PoolScan, PoolStatus)> {
        let queries = self.pools().filter(|node| node.is_running()).map(async |node| {
            let status = node.rpc.pool_status().await.ok()?;
            let pool = PoolId::from_slice(&status.pool).ok()?;
            // Skip a pool that has replaced the known pool of this name until it is configured.
            (self.table.borrow().pool_named(&node.name)?.id == pool).then_some(())?;
            let replicas = status.replicas.iter().filter_map(found_replica).collect();
            Some((PoolScan { pool, replicas }, status))
        });
        futures_util::future::join_all(queries).await.into_iter().flatten().collect()
    }

    /// Corrects the table from the pools and completes interrupted changes. The caller holds the
    /// change lock.
    async fn reconcile(&self) -> Result<(), ClusterError> {
        let scans: Vec<PoolScan> = self.scan().await.into_iter().map(|(scan, _)| scan).collect();
        let plan = reconcile::reconcile(&self.table.borrow(), &scans);
        for note in &plan.notes {
            tracing::warn!("{note}");
        }
        let mut served = plan.changed.iter().any(|volume| volume.phase == Phase::Ready) || !plan.removed.is_empty();
        for volume in plan.changed {
            if !self.table.borrow().volumes.contains_key(&volume.id) {
                self.table.send_modify(|table| _ = table.adopted.insert(volume.id));
            }
            self.save(volume).await?;
        }
        for id in plan.removed {
            self.remove_record(id).await?;
        }
        for action in plan.actions {
            let (id, done) = match action {
                Action::Delete { volume, pool } => (volume, self.delete_replica(volume, pool).await),
                Action::Complete { volume, missing } => {
                    let Some(record) = self.table.borrow().volumes.get(&volume).cloned() else { continue };
                    let done = self.complete(&record, &missing).await;
                    served |= done.is_ok();
                    (volume, done)
                }
            };
            if let Err(error) = done {
                tracing::warn!(volume = %id, %error, "volume change failed; it will be retried");
                self.retry_needed.notify_one();
            }
        }
        self.remove_tombstones().await?;
        if served {
            self.push_volumes_or_retry().await;
        }
        Ok(())
    }

    async fn save(&self, volume: Volume) -> Result<(), ClusterError> {
        self.registry.save_volume(&volume).await?;
        self.table.send_modify(|table| {
            table.volumes.insert(volume.id, volume);
        });
        Ok(())
    }
}

fn found_replica(status: &ballast_api::control::ReplicaStatus) -> Option<FoundReplica> {
    let member = |member: &ballast_api::control::MemberStatus| {
        Some(Member { replica: ballast_api::ReplicaId(member.replica), pool: PoolId::from_slice(&member.pool).ok()? })
    };
    Some(FoundReplica {
        volume: ballast_api::VolumeId::from_slice(&status.volume).ok()?,
        name: status.name.clone(),
        blocks: status.blocks,
        members: status.members.iter().filter_map(member).collect(),
        voters: Roster::voters(status),
        position: model::Position::of(status),
        // Any trace of an election or of an entry.
        formed: status.term > 0 || status.last_index > 0 || status.applied_index > 0 || status.leader > 0,
        origin: status.origin.as_ref().and_then(|origin| {
            Some(model::Origin {
                volume: ballast_api::VolumeId::from_slice(&origin.volume).ok()?,
                snapshot: ballast_api::SnapshotId::from_slice(&origin.snapshot).ok()?,
            })
        }),
    })
}

#[cfg(test)]
pub(crate) mod fake;
#[cfg(test)]
mod tests;
