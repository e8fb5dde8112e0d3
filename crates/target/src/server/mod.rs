//! The I/O layer around the iSCSI and NVMe state machines: listeners, targets, sessions and shutdown.
//!
//! ```text
//! run future: accept --spawn--> connection task: login -> claim session -> full feature loop -> drain
//! TargetServer (clones) --control messages--> connection tasks
//! ```
//! A connection task owns its socket, its session state and its commands in flight. The I/O path
//! therefore needs no locks and no handoff between tasks.

mod access;
mod budget;
mod config;
mod connection;
mod engine;
mod hosts;
mod nvme;
mod portals;
mod reason;
mod registry;
pub mod secrets;
mod throttle;
mod writer;

use std::collections::BTreeSet;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use ballast_api::{Frontend, IoLimits};
use ballast_client::BlockDevice;
use ballast_rpc::accept::{Acceptor, Limits};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

pub use access::TargetAccess;
pub use config::ServerConfig;
pub(crate) use nvme::Subsystem;
pub use registry::SessionInfo;

use crate::iscsi::login::ChapAccount;
use crate::latency::{Kind, Snapshot, Stage};
use crate::nvme::connect::DISCOVERY_NQN;
use nvme::Fabric;
use portals::Portal;
use registry::Shared;

/// A failure to start the server or to add a target.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// A portal cannot be bound.
    #[error("cannot listen on {addr}: {source}; is another target running there?")]
    Bind {
        /// The portal.
        addr: SocketAddr,
        /// The operating system's error.
        source: io::Error,
    },
    /// The accept task panicked.
    #[error("the iSCSI server failed: {0}; restart the process and report this as a bug")]
    Failed(#[source] tokio::task::JoinError),
    /// No portals were given.
    #[error("no portals configured: give at least one address to listen on")]
    NoPortals,
    /// A target of this name is already served.
    #[error("target {0} is already served; remove it first")]
    Duplicate(String),
    /// The name is not a valid iSCSI name.
    #[error("{0:?} is not an iSCSI name: use iqn.YYYY-MM.domain:name, lower case, at most 223 bytes")]
    BadName(String),
}

/// A running server; clones share it.
pub struct TargetServer<D> {
    shared: Arc<Shared<D>>,
    fabric: Arc<Fabric<D>>,
    nvme_addrs: Arc<[SocketAddr]>,
    stop: Arc<watch::Sender<bool>>,
    stopped: watch::Receiver<bool>,
}

impl<D> Clone for TargetServer<D> {
    fn clone(&self) -> Self {
        Self {
            shared: self.shared.clone(),
            fabric: self.fabric.clone(),
            nvme_addrs: self.nvme_addrs.clone(),
            stop: self.stop.clone(),
            stopped: self.stopped.clone(),
        }
    }
}

impl<D: BlockDevice> TargetServer<D> {
    /// Binds the portals and serves them. The returned future resolves after [`Self::shutdown`].
    /// Dropping it earlier closes all connections. The server runs and shuts down even if the
    /// future is never polled.
    pub async fn bind(
        config: ServerConfig,
    ) -> Result<(Self, impl Future<Output = Result<(), ServerError>> + Send), ServerError> {
        Self::bind_with_nvme(config, Vec::new()).await
    }

    /// Like [`Self::bind`], and also listens for NVMe/TCP. The limits apply to both protocols together.
    pub async fn bind_with_nvme(
        mut config: ServerConfig,
        nvme_portals: Vec<SocketAddr>,
    ) -> Result<(Self, impl Future<Output = Result<(), ServerError>> + Send), ServerError> {
        if config.portals.is_empty() {
            return Err(ServerError::NoPortals);
        }
        let mut listeners = Vec::new();
        for (frontend, addresses) in [(Frontend::Iscsi, config.portals), (Frontend::Nvme, nvme_portals)] {
            let bound = Portal::bind_all(frontend, &addresses).await;
            listeners.extend(bound.map_err(|(addr, source)| ServerError::Bind { addr, source })?);
        }
        let bound =
            |frontend| listeners.iter().filter(move |portal| portal.frontend == frontend).map(|portal| portal.address);
        let (stop, stopping) = watch::channel(false);
        let (has_stopped, stopped) = watch::channel(false);
        config.portals = bound(Frontend::Iscsi).collect();
        let shared = Arc::new(Shared::new(config));
        let fabric = Arc::new(Fabric::new(shared.clone()));
        let nvme_addrs: Arc<[SocketAddr]> = bound(Frontend::Nvme).collect();
        fabric.add_portals(&nvme_addrs);
        let server = Self { shared: shared.clone(), fabric: fabric.clone(), nvme_addrs, stop: Arc::new(stop), stopped };
        let mut task = JoinSet::new(); // aborts on drop
        task.spawn(async move {
            serve(shared, fabric, listeners, stopping).await;
            let _ = has_stopped.send(true);
        });
        let run = async move {
            match task.join_next().await {
                Some(Err(source)) => Err(ServerError::Failed(source)),
                _ => Ok(()),
            }
        };
        Ok((server, run))
    }

