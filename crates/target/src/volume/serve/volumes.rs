//! The volume table of a target process, with each volume's access rules, limits and role.

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ballast_api::control::{Peer, TargetVolume};
use ballast_api::replica::WatchReply;
use ballast_api::{BlockCount, Epoch, Frontend, IoLimits, PoolId, TargetId, VolumeId};
use ballast_client::{Attachments, LOGICAL_BLOCK, RaftVolume, VolumeOptions, VolumeState};
use ballast_rpc::{Endpoint, EndpointError};
use futures_util::future::join_all;
use tokio::task::JoinSet;
use tonic::Status;
use tonic_health::ServingStatus;

use super::handover;
use super::owner::OwnerLookup;
use super::standby::{self, Demand, Failover};
use crate::scsi::UnitState;
use crate::server::secrets::Accounts;
use crate::server::{Subsystem, TargetAccess, TargetServer};

/// Settings for all volumes of the process; see [`super::TargetOptions`] and [`super::Features`].
pub(super) struct Settings {
    pub(super) io_wait: Duration,
    pub(super) initiators: Vec<String>,
    pub(super) standby: Option<SocketAddr>,
    pub(super) require_attachment: bool,
    pub(super) handover: bool,
}

/// A volume in the table.
pub(super) struct Entry {
    /// The IQN or NQN.
    pub(super) iqn: String,
    pub(super) name: String,
    pub(super) replicas: Vec<Peer>,
    /// The configured capacity. The device may report a larger one.
    pub(super) blocks: BlockCount,
    pub(super) read_only: bool,
    /// New logins fail with a retryable status.
    closed: bool,
    /// `None` while another target serves the volume.
    pub(super) device: Option<Arc<RaftVolume>>,
    pub(super) demand: Arc<Demand>,
    /// The task of a standby or a replacement. Dropping the entry aborts it.
    failover: JoinSet<()>,
}

/// The volumes of the process.
pub(super) struct Volumes {
    /// Identifies this run of the process in latency reports.
    pub(super) instance: TargetId,
    pub(super) server: TargetServer<RaftVolume>,
    pub(super) settings: Settings,
    table: Mutex<HashMap<VolumeId, Entry>>,
    accounts: Mutex<Option<Accounts>>,
    /// Separate from `table`, which SetVolumes replaces. Lock order: `table`, then `limits`.
    limits: Mutex<HashMap<VolumeId, IoLimits>>,
    /// Whether a volume list has been received, from hints or from SetVolumes.
    configured: AtomicBool,
    is_leaving: AtomicBool,
}

pub(super) fn invalid(error: impl ToString) -> Status {
    Status::invalid_argument(error.to_string())
}

fn parse_peers(peers: &[Peer]) -> Result<Vec<(PoolId, Endpoint)>, Status> {
    let parse = |peer: &Peer| {
        let pool = PoolId::from_slice(&peer.pool).map_err(invalid)?;
        Ok((pool, peer.endpoint.parse().map_err(|error: EndpointError| invalid(error))?))
    };
    peers.iter().map(parse).collect()
}

impl Volumes {
    pub(super) fn new(server: TargetServer<RaftVolume>, accounts: Option<Accounts>, settings: Settings) -> Arc<Self> {
        Arc::new(Self {
            instance: TargetId::random(),
            server,
            settings,
            table: Mutex::default(),
            accounts: Mutex::new(accounts),
            limits: Mutex::default(),
            configured: AtomicBool::default(),
            is_leaving: AtomicBool::default(),
        })
    }

