//! The pool process: runs the members and the gRPC server until shutdown or until the pool faults.
//!
//! `grpc.health.v1.Health` is served on the same socket. `""` and `"ready"` are SERVING from the
//! first response, because the process listens only after its pool has recovered and its replicas
//! have started. They are NOT_SERVING once the pool faults or the process stops. A volume without a
//! majority does not affect the health of the process.

use std::sync::{Arc, Weak};
use std::time::Duration;

use ballast_api::PoolId;
use ballast_api::control::pool_control_server::PoolControlServer;
use ballast_api::control::pool_recovery_server::PoolRecoveryServer;
use ballast_api::control::standby_snapshots_server::StandbySnapshotsServer;
use ballast_api::replica::copies_server::CopiesServer;
use ballast_api::replica::detour_server::DetourServer;
use ballast_api::replica::integrity_server::IntegrityServer;
use ballast_api::replica::map_repair_server::MapRepairServer;
use ballast_api::replica::points_server::PointsServer;
use ballast_api::replica::rebuild_server::RebuildServer;
use ballast_api::replica::replica_server::ReplicaServer;
use ballast_api::replica::succession_server::SuccessionServer;
use ballast_api::snapshot::snapshot_reader_server::SnapshotReaderServer;
use ballast_pool::{Pool, PoolError};
use ballast_rpc::tls::{Role, only};
use ballast_rpc::{Endpoint, EndpointError, Listener};
use futures_util::future::BoxFuture;
use tonic::service::interceptor::InterceptedService;
use tonic_health::ServingStatus;
use tonic_health::server::health_reporter;

use super::control::ControlService;
use super::copies::CopiesService;
use super::data::DataService;
use super::detour::DetourService;
use super::integrity::IntegrityService;
use super::rebuild::RebuildService;
use super::snapshot_reader::{MAX_REQUEST, SnapshotReaderService};
use super::standby::{self, StandbyService};
use super::succession::{self, SuccessionService};
use crate::group::members::Members;
use crate::transport::directory::Directory;

/// How often the pool's health is checked. A faulted pool serves nothing, so this only bounds the
/// time until the process exits for a restart.
const HEALTH_INTERVAL: Duration = Duration::from_secs(1);

/// The service name that readiness probes check.
const READY: &str = "ready";

/// The time that calls in flight get to finish when the process stops.
const GRACE: Duration = Duration::from_millis(200);

/// The configuration of a pool process.
pub struct ServeOptions {
    /// The open pool.
    pub pool: Pool,
    /// The pool's display name.
    pub name: String,
    /// The address to listen on.
    pub listen: Endpoint,
    /// The other pools' addresses until the first `SetPeers`, so that a restarted pool can rejoin
    /// its groups while the control plane is down.
    pub peers: Vec<(PoolId, Endpoint)>,
    /// Resolves when the process should stop.
    pub shutdown: BoxFuture<'static, ()>,
}

/// Why the process ends other than by request.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The socket could not be bound.
    #[error(transparent)]
    Listen(#[from] EndpointError),
    /// The gRPC server ended.
    #[error("the gRPC server failed: {0}")]
    Server(#[from] tonic::transport::Error),
    /// The pool faulted because a device failed. After a restart it recovers from its media, and
    /// its replicas catch up.
    #[error("exiting so that the faulted pool can recover from its devices: {0}")]
    Fenced(PoolError),
    /// The pool could not be closed.
    #[error("cannot close the pool: {0}")]
    Close(PoolError),
}

/// Serves the pool until `shutdown`, then stops the members and closes the pool.
///
/// A boxed future is compiled here, once, and not in the crate of each caller.
pub fn serve(options: ServeOptions) -> BoxFuture<'static, Result<(), ServeError>> {
    serve_with(options, Box::new(drop))
}

/// Like [`serve`]. `started` receives the members once they run, to report on them from this process.
pub fn serve_with(
    options: ServeOptions,
    started: Box<dyn FnOnce(Weak<Members>) + Send>,
) -> BoxFuture<'static, Result<(), ServeError>> {
    Box::pin(run(options, started))
}