    /// The bound iSCSI addresses, with port 0 replaced by the assigned port.
    pub fn local_addrs(&self) -> Vec<SocketAddr> {
        self.shared.config.portals.clone()
    }

    /// The bound NVMe/TCP addresses.
    pub fn nvme_addrs(&self) -> Vec<SocketAddr> {
        self.nvme_addrs.to_vec()
    }

    /// Records attachments below this directory, and shuts out outdated ones. Call it once, before adding a target.
    #[doc(hidden)]
    pub fn record_hosts(&self, directory: PathBuf) {
        assert!(self.shared.hosts.set(hosts::Hosts::new(directory)).is_ok(), "hosts are recorded in one directory");
    }

    /// Adds the NVMe/TCP portals of another target of the same volumes to the discovery log.
    #[doc(hidden)]
    pub fn add_nvme_peers(&self, portals: &[SocketAddr]) {
        self.fabric.add_portals(portals);
    }

    /// Serves a device as LUN 0 of an iSCSI target or, if the name is an NQN, as namespace 1 of an NVMe subsystem.
    pub fn add_target(&self, iqn: String, device: Arc<D>, access: TargetAccess) -> Result<(), ServerError> {
        let is_allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b".-:".contains(&b);
        let scheme = ["iqn.", "eui.", "naa.", "nqn."].iter().any(|s| iqn.starts_with(s)) && iqn != DISCOVERY_NQN;
        if !scheme || iqn.len() > 223 || !iqn.bytes().all(is_allowed) {
            return Err(ServerError::BadName(iqn)); // RFC 7143 section 4.2.7
        }
        self.shared.add(iqn, device, access)?;
        self.fabric.notify();
        Ok(())
    }

    /// Tells NVMe hosts of a new capacity or write protection now, and not with their next Keep Alive.
    pub(crate) fn announce_changes(&self) {
        self.fabric.notify();
    }

    /// Accepts NVMe controllers for a volume that another process serves. They are inaccessible until the target is added.
    pub(crate) fn stand_by(&self, nqn: &str, subsystem: Subsystem) {
        self.fabric.set_standby(nqn, Some(subsystem));
    }

    /// The NVMe hosts that would use this process as soon as it serves the volume.
    pub(crate) fn ready_hosts(&self, nqn: &str) -> BTreeSet<String> {
        self.fabric.controllers.ready_hosts(nqn)
    }

    /// Leaves each NVMe host one controller, and refuses new ones for every volume. Returns the hosts.
    pub(crate) fn release_spare_paths(&self, nqn: &str) -> BTreeSet<String> {
        self.fabric.refuse_new_controllers();
        self.fabric.controllers.close_spares(nqn)
    }

    /// Sets the CHAP account for discovery sessions. `None` allows unauthenticated discovery.
    pub fn set_discovery_chap(&self, account: Option<Arc<ChapAccount>>) {
        self.shared.set_discovery(account);
    }

    /// Sets the access rules for new logins to a target. Open sessions are unaffected.
    pub fn set_access(&self, iqn: &str, access: TargetAccess) {
        if let Some(target) = self.shared.find(iqn) {
            target.set_access(access);
        }
    }

    /// Limits a target's I/O, including that of open sessions. A new target is unlimited.
    pub fn set_limits(&self, iqn: &str, limits: IoLimits) {
        if let Some(target) = self.shared.find(iqn) {
            target.throttle.set_limits(limits);
        }
    }

    /// Closes the sessions that [`BlockDevice::attachments`] no longer admits, and waits for their
    /// last device call to return.
    pub async fn close_revoked(&self, iqn: &str) {
        if let Some(target) = self.shared.find(iqn) {
            target.close_revoked().await;
        }
    }

