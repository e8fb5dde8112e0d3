//! A target process: the iSCSI and NVMe/TCP server, and the control service that configures its volumes.
//!
//! The control socket serves `grpc.health.v1.Health`:
//! * `""` is SERVING while the process runs.
//! * `"ready"` is SERVING from the first volume list, given at startup or by SetVolumes, until
//!   shutdown. Before that, initiators could not find their volumes. A volume that waits for a
//!   leader does not affect readiness: a Kubernetes Service without ready endpoints refuses
//!   connections, so I/O would fail instead of waiting. A target becomes unready only if newer
//!   targets have taken over all its volumes.

mod attach;
mod control;
mod handover;
mod observe;
mod owner;
mod standby;
mod volumes;

use std::collections::HashMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use ballast_api::attachment::target_attachments_server::TargetAttachmentsServer;
use ballast_api::attachment::target_sessions_server::TargetSessionsServer;
use ballast_api::control::TargetVolume;
use ballast_api::control::target_control_server::TargetControlServer;
use ballast_api::{IoLimits, VolumeId};
use ballast_rpc::tls::{Role, only};
use ballast_rpc::{Endpoint, EndpointError, Listener};
use futures_util::future::BoxFuture;
use tonic_health::ServingStatus;
use tonic_health::server::health_reporter;

use self::attach::AttachmentService;
use self::control::ControlService;
use self::volumes::{Settings, Volumes};
use crate::metrics;
use crate::server::secrets::{SecretsError, read_accounts};
use crate::server::{ServerConfig, ServerError, TargetServer};

#[cfg(feature = "sim")]
pub use standby::stand_by;

/// The default of [`TargetOptions::io_wait`]. The Linux initiator abandons a session after 120 s.
pub const IO_WAIT: Duration = Duration::from_secs(100);

/// How long shutdown waits for commands in flight.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// How often readiness is updated.
const HEALTH_INTERVAL: Duration = Duration::from_secs(1);

/// How often the CHAP secrets are reloaded, so that a change needs no restart.
const SECRETS_INTERVAL: Duration = Duration::from_secs(10);

/// The service name of the readiness probe.
const READY: &str = "ready";

/// How long shutdown waits for open control streams.
const CONTROL_GRACE: Duration = Duration::from_secs(1);

/// How often [`TargetOptions::changes`] and [`Features::limits`] are polled.
const CHANGES_INTERVAL: Duration = Duration::from_secs(10);

/// Returns the current volume list, or `None` if it is unavailable. It may block.
pub type Changes = Arc<dyn Fn() -> Option<Vec<TargetVolume>> + Send + Sync>;

/// Returns the current I/O limits by volume, or `None` to keep the previous ones. It may block.
pub type LimitSource = Arc<dyn Fn() -> Option<HashMap<VolumeId, IoLimits>> + Send + Sync>;

/// Options beyond [`TargetOptions`]. All are off by default.
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct Features {
    /// A volume refuses all logins until its first attachment.
    pub require_attachment: bool,
    /// Called before any volume is served, and periodically afterwards.
    pub limits: Option<LimitSource>,
    /// The NVMe/TCP addresses to listen on, for the volumes whose name is an NQN.
    pub nvme_portals: Vec<SocketAddr>,
    /// Overlap with the previous and the next process: wait at startup for a volume's owner to
    /// leave, and at shutdown for a successor.
    pub handover: bool,
    /// The directory in which attachments are recorded, so that outdated ones are shut out.
    #[doc(hidden)]
    pub hosts: Option<PathBuf>,
    /// The NVMe/TCP addresses of the other target, for discovery.
    #[doc(hidden)]
    pub nvme_peers: Vec<SocketAddr>,
}

