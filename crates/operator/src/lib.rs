//! Kubernetes controllers that turn StoragePoolClaims into pools, and CStorVolumes into replicas
//! and targets.
//!
//! ```text
//! CStorPoolCluster --pools::cluster--> StoragePoolClaim, CStorPoolInstances
//! StoragePoolClaim --pools::claim--> CStorPool --pools::pool--> BlockDeviceClaims, Service, Deployment
//!                                                    |  polls each pool into observe::Observations
//! CStorVolume --volumes::volume--> CStorVolumeReplicas, Raft group, Service, ConfigMap, Deployment of the target
//! ```
//!
//! Two loops see the whole cluster: `rebalance` proposes moves of replicas, and `failover` restarts
//! the pods of dead nodes.
//!
//! The controllers are level-triggered: each reconciliation compares the observed state with the
//! desired state and takes the next steps. The operator may be killed between any two steps, so an
//! action that must not be repeated is first recorded in an object. Decisions (`select`, `status`,
//! `objects`, [`ballast_planner`]) are pure functions; the controllers perform the I/O.
//!
//! `pools` and `volumes` do not import each other. Both build on `context`, which holds the shared
//! state, and on the helper modules below it.
//!
//! Invariants:
//! * Only one operator is active at a time. The caller of [`run`] holds the leader election Lease.
//! * A Raft id is allocated at most once in a volume's lifetime.
//! * A replica that may have voted is never recreated under the same id.
//! * Nothing is inferred about the contents of a pool that has not responded.
//! * No finalizer waits for a dead process.
//! * The loss of an object deletes no data; see `lost` and `volumes::deletion`.

mod api;
mod attachments;
mod cache;
pub mod clock;
mod compat;
mod context;
mod controller;
pub mod error;
mod failover;
mod heartbeats;
mod host_ports;
mod ids;
mod layout;
mod lost;
mod nodes;
mod objects;
pub mod observe;
pub mod options;
mod pending_deletion;
mod pods;
pub mod pools;
pub mod processes;
mod rebalance;
mod retire;
pub mod tls;
pub mod volumes;

use std::sync::Arc;
use std::time::Duration;

use ballast_api::k8s::{CStorPool, CStorPoolCluster, StoragePoolClaim};
use ballast_kubeutil::Reporter;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, stream};
use kube::runtime::reflector;
use kube::{Api, Client};
use tokio::task::JoinSet;

pub use error::Error;
pub use heartbeats::NodeHeartbeats;
pub use options::{Features, Options};
pub use processes::{Grpc, Processes};

use api::namespaced;
use context::{Context, Stores};
use controller::ERROR_REQUEUE_DELAY;
use options::{FailoverOptions, Wanted};

/// Concurrent pool reconciliations.
const POOL_CONCURRENCY: usize = 32;
/// How long reconciliations in flight may continue at shutdown. It is shorter than the pod's
/// termination grace period.
const SHUTDOWN_GRACE_PERIOD: Duration = Duration::from_secs(10);

/// The operator could not start.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The watches ended, which happens only when the process stops.
    #[error("watches ended: {0}; check that the API server is reachable and that this account may watch")]
    Stores(#[from] reflector::store::WriterDropped),
}

/// Runs the controllers until `shutdown` completes. The caller must ensure that no other operator
/// is active.
///
/// The future is boxed so that it is compiled once, in this crate, and not in each caller's.
pub fn run(
    client: Client,
    options: Options,
    processes: Arc<dyn Processes>,
    shutdown: BoxFuture<'static, ()>,
) -> BoxFuture<'static, Result<(), RunError>> {
    run_with(client, options, Features::default(), processes, shutdown)
}

/// Like [`run`], with optional features.
pub fn run_with(
    client: Client,
    options: Options,
    features: Features,
    processes: Arc<dyn Processes>,
    shutdown: BoxFuture<'static, ()>,
) -> BoxFuture<'static, Result<(), RunError>> {
    let heartbeats = NodeHeartbeats::default();
    let watch = features.pod_failover.is_some().then(|| heartbeats.watch(client.clone()));
    let controllers = run_with_heartbeats(client, options, features, processes, heartbeats, shutdown);
    let Some(watch) = watch else { return controllers };
    Box::pin(async move {
        tokio::select! {
            result = controllers => result,
            () = watch => Ok(()),
        }
    })
}