    /// Whether the initiator of this CHAP user uses a session, responds to a ping or logs in within
    /// a third of [`ServerConfig::nop_interval`]. `None` if the target does not exist.
    pub async fn is_alive(&self, iqn: &str, chap_user: &str) -> Option<bool> {
        let target = self.shared.find(iqn)?;
        Some(timeout(self.shared.config.idle_threshold(), target.until_alive(chap_user)).await.is_ok())
    }

    /// While a target is closed, logins fail with a retryable status. Open sessions are unaffected.
    pub fn set_closed(&self, iqn: &str, closed: bool) {
        if let Some(target) = self.shared.find(iqn) {
            target.set_closed(closed);
        }
    }

    /// Stops serving a target and ends its sessions; commands in flight still finish on the device.
    pub fn remove_target(&self, iqn: &str) {
        self.fabric.set_standby(iqn, None);
        self.shared.remove(iqn);
    }

    /// Ends the startup phase of [`ServerConfig::starting`]. Logins to unknown targets then fail
    /// permanently.
    pub fn settle(&self) {
        self.shared.finish_startup();
    }

    /// Redirects logins to `address` whenever this process does not serve the target (RFC 7143
    /// section 11.13.5). With `None`, logins fail with a retryable status. This applies until
    /// [`Self::forget_elsewhere`].
    pub fn send_elsewhere(&self, iqn: &str, address: Option<SocketAddr>, access: TargetAccess) {
        self.shared.set_redirect(iqn, address, access);
    }

    /// Removes the redirect of [`Self::send_elsewhere`].
    pub fn forget_elsewhere(&self, iqn: &str) {
        self.shared.remove_redirect(iqn);
    }

    /// The sessions of a target; empty if the target does not exist.
    pub fn sessions(&self, iqn: &str) -> Vec<SessionInfo> {
        self.shared.find(iqn).map(|t| t.session_infos()).unwrap_or_default()
    }

    /// A target's latency histograms since it was added; empty if the target does not exist.
    pub fn latencies(&self, iqn: &str) -> Vec<(Kind, Stage, Snapshot)> {
        let Some(target) = self.shared.find(iqn) else { return Vec::new() };
        let stages = Kind::ALL.into_iter().flat_map(|kind| Stage::ALL.map(|stage| (kind, stage)));
        stages.map(|(kind, stage)| (kind, stage, target.latency.snapshot(kind, stage))).collect()
    }

    /// Requests a logout from all initiators, drains commands in flight, and closes the
    /// connections. [`ServerConfig::logout_grace`] and [`ServerConfig::drain_timeout`] bound the
    /// wait.
    pub async fn shutdown(&self) {
        let _ = self.stop.send(true);
        let mut stopped = self.stopped.clone();
        let max_wait = self.shared.config.logout_grace + 2 * self.shared.config.drain_timeout;
        let _ = timeout(max_wait, stopped.wait_for(|s| *s)).await;
    }
}

async fn serve<D: BlockDevice>(
    shared: Arc<Shared<D>>,
    fabric: Arc<Fabric<D>>,
    listeners: Vec<Portal>,
    mut stop: watch::Receiver<bool>,
) {
    let mut limits = Limits::data("iSCSI", shared.config.max_connections, shared.config.login_timeout);
    limits.backoff = shared.config.accept_backoff;
    let mut acceptor = Acceptor::new(listeners, limits);
    let mut connections = JoinSet::new();
    let connection_stop = stop.clone();
    loop {
        tokio::select! {
            ((frontend, stream, peer), slot) = acceptor.accept() => {
                let stop = connection_stop.clone();
                match frontend {
                    Frontend::Nvme => connections.spawn(nvme::serve(fabric.clone(), stream, peer, slot, stop)),
                    _ => connections.spawn(connection::serve(shared.clone(), stream, peer, slot, stop)),
                };
            }
            Some(ended) = connections.join_next(), if !connections.is_empty() => {
                if let Err(error) = ended {
                    tracing::error!(%error, "a connection task failed");
                }
            }
            () = stopped(&mut stop) => break,
        }
    }
    drop(acceptor);
    shared.request_logout();
    let max_wait = shared.config.logout_grace + shared.config.drain_timeout;
    let all = async { while connections.join_next().await.is_some() {} };
    if timeout(max_wait, all).await.is_err() {
        tracing::warn!("closing connections that were still busy at shutdown");
    }
}

/// Returns when shutdown is requested or the last server handle is dropped.
async fn stopped(stop: &mut watch::Receiver<bool>) {
    let _ = stop.wait_for(|s| *s).await;
}