    pub(super) fn table(&self) -> MutexGuard<'_, HashMap<VolumeId, Entry>> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn access(&self) -> TargetAccess {
        let accounts = self.accounts.lock().unwrap_or_else(PoisonError::into_inner);
        let chap = accounts.as_ref().map(|accounts| accounts.session.clone());
        TargetAccess { initiators: self.settings.initiators.clone(), chap }
    }

    pub(super) fn set_accounts(&self, new: Accounts) {
        let mut accounts = self.accounts.lock().unwrap_or_else(PoisonError::into_inner);
        if accounts.as_ref() == Some(&new) {
            return;
        }
        self.server.set_discovery_chap(new.discovery.clone());
        *accounts = Some(new);
        drop(accounts);
        for entry in self.table().values() {
            self.server.set_access(&entry.iqn, self.access());
        }
        tracing::info!("reloaded the CHAP accounts; they apply to new logins");
    }

    fn limits(&self) -> MutexGuard<'_, HashMap<VolumeId, IoLimits>> {
        self.limits.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces all limits. Volumes that are not listed become unlimited.
    pub(super) fn set_limits(&self, new: HashMap<VolumeId, IoLimits>) {
        let table = self.table();
        let mut current = self.limits();
        for (id, entry) in table.iter() {
            let limits = new.get(id).copied().unwrap_or_default();
            if limits != current.get(id).copied().unwrap_or_default() {
                self.apply_limits(entry, limits);
            }
        }
        *current = new;
    }

    fn apply_limits(&self, entry: &Entry, limits: IoLimits) {
        let [iops, mib_per_second] = [limits.iops, limits.mib_per_second].map(|limit| limit.map(u32::from));
        tracing::info!(volume = entry.name, iops, mib_per_second, "I/O limits set");
        self.server.set_limits(&entry.iqn, limits);
    }

    /// Adds or updates the listed volumes. An invalid volume is logged and does not affect the others.
    pub(super) fn apply_hints(self: &Arc<Self>, volumes: Vec<TargetVolume>) {
        for volume in volumes {
            let name = volume.name.clone();
            let id = VolumeId::from_slice(&volume.volume).map_err(invalid);
            if let Err(status) = id.and_then(|id| self.add(id, volume)) {
                tracing::error!(volume = name, error = status.message(), "cannot serve a volume listed in the hints");
            }
        }
        self.configured.store(true, Ordering::Release);
        self.server.settle();
    }

    /// Serves exactly the volumes in `desired`, and removes all others.
    pub(super) fn replace(self: &Arc<Self>, desired: HashMap<VolumeId, TargetVolume>) -> Result<(), Status> {
        let removed: Vec<_> = {
            let mut table = self.table();
            let ids: Vec<_> = table.keys().filter(|id| !desired.contains_key(id)).copied().collect();
            ids.into_iter().filter_map(|id| table.remove(&id)).collect()
        };
        removed.iter().for_each(|entry| self.withdraw(entry));
        // One volume's refusal must not hold up the others.
        let results: Vec<_> = desired.into_iter().map(|(id, volume)| self.add(id, volume)).collect();
        self.server.announce_changes();
        results.into_iter().collect::<Result<(), _>>()?;
        self.configured.store(true, Ordering::Release);
        self.server.settle();
        Ok(())
    }

    fn withdraw(&self, entry: &Entry) {
        tracing::info!(volume = %entry.name, name = entry.iqn, "volume is no longer served");
        self.server.remove_target(&entry.iqn);
        self.server.forget_elsewhere(&entry.iqn);
    }

    /// Withdraws a volume for a change of protocol, unless it is in use.
    fn withdraw_unused(&self, entry: &Entry) -> Result<(), Status> {
        self.server.set_closed(&entry.iqn, true);
        if !self.server.sessions(&entry.iqn).is_empty() {
            self.server.set_closed(&entry.iqn, entry.closed);
            let text = format!("volume {} is in use; disconnect its hosts before changing its protocol", entry.name);
            return Err(Status::failed_precondition(text));
        }
        self.withdraw(entry);
        Ok(())
    }

    pub(super) fn readiness(&self) -> ServingStatus {
        let table = self.table();
        let is_fenced =
            |entry: &Entry| entry.device.as_ref().is_some_and(|device| device.stats().state == VolumeState::Fenced);
        // In standby mode a lost volume may be taken back, so the process stays ready.
        let superseded = self.settings.standby.is_none() && !table.is_empty() && table.values().all(is_fenced);
        if self.configured.load(Ordering::Acquire) && !superseded {
            ServingStatus::Serving
        } else {
            ServingStatus::NotServing
        }
    }

    fn add(self: &Arc<Self>, id: VolumeId, volume: TargetVolume) -> Result<(), Status> {
        let replicas = parse_peers(&volume.replicas)?;
        // The normalized form, for status reports.
        let peers: Vec<Peer> = replicas
            .iter()
            .map(|(pool, endpoint)| Peer { pool: pool.to_bytes(), endpoint: endpoint.to_string() })
            .collect();
        let blocks = BlockCount(volume.blocks);
        let mut table = self.table();
        let frontend = Frontend::of_name(&volume.iqn);
        if let Some(entry) = table.get(&id).filter(|entry| Frontend::of_name(&entry.iqn) != frontend) {
            self.withdraw_unused(entry)?;
            table.remove(&id);
        }
        if let Some(entry) = table.get_mut(&id) {
            if entry.iqn != volume.iqn {
                let text = format!("volume {} is served with another name; remove it first", entry.name);
                return Err(Status::failed_precondition(text));
            }
            // A smaller size comes from a stale caller; volumes never shrink.
            entry.blocks = entry.blocks.max(blocks);
            entry.replicas = peers;
            entry.read_only = volume.read_only;
            entry.closed = volume.closed;
            self.server.set_closed(&entry.iqn, volume.closed);
            if let Some(device) = &entry.device {
                device.grow(blocks);
                device.set_read_only(volume.read_only);
                device.set_replicas(replicas);
            }
            return Ok(());
        }
        let TargetVolume { iqn, name, read_only, closed, .. } = volume;
        if frontend == Frontend::Nvme && self.server.nvme_addrs().is_empty() {
            tracing::warn!(
                volume = name,
                "no host can reach this NVMe volume, because the target has no --nvme-portal"
            );
        }
        let (device, demand, failover) = (None, Arc::default(), JoinSet::new());
        let mut entry = Entry { iqn, name, replicas: peers, blocks, read_only, closed, device, demand, failover };
        if self.settings.standby.is_some() {
            self.server.send_elsewhere(&entry.iqn, None, self.access());
            entry.failover.spawn(standby::run(self.clone(), id, entry.demand.clone()));
        } else if self.settings.handover {
            self.server.send_elsewhere(&entry.iqn, None, self.access());
            entry.failover.spawn(standby::replace(self.clone(), id, entry.demand.clone()));
        } else {
            self.open(id, Epoch(0), &mut entry)?;
        }
        table.insert(id, entry);
        Ok(())
    }

    /// Takes a volume over and serves it.
    fn open(&self, id: VolumeId, known_epoch: Epoch, entry: &mut Entry) -> Result<Arc<RaftVolume>, Status> {
        let device = RaftVolume::open(VolumeOptions {
            volume: id,
            name: entry.name.clone(),
            blocks: entry.blocks,
            // A new id for each takeover, so that a delayed message from an earlier one is not
            // attributed to it.
            target: TargetId::random(),
            replicas: parse_peers(&entry.replicas)?,
            io_wait: self.settings.io_wait,
            read_only: entry.read_only,
            heard: known_epoch,
            portal: self.settings.standby.as_ref().map(SocketAddr::to_string).unwrap_or_default(),
        });
        let device = Arc::new(device.requiring_attachment(self.settings.require_attachment));
        self.server.add_target(entry.iqn.clone(), device.clone(), self.access()).map_err(invalid)?;
        self.server.set_closed(&entry.iqn, entry.closed);
        if let Some(limits) = self.limits().get(&id).filter(|limits| **limits != IoLimits::default()) {
            self.apply_limits(entry, *limits);
        }
        entry.device = Some(device.clone());
        Ok(device)
    }

    /// Serves on at shutdown, until a successor has taken each volume that is in use, or none will.
    pub(super) async fn hand_over(&self) {
        self.is_leaving.store(true, Ordering::Release);
        if self.settings.standby.is_some() || self.settings.handover {
            let served: Vec<_> = self
                .table()
                .iter()
                .filter_map(|(id, entry)| Some((*id, entry.iqn.clone(), entry.device.clone()?)))
                .collect();
            join_all(served.into_iter().map(|(id, iqn, device)| self.hand_over_volume(id, iqn, device))).await;
        }
    }

    async fn hand_over_volume(&self, id: VolumeId, iqn: String, device: Arc<RaftVolume>) {
        let replicas = self.endpoints(id).unwrap_or_default();
        let release_hosts = || (!self.server.sessions(&iqn).is_empty()).then(|| self.server.release_spare_paths(&iqn));
        if handover::leave(&device, OwnerLookup::new(id), &replicas, self.settings.handover, release_hosts).await {
            tracing::info!(name = iqn, "volume handed over");
            self.demote(id);
        }
    }

    /// Drops all volumes at shutdown.
    pub(super) fn close(&self) {
        self.table().clear();
    }
}