/// Like [`run_with`]. For pod failover, the caller runs [`NodeHeartbeats::watch`], and can start it
/// before this operator becomes the active one.
pub fn run_with_heartbeats(
    client: Client,
    options: Options,
    features: Features,
    processes: Arc<dyn Processes>,
    heartbeats: NodeHeartbeats,
    shutdown: BoxFuture<'static, ()>,
) -> BoxFuture<'static, Result<(), RunError>> {
    Box::pin(run_controllers(client, options, features, processes, heartbeats, shutdown))
}

async fn run_controllers(
    client: Client,
    options: Options,
    features: Features,
    processes: Arc<dyn Processes>,
    heartbeats: NodeHeartbeats,
    shutdown: BoxFuture<'static, ()>,
) -> Result<(), RunError> {
    let mut watches = JoinSet::new();
    let namespace = options.namespace.clone();
    let stores = Stores::start(&mut watches, &client, &namespace);
    let shutdown = shutdown.shared();
    tokio::select! {
        ready = stores.ready() => ready?,
        () = shutdown.clone() => return Ok(()),
    }

    let events = Reporter::new(client.clone(), "ballast-operator", &options.identity).with_logging();
    let context = Arc::new(Context::new(client.clone(), (options, features), processes, heartbeats, events, stores));
    if let Some(certificates) = context.tls.clone() {
        tokio::select! {
            () = certificates.start() => {}
            () = shutdown.clone() => return Ok(()),
        }
        watches.spawn(async move { certificates.run().await });
    }
    let failover = tokio::select! {
        failover = failover_options(&context) => failover,
        () = shutdown.clone() => return Ok(()),
    };
    tracing::info!(namespace, pod_failover = failover.is_some(), "operator is running");
    let failover = async {
        // NFS servers are Ballast's own pods, so only an explicit `Off` exempts them.
        let allowed = context.features.pod_failover.as_ref().filter(|options| options.wanted != Wanted::Off);
        match (failover, allowed.filter(|_| context.features.shares.is_some())) {
            (Some(options), _) => failover::run(options.grace, failover::Scope::AllPods, &context).await,
            (None, Some(options)) => failover::run(options.grace, failover::Scope::NfsServers, &context).await,
            (None, None) => std::future::pending().await,
        }
    };
    let clusters: Api<CStorPoolCluster> = namespaced(&client, &namespace);
    let clusters = controller::run(
        clusters,
        1,
        pools::cluster::controller::reconcile,
        stream::pending(),
        &context,
        shutdown.clone(),
    );
    // Claims are reconciled serially, so that two claims cannot select the same device.
    let claims: Api<StoragePoolClaim> = Api::all(client.clone());
    let exposed = stream::unfold(context.clone(), |context| async move {
        context.exposure.changed.notified().await;
        Some(((), context))
    });
    let claims = controller::run(claims, 1, pools::claim::reconcile, exposed, &context, shutdown.clone());
    let pools: Api<CStorPool> = Api::all(client.clone());
    let pools =
        controller::run(pools, POOL_CONCURRENCY, pools::pool::reconcile, stream::pending(), &context, shutdown.clone());
    let volumes = volumes::queue::run(&context, shutdown.clone().boxed());
    tokio::select! {
        _ = futures_util::future::join4(clusters, claims, pools, volumes) => {}
        () = rebalance::run(&context) => {}
        () = pools::stamps::run(&context) => {}
        () = volumes::description::run(&context) => {}
        () = volumes::orphans::run(&context) => {}
        () = volumes::history::run(&context) => {}
        () = volumes::kept::run(&context) => {}
        () = volumes::triggers::run(&context) => {}
        () = failover => {}
        // Reconciliations in flight get time to finish, but are safe to abandon.
        () = async { shutdown.await; tokio::time::sleep(SHUTDOWN_GRACE_PERIOD).await } => {}
    }
    watches.abort_all();
    Ok(())
}

/// `None` if pod failover is off.
async fn failover_options(context: &Context) -> Option<FailoverOptions> {
    let options = context.features.pod_failover.clone().filter(|options| options.wanted != Wanted::Off)?;
    loop {
        match failover::install::is_on_by_default(context).await.map_err(Error::from) {
            Ok(is_default) => return Some(options).filter(|options| is_default || options.wanted == Wanted::On),
            Err(error) if error.rejection().is_some() => {
                tracing::error!(%error, "cannot record whether pod failover is on by default");
                return Some(options).filter(|options| options.wanted == Wanted::On);
            }
            Err(error) => tracing::warn!(%error, "cannot read whether pod failover is on by default; retrying"),
        }
        tokio::time::sleep(ERROR_REQUEUE_DELAY).await;
    }
}
