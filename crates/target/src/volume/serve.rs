//! A target process: the iSCSI server over its volumes, and the control service that says which.
//!
//! Health (`grpc.health.v1.Health`, on the control socket)
//! * `""`: SERVING while the process is up.
//! * `"ready"`: SERVING from the moment it knows its volumes, by a hint at start or by SetVolumes, until it stops. Before,
//!   initiators would be told that there is no such volume. A volume that waits for its group's leader does not change it: a
//!   Kubernetes Service without ready endpoints refuses initiators, and their I/O would fail instead of waiting. Only a
//!   target that has lost all its volumes to newer targets makes way for those.

mod attach;
mod control;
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
use self::volumes::{Rules, Volumes};
use crate::metrics;
use crate::server::secrets::{SecretsError, read_accounts};
use crate::server::{ServerConfig, ServerError, TargetServer};

#[cfg(feature = "sim")]
pub use standby::stand_by;

/// Default of [`TargetOptions::io_wait`]: Linux' initiator gives a session up after 120 s.
pub const IO_WAIT: Duration = Duration::from_secs(100);

/// Commands in flight are waited for this long when the process stops.
const DRAIN: Duration = Duration::from_secs(10);

/// How often the volumes are looked at for the readiness.
const HEALTH_INTERVAL: Duration = Duration::from_secs(1);

/// How often the secrets are read again, so that a changed one counts without a restart.
const SECRETS_INTERVAL: Duration = Duration::from_secs(10);

/// The service name that a readiness probe asks for.
const READY: &str = "ready";

/// Open control streams are cut after this when the process stops.
const GRACE: Duration = Duration::from_secs(1);

/// How often [`TargetOptions::changes`] and [`Features::limits`] are asked.
const CHANGES_INTERVAL: Duration = Duration::from_secs(10);

/// What the volumes are now, as far as somebody has written it down.
pub type Changes = Arc<dyn Fn() -> Option<Vec<TargetVolume>> + Send + Sync>;

/// Returns the current I/O limits by volume, or `None` to keep the previous ones. It may block.
pub type LimitSource = Arc<dyn Fn() -> Option<HashMap<VolumeId, IoLimits>> + Send + Sync>;

/// Options beyond [`TargetOptions`]. All are off by default.
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct Features {
    /// A volume refuses all logins until its first attachment.
    pub require_attachment: bool,
    /// Asked before any volume is served, and periodically afterwards.
    pub limits: Option<LimitSource>,
}

/// What a target process needs.
pub struct TargetOptions {
    /// Where initiators connect; more than one makes as many paths to each volume.
    pub portals: Vec<SocketAddr>,
    /// The address that discovery tells, when it is another one than initiators connect to: a Service's.
    pub advertise: Option<SocketAddr>,
    /// CHAP accounts that initiators have to know ([`crate::server::secrets`]); `None`: everybody is let in.
    pub chap: Option<PathBuf>,
    /// Where the control service listens.
    pub control: Endpoint,
    /// The volumes to serve until SetVolumes says more, so that a restarted target finds its volumes while nobody is there
    /// to tell it. `None`: it waits for SetVolumes.
    pub volumes: Option<Vec<TargetVolume>>,
    /// Asked now and then for volumes that have changed. Of several targets behind one address, SetVolumes reaches only one.
    pub changes: Option<Changes>,
    /// I/O waits this long for a leader before it fails with a retryable error.
    pub io_wait: Duration,
    /// Names of the initiators that may log in; none: all.
    pub initiators: Vec<String>,
    /// Where initiators reach this process itself. With it the process stands by while another target serves its volumes, sends
    /// initiators there, and takes over when that one is gone ([`crate::volume`]).
    pub standby: Option<SocketAddr>,
    /// Where metrics are served ([`crate::metrics`]); `None`: nowhere.
    pub metrics: Option<SocketAddr>,
    /// Resolves when the process shall stop.
    pub shutdown: BoxFuture<'static, ()>,
}