impl Failover for Volumes {
    fn endpoints(&self, id: VolumeId) -> Option<Vec<Endpoint>> {
        let table = self.table();
        let replicas = parse_peers(&table.get(&id)?.replicas).unwrap_or_default();
        Some(replicas.into_iter().map(|(_, endpoint)| endpoint).collect())
    }

    fn redirect(&self, id: VolumeId, portal: Option<SocketAddr>) {
        // The leader reports this process's own portal until it detects that the previous run has
        // ended.
        let portal = portal.filter(|portal| self.settings.standby != Some(*portal));
        if let Some(entry) = self.table().get(&id) {
            self.server.send_elsewhere(&entry.iqn, portal, self.access());
        }
    }

    fn prepare(&self, id: VolumeId, report: &WatchReply) -> BTreeSet<String> {
        let mut table = self.table();
        let Some(entry) = table.get_mut(&id).filter(|entry| Frontend::of_name(&entry.iqn) == Frontend::Nvme) else {
            return BTreeSet::new();
        };
        // A host shrinks its disk to the size that any path reports.
        entry.blocks = entry.blocks.max(BlockCount(report.blocks));
        let stored = Attachments::from_state(report.state.clone());
        let subsystem = Subsystem {
            uuid: *id.as_bytes(),
            state: UnitState { blocks: entry.blocks.bytes() / LOGICAL_BLOCK, read_only: entry.read_only },
            access: self.access(),
            attachments: stored.or_else(|| self.settings.require_attachment.then(Arc::default)),
        };
        self.server.stand_by(&entry.iqn, subsystem);
        self.server.ready_hosts(&entry.iqn)
    }

    fn announce_growth(&self) {
        self.server.announce_changes();
    }

    fn is_leaving(&self) -> bool {
        self.is_leaving.load(Ordering::Acquire)
    }

    fn promote(&self, id: VolumeId, known_epoch: Epoch) -> Option<Arc<RaftVolume>> {
        let mut table = self.table();
        if self.is_leaving() {
            return None;
        }
        let entry = table.get_mut(&id)?;
        let opened = self.open(id, known_epoch, entry);
        opened.inspect_err(|status| tracing::error!(volume = entry.name, error = status.message(), "not served")).ok()
    }

    fn disconnect(&self, id: VolumeId) {
        if let Some(entry) = self.table().get(&id) {
            self.server.remove_target(&entry.iqn);
        }
    }

    fn demote(&self, id: VolumeId) {
        let mut table = self.table();
        let Some(entry) = table.get_mut(&id) else { return };
        // Set the redirect first, so that no login fails with "target not found".
        self.server.send_elsewhere(&entry.iqn, None, self.access());
        self.server.remove_target(&entry.iqn);
        if let Some(device) = entry.device.take() {
            entry.blocks = entry.blocks.max(device.blocks());
        }
    }
}