/// The configuration of a target process.
pub struct TargetOptions {
    /// The iSCSI addresses to listen on. Each provides one path to every volume.
    pub portals: Vec<SocketAddr>,
    /// The address to report in discovery instead of the local one, such as a Service's.
    pub advertise: Option<SocketAddr>,
    /// The directory of the [CHAP accounts](crate::server::secrets). `None` configures no account.
    pub chap: Option<PathBuf>,
    /// Where the control service listens.
    pub control: Endpoint,
    /// The volumes to serve until the first SetVolumes call, so that a target can restart while the
    /// control plane is down. With `None`, the target waits for SetVolumes.
    pub volumes: Option<Vec<TargetVolume>>,
    /// Polled for changes to the volumes, because SetVolumes reaches only one of the targets behind
    /// an address.
    pub changes: Option<Changes>,
    /// I/O waits this long for a leader before it fails with a retryable error.
    pub io_wait: Duration,
    /// The allowed initiator names. An empty list allows all names.
    pub initiators: Vec<String>,
    /// This process's own portal; enables standby mode. While another target serves a volume, this
    /// process redirects initiators there. It takes over when that target fails.
    pub standby: Option<SocketAddr>,
    /// The address of the [metrics server](crate::metrics). `None` disables it.
    pub metrics: Option<SocketAddr>,
    /// Resolves to request shutdown.
    pub shutdown: BoxFuture<'static, ()>,
}

impl TargetOptions {
    /// Options for a target that admits every initiator and waits for SetVolumes.
    pub fn new(portals: Vec<SocketAddr>, control: Endpoint, shutdown: BoxFuture<'static, ()>) -> Self {
        Self {
            portals,
            advertise: None,
            chap: None,
            control,
            volumes: None,
            changes: None,
            io_wait: IO_WAIT,
            initiators: Vec::new(),
            standby: None,
            metrics: None,
            shutdown,
        }
    }
}