/// The gRPC services of a pool process. Its streams end when `stopped` turns true.
pub fn router(
    members: &Arc<Members>,
    name: String,
    stopped: tokio::sync::watch::Receiver<bool>,
) -> tonic::transport::server::Router {
    let data = ReplicaServer::new(DataService::new(members.clone(), stopped))
        .max_decoding_message_size(ballast_rpc::MAX_MESSAGE)
        .max_encoding_message_size(ballast_rpc::MAX_MESSAGE);
    let rebuild =
        RebuildServer::new(RebuildService(members.clone())).max_decoding_message_size(ballast_rpc::MAX_MESSAGE);
    let snapshots =
        SnapshotReaderServer::new(SnapshotReaderService(members.clone())).max_decoding_message_size(MAX_REQUEST);
    let succession =
        SuccessionServer::new(SuccessionService(members.clone())).max_decoding_message_size(succession::MAX_REQUEST);
    let standby =
        StandbySnapshotsServer::new(StandbyService(members.clone())).max_decoding_message_size(standby::MAX_REQUEST);
    let control = || ControlService::new(name.clone(), members.clone());
    ballast_rpc::server()
        // Each method of these three narrows this further.
        .add_service(InterceptedService::new(succession, only(&[Role::Target])))
        .add_service(InterceptedService::new(data, only(&[Role::Pool, Role::Target])))
        .add_service(InterceptedService::new(snapshots, only(&[Role::Control, Role::Target])))
        .add_service(InterceptedService::new(standby, only(&[Role::Control, Role::Target])))
        .add_service(InterceptedService::new(rebuild, only(&[Role::Pool])))
        .add_service(MapRepairServer::with_interceptor(IntegrityService(members.clone()), only(&[Role::Pool])))
        .add_service(IntegrityServer::with_interceptor(IntegrityService(members.clone()), only(&[Role::Pool])))
        .add_service(CopiesServer::with_interceptor(CopiesService(members.clone()), only(&[Role::Pool])))
        .add_service(PointsServer::with_interceptor(CopiesService(members.clone()), only(&[Role::Pool])))
        .add_service(DetourServer::with_interceptor(DetourService(members.clone()), only(&[Role::Target])))
        .add_service(PoolRecoveryServer::with_interceptor(control(), only(&[Role::Control])))
        .add_service(PoolControlServer::with_interceptor(control(), only(&[Role::Control])))
}

/// The framed streams of a pool process. They end when `stopped` turns true.
pub fn framed(members: &Arc<Members>, stopped: tokio::sync::watch::Receiver<bool>) -> ballast_rpc::framed::Handler {
    let service = DataService::new(members.clone(), stopped);
    Arc::new(move |call| service.accept(call))
}

async fn run(options: ServeOptions, started: Box<dyn FnOnce(Weak<Members>) + Send>) -> Result<(), ServeError> {
    let ServeOptions { pool, name, listen, peers, mut shutdown } = options;
    let directory = Directory::new(pool.id());
    directory.set(peers);
    let members = Members::start(pool.clone(), directory).await;
    started(Arc::downgrade(&members));
    tracing::info!(pool = %pool.id(), name, %listen, replicas = members.all().len(), "pool is serving");

    let (health, health_service) = health_reporter();
    health.set_service_status(READY, ServingStatus::Serving).await;
    let (stop, stopped) = tokio::sync::watch::channel(false);
    let router = router(&members, name, stopped.clone()).add_service(health_service);
    let mut signal = stopped.clone();
    let signal = async move { _ = signal.wait_for(|stop| *stop).await };
    let incoming = Listener::bind(&listen).await?;
    let mut server = tokio::spawn(incoming.serve_with(router, framed(&members, stopped), signal));

    let mut health_check = tokio::time::interval(HEALTH_INTERVAL);
    let mut server_ended = false;
    let mut keep_running = Box::pin(members.keep_running());
    let ended = loop {
        tokio::select! {
            () = &mut shutdown => break Ok(()),
            () = &mut keep_running => {}
            result = &mut server, if !server_ended => {
                server_ended = true;
                break result.unwrap_or(Ok(())).map_err(ServeError::from);
            }
            _ = health_check.tick() => if let Err(error @ PoolError::Fenced { .. }) = pool.check_open() {
                break Err(ServeError::Fenced(error));
            },
        }
    };
    drop(keep_running);
    for service in ["", READY] {
        health.set_service_status(service, ServingStatus::NotServing).await;
    }
    _ = stop.send(true);
    members.stop().await;
    if !server_ended && tokio::time::timeout(GRACE, &mut server).await.is_err() {
        server.abort();
    }
    drop(members);
    ended?;
    pool.close().map_err(ServeError::Close)
}
