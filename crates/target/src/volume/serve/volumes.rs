//! The volumes of a target process: which there are, who may use them, and whether this process serves them now.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ballast_api::control::{Peer, TargetVolume};
use ballast_api::{BlockCount, Epoch, IoLimits, PoolId, TargetId, VolumeId};
use ballast_client::{RaftVolume, VolumeOptions, VolumeState};
use ballast_rpc::{Endpoint, EndpointError};
use tokio::task::JoinSet;
use tonic::Status;
use tonic_health::ServingStatus;

use super::standby::{self, Failover};
use crate::server::secrets::Accounts;
use crate::server::{TargetAccess, TargetServer};

/// What holds for every volume of the process; the options say more.
pub(super) struct Rules {
    pub(super) io_wait: Duration,
    pub(super) initiators: Vec<String>,
    pub(super) standby: Option<SocketAddr>,
    pub(super) require_attachment: bool,
}

/// One volume.
pub(super) struct Entry {
    pub(super) iqn: String,
    pub(super) name: String,
    pub(super) replicas: Vec<Peer>,
    /// As it was told; the device may know of more.
    pub(super) blocks: BlockCount,
    pub(super) read_only: bool,
    /// Nobody may log in for now.
    closed: bool,
    /// `None` while another target serves the volume.
    pub(super) device: Option<Arc<RaftVolume>>,
    /// With a standby: the task that decides which of them serves. It ends with the entry.
    role: JoinSet<()>,
}

/// All of them.
pub(super) struct Volumes {
    /// This run of the process.
    pub(super) run: TargetId,
    pub(super) server: TargetServer<RaftVolume>,
    pub(super) rules: Rules,
    table: Mutex<HashMap<VolumeId, Entry>>,
    accounts: Mutex<Option<Accounts>>,
    /// Kept apart from the table, which SetVolumes replaces. Locked after it.
    limits: Mutex<HashMap<VolumeId, IoLimits>>,
    /// Somebody has said which volumes these are.
    told: AtomicBool,
}

pub(super) fn invalid(error: impl ToString) -> Status {
    Status::invalid_argument(error.to_string())
}

fn parse(peers: &[Peer]) -> Result<Vec<(PoolId, Endpoint)>, Status> {
    let parse = |peer: &Peer| {
        let pool = PoolId::from_slice(&peer.pool).map_err(invalid)?;
        Ok((pool, peer.endpoint.parse().map_err(|error: EndpointError| invalid(error))?))
    };
    peers.iter().map(parse).collect()
}

impl Volumes {
    pub(super) fn new(server: TargetServer<RaftVolume>, accounts: Option<Accounts>, rules: Rules) -> Arc<Self> {
        Arc::new(Self {
            run: TargetId::random(),
            server,
            rules,
            table: Mutex::default(),
            accounts: Mutex::new(accounts),
            limits: Mutex::default(),
            told: AtomicBool::default(),
        })
    }

    pub(super) fn table(&self) -> MutexGuard<'_, HashMap<VolumeId, Entry>> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn access(&self) -> TargetAccess {
        let accounts = self.accounts.lock().unwrap_or_else(PoisonError::into_inner);
        let chap = accounts.as_ref().map(|accounts| accounts.session.clone());
        TargetAccess { initiators: self.rules.initiators.clone(), chap }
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

    /// Serves what a hint says; a volume that cannot be served keeps none of the others away.
    pub(super) fn begin(self: &Arc<Self>, volumes: Vec<TargetVolume>) {
        for volume in volumes {
            let name = volume.name.clone();
            let id = VolumeId::from_slice(&volume.volume).map_err(invalid);
            if let Err(status) = id.and_then(|id| self.add(id, volume)) {
                tracing::error!(volume = name, error = status.message(), "cannot serve a volume listed in the hints");
            }
        }
        self.told.store(true, Ordering::Release);
        self.server.settle();
    }

    /// Serves exactly these.
    pub(super) fn replace(self: &Arc<Self>, wanted: HashMap<VolumeId, TargetVolume>) -> Result<(), Status> {
        let gone: Vec<_> = {
            let mut table = self.table();
            let ids: Vec<_> = table.keys().filter(|id| !wanted.contains_key(id)).copied().collect();
            ids.into_iter().filter_map(|id| table.remove(&id)).collect()
        };
        for entry in gone {
            tracing::info!(volume = %entry.name, "volume is no longer served");
            self.server.remove_target(&entry.iqn);
            self.server.forget_elsewhere(&entry.iqn);
        }
        for (id, volume) in wanted {
            self.add(id, volume)?;
        }
        self.told.store(true, Ordering::Release);
        self.server.settle();
        Ok(())
    }