/// A failure that ends the target process.
#[derive(Debug, thiserror::Error)]
pub enum ServeTargetError {
    /// The iSCSI server failed.
    #[error(transparent)]
    Server(#[from] ServerError),
    /// The CHAP accounts cannot be read.
    #[error("CHAP accounts: {0}")]
    Secrets(#[from] SecretsError),
    /// The control socket cannot be bound.
    #[error(transparent)]
    Control(#[from] EndpointError),
    /// The control server failed.
    #[error("the control server failed: {0}")]
    Grpc(#[from] tonic::transport::Error),
}

/// Serves until `shutdown` resolves, then requests logouts and drains the commands in flight.
///
/// The future is boxed so that it is compiled once, in this crate, and not in each caller's.
pub fn serve_target(options: TargetOptions) -> BoxFuture<'static, Result<(), ServeTargetError>> {
    serve_target_with(options, Features::default())
}

/// Like [`serve_target`], but a volume refuses all logins until its first attachment.
pub fn serve_attached_target(options: TargetOptions) -> BoxFuture<'static, Result<(), ServeTargetError>> {
    serve_target_with(options, Features { require_attachment: true, ..Features::default() })
}

/// Like [`serve_target`], with optional features.
pub fn serve_target_with(
    options: TargetOptions,
    features: Features,
) -> BoxFuture<'static, Result<(), ServeTargetError>> {
    Box::pin(run(options, features))
}

async fn run(options: TargetOptions, features: Features) -> Result<(), ServeTargetError> {
    let Features { require_attachment, limits, nvme_portals, handover, hosts, nvme_peers } = features;
    let TargetOptions { portals, advertise, chap, control, volumes, metrics, mut shutdown, .. } = options;
    let TargetOptions { io_wait, initiators, standby, changes, .. } = options;
    let settings = Settings { io_wait, initiators, standby, require_attachment, handover };
    let accounts = chap.as_deref().map(read_accounts).transpose()?;
    let config = ServerConfig {
        // Shorter than the time that the supervisor allows a process to stop.
        drain_timeout: DRAIN_TIMEOUT,
        advertised: advertise,
        starting: true,
        discovery_chap: accounts.as_ref().and_then(|accounts| accounts.discovery.clone()),
        ..ServerConfig::new(portals)
    };
    let (server, running) = TargetServer::bind_with_nvme(config, nvme_portals).await?;
    server.add_nvme_peers(&nvme_peers);
    if let Some(directory) = hosts {
        server.record_hosts(directory);
    }
    let portals = server.local_addrs();
    tracing::info!(?portals, nvme_portals = ?server.nvme_addrs(), %control, "target is serving");
    let served = Volumes::new(server.clone(), accounts, settings);
    if let Some(source) = &limits {
        load_limits(source.clone(), &served).await;
    }
    if let Some(volumes) = volumes.clone() {
        served.apply_hints(volumes);
    }
    let observed = served.clone();
    let mut metrics = pin!(async move {
        match metrics {
            Some(address) => metrics::serve(address, Arc::new(move || observed.metrics())).await,
            None => std::future::pending().await,
        }
    });
    let service = ControlService::new(portals, served.clone());
    let attachments = AttachmentService(served.clone());
    let (health, health_service) = health_reporter();
    health.set_service_status(READY, served.readiness()).await;
    let (stop, mut stopped) = tokio::sync::watch::channel(false);
    let router = ballast_rpc::server()
        .add_service(TargetControlServer::with_interceptor(service, only(&[Role::Control])))
        .add_service(TargetSessionsServer::with_interceptor(attachments.clone(), only(&[Role::Control])))
        .add_service(TargetAttachmentsServer::with_interceptor(attachments, only(&[Role::Control])))
        .add_service(health_service);
    let listener = Listener::bind(&control).await?;
    let mut grpc = tokio::spawn(listener.serve(router, async move { _ = stopped.wait_for(|stop| *stop).await }));
    let mut running = pin!(running);
    let mut health_timer = tokio::time::interval(HEALTH_INTERVAL);
    let mut secrets = pin!(reload_secrets(chap, &served));
    let mut changes = pin!(poll_changes(changes, volumes, &served));
    let mut limits = pin!(poll_limits(limits, &served));
    loop {
        tokio::select! {
            () = &mut shutdown => break,
            result = &mut running => return Ok(result?),
            result = &mut grpc => return Ok(result.unwrap_or(Ok(()))?),
            () = &mut secrets => {}
            () = &mut changes => {}
            () = &mut limits => {}
            () = &mut metrics => {}
            _ = health_timer.tick() => health.set_service_status(READY, served.readiness()).await,
        }
    }
    health.set_service_status(READY, ServingStatus::NotServing).await;
    served.hand_over().await;
    server.shutdown().await;
    served.close();
    _ = stop.send(true);
    if tokio::time::timeout(CONTROL_GRACE, &mut grpc).await.is_err() {
        grpc.abort();
    }
    Ok(())
}

/// Reloads the CHAP accounts periodically. A read error keeps the previous accounts, so it cannot
/// disable authentication. Never returns.
async fn reload_secrets(directory: Option<PathBuf>, volumes: &Volumes) {
    let Some(directory) = directory else { return std::future::pending().await };
    loop {
        tokio::time::sleep(SECRETS_INTERVAL).await;
        let directory = directory.clone();
        match tokio::task::spawn_blocking(move || read_accounts(&directory)).await {
            Ok(Ok(accounts)) => volumes.set_accounts(accounts),
            Ok(Err(error)) => tracing::warn!(%error, "keeping the previous CHAP accounts"),
            Err(error) => tracing::error!(%error, "reading the CHAP accounts failed"),
        }
    }
}

/// Adds and updates volumes from `changes` periodically. Only SetVolumes removes volumes. Never
/// returns.
async fn poll_changes(changes: Option<Changes>, mut last: Option<Vec<TargetVolume>>, volumes: &Arc<Volumes>) {
    let Some(changes) = changes else { return std::future::pending().await };
    loop {
        tokio::time::sleep(CHANGES_INTERVAL).await;
        let source = changes.clone();
        let current = tokio::task::spawn_blocking(move || source()).await.unwrap_or_default();
        if let Some(current) = current.filter(|current| last.as_ref() != Some(current)) {
            volumes.apply_hints(current.clone());
            last = Some(current);
        }
    }
}

async fn poll_limits(source: Option<LimitSource>, volumes: &Volumes) {
    let Some(source) = source else { return std::future::pending().await };
    loop {
        tokio::time::sleep(CHANGES_INTERVAL).await;
        load_limits(source.clone(), volumes).await;
    }
}

async fn load_limits(source: LimitSource, volumes: &Volumes) {
    if let Ok(Some(limits)) = tokio::task::spawn_blocking(move || source()).await {
        volumes.set_limits(limits);
    }
}