impl TargetOptions {
    /// A target that lets everybody in and waits to be told its volumes.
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

/// Why the process ends other than by request.
#[derive(Debug, thiserror::Error)]
pub enum ServeTargetError {
    /// The iSCSI server.
    #[error(transparent)]
    Server(#[from] ServerError),
    /// The CHAP accounts.
    #[error("CHAP accounts: {0}")]
    Secrets(#[from] SecretsError),
    /// The control socket.
    #[error(transparent)]
    Control(#[from] EndpointError),
    /// The control server ended.
    #[error("the control server failed: {0}")]
    Grpc(#[from] tonic::transport::Error),
}

/// Serves until `shutdown`; then sessions are asked to log out and what is in flight is finished.
///
/// A boxed future is compiled here, once, and not in the crate of each caller.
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
    let Features { require_attachment, limits } = features;
    let TargetOptions { portals, advertise, chap, control, volumes, metrics, mut shutdown, .. } = options;
    let TargetOptions { io_wait, initiators, standby, changes, .. } = options;
    let rules = Rules { io_wait, initiators, standby, require_attachment };
    let accounts = chap.as_deref().map(read_accounts).transpose()?;
    let config = ServerConfig {
        // Below the time that the supervisor gives a process to stop.
        drain_timeout: DRAIN,
        advertised: advertise,
        starting: true,
        discovery_chap: accounts.as_ref().and_then(|accounts| accounts.discovery.clone()),
        ..ServerConfig::new(portals)
    };
    let (server, running) = TargetServer::bind(config).await?;
    let portals = server.local_addrs();
    tracing::info!(?portals, %control, "target is serving");
    let served = Volumes::new(server.clone(), accounts, rules);
    if let Some(source) = &limits {
        load_limits(source.clone(), &served).await;
    }
    if let Some(volumes) = volumes.clone() {
        served.begin(volumes);
    }
    let told = served.clone();
    let mut metrics = pin!(async move {
        match metrics {
            Some(address) => metrics::serve(address, Arc::new(move || told.metrics())).await,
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
        .add_service(TargetAttachmentsServer::with_interceptor(attachments, only(&[Role::Control])))
        .add_service(health_service);
    let listener = Listener::bind(&control).await?;
    let mut grpc = tokio::spawn(listener.serve(router, async move { _ = stopped.wait_for(|stop| *stop).await }));
    let mut running = pin!(running);
    let mut look = tokio::time::interval(HEALTH_INTERVAL);
    let mut secrets = pin!(refresh(chap, &served));
    let mut changes = pin!(follow(changes, volumes, &served));
    let mut limits = pin!(follow_limits(limits, &served));
    loop {
        tokio::select! {
            () = &mut shutdown => break,
            result = &mut running => return Ok(result?),
            result = &mut grpc => return Ok(result.unwrap_or(Ok(()))?),
            () = &mut secrets => {}
            () = &mut changes => {}
            () = &mut limits => {}
            () = &mut metrics => {}
            _ = look.tick() => health.set_service_status(READY, served.readiness()).await,
        }
    }
    health.set_service_status(READY, ServingStatus::NotServing).await;
    server.shutdown().await;
    served.close();
    _ = stop.send(true);
    if tokio::time::timeout(GRACE, &mut grpc).await.is_err() {
        grpc.abort();
    }
    Ok(())
}

/// Takes over what has become of the secrets, for ever. What cannot be read changes nothing: nobody is let in by that.
async fn refresh(directory: Option<PathBuf>, volumes: &Volumes) {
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

/// Takes over what has changed, for ever. Who is gone is not for this to say.
async fn follow(changes: Option<Changes>, mut last: Option<Vec<TargetVolume>>, volumes: &Arc<Volumes>) {
    let Some(changes) = changes else { return std::future::pending().await };
    loop {
        tokio::time::sleep(CHANGES_INTERVAL).await;
        let ask = changes.clone();
        let now = tokio::task::spawn_blocking(move || ask()).await.unwrap_or_default();
        if let Some(now) = now.filter(|now| last.as_ref() != Some(now)) {
            volumes.begin(now.clone());
            last = Some(now);
        }
    }
}

async fn follow_limits(source: Option<LimitSource>, volumes: &Volumes) {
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