    pub(super) fn readiness(&self) -> ServingStatus {
        let table = self.table();
        let lost =
            |entry: &Entry| entry.device.as_ref().is_some_and(|device| device.stats().state == VolumeState::Fenced);
        // Whoever stands by comes back to a volume that was taken from it.
        let made_way = self.rules.standby.is_none() && !table.is_empty() && table.values().all(lost);
        if self.told.load(Ordering::Acquire) && !made_way { ServingStatus::Serving } else { ServingStatus::NotServing }
    }

    fn add(self: &Arc<Self>, id: VolumeId, volume: TargetVolume) -> Result<(), Status> {
        let replicas = parse(&volume.replicas)?;
        // In the form in which it is told again.
        let known: Vec<Peer> = replicas
            .iter()
            .map(|(pool, endpoint)| Peer { pool: pool.to_bytes(), endpoint: endpoint.to_string() })
            .collect();
        let blocks = BlockCount(volume.blocks);
        let mut table = self.table();
        if let Some(entry) = table.get_mut(&id) {
            if entry.iqn != volume.iqn {
                let text = format!("volume {} is served with another name; remove it first", entry.name);
                return Err(Status::failed_precondition(text));
            }
            // Fewer than it has says somebody who does not know yet that it has grown.
            entry.blocks = entry.blocks.max(blocks);
            entry.replicas = known;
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
        let (device, role) = (None, JoinSet::new());
        let mut entry = Entry { iqn, name, replicas: known, blocks, read_only, closed, device, role };
        if self.rules.standby.is_some() {
            self.server.send_elsewhere(&entry.iqn, None, self.access());
            entry.role.spawn(standby::keep_role(self.clone(), id));
        } else {
            self.open(id, Epoch(0), &mut entry)?;
        }
        table.insert(id, entry);
        Ok(())
    }

    /// Takes a volume over and serves it; `heard` is the newest epoch that is known.
    fn open(&self, id: VolumeId, heard: Epoch, entry: &mut Entry) -> Result<Arc<RaftVolume>, Status> {
        let device = RaftVolume::open(VolumeOptions {
            volume: id,
            name: entry.name.clone(),
            blocks: entry.blocks,
            // Each time another one: a late message of the time before must not speak for this one.
            target: TargetId::random(),
            replicas: parse(&entry.replicas)?,
            io_wait: self.rules.io_wait,
            read_only: entry.read_only,
            heard,
            portal: self.rules.standby.as_ref().map(SocketAddr::to_string).unwrap_or_default(),
        });
        let device = Arc::new(device.requiring_attachment(self.rules.require_attachment));
        self.server.add_target(entry.iqn.clone(), device.clone(), self.access()).map_err(invalid)?;
        self.server.set_closed(&entry.iqn, entry.closed);
        if let Some(limits) = self.limits().get(&id).filter(|limits| **limits != IoLimits::default()) {
            self.apply_limits(entry, *limits);
        }
        entry.device = Some(device.clone());
        Ok(device)
    }

    /// Drops all volumes at shutdown.
    pub(super) fn close(&self) {
        self.table().clear();
    }
}

impl Failover for Volumes {
    fn endpoints(&self, id: VolumeId) -> Option<Vec<Endpoint>> {
        let table = self.table();
        let replicas = parse(&table.get(&id)?.replicas).unwrap_or_default();
        Some(replicas.into_iter().map(|(_, endpoint)| endpoint).collect())
    }

    fn point_to(&self, id: VolumeId, portal: Option<SocketAddr>) {
        // Ours it is when an earlier run of this process has not been missed yet.
        let portal = portal.filter(|portal| self.rules.standby != Some(*portal));
        if let Some(entry) = self.table().get(&id) {
            self.server.send_elsewhere(&entry.iqn, portal, self.access());
        }
    }

    fn step_in(&self, id: VolumeId, heard: Epoch) -> Option<Arc<RaftVolume>> {
        let mut table = self.table();
        let entry = table.get_mut(&id)?;
        let opened = self.open(id, heard, entry);
        opened.inspect_err(|status| tracing::error!(volume = entry.name, error = status.message(), "not served")).ok()
    }

    fn step_back(&self, id: VolumeId) {
        let mut table = self.table();
        let Some(entry) = table.get_mut(&id) else { return };
        // In this order: at no moment may an initiator hear that there is no such target.
        self.server.send_elsewhere(&entry.iqn, None, self.access());
        self.server.remove_target(&entry.iqn);
        if let Some(device) = entry.device.take() {
            entry.blocks = entry.blocks.max(device.blocks());
        }
    }
}
