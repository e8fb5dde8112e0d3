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

mod api;
mod attachments;
pub mod clock;
mod compat;
mod context;
pub mod error;
mod failover;
mod heartbeats;
mod ids;
mod layout;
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

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use ballast_api::k8s::{CStorPool, CStorPoolCluster, CStorVolume, StoragePoolClaim, VolumeHistory};
use ballast_kubeutil::{Priority, Reporter, Workers};
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, Stream, StreamExt as _, stream};
use kube::runtime::controller::{Action, Controller};
use kube::runtime::reflector::{self, ObjectRef, Store};
use kube::runtime::{WatchStreamExt as _, watcher};
use kube::{Api, Client};
use tokio::task::JoinSet;

pub use error::Error;
pub use heartbeats::NodeHeartbeats;
pub use options::{Features, Options};
pub use processes::{Grpc, Processes};

use api::{Object, namespaced};
use context::{Context, Stores};
use options::{FailoverOptions, Wanted};

/// Concurrent volume reconciliations. Each spends most of its time waiting for pools.
const VOLUME_CONCURRENCY: usize = 16;
/// Concurrent pool reconciliations.
const POOL_CONCURRENCY: usize = 32;
/// Requeue delay after an error. It balances the user's wait against the load on a failing server.
const ERROR_REQUEUE_DELAY: Duration = Duration::from_secs(2);
/// Cancels a reconciliation that hangs on an unresponsive peer. Cancellation is safe at any point.
const RECONCILE_TIMEOUT: Duration = Duration::from_secs(120);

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
    let managed = watcher::Config::default().labels(objects::MANAGED);
    let all = watcher::Config::default;
    let stores = Stores {
        pools: watch(&mut watches, Api::all(client.clone()), all()),
        volumes: watch(&mut watches, namespaced(&client, &namespace), all()),
        replicas: watch(&mut watches, namespaced(&client, &namespace), all()),
        devices: watch(&mut watches, namespaced(&client, &namespace), all()),
        device_claims: watch(&mut watches, namespaced(&client, &namespace), all()),
        nodes: watch(&mut watches, Api::all(client.clone()), all()),
        persistent_volumes: watch(&mut watches, Api::all(client.clone()), all()),
        histories: watch_trimmed(&mut watches, Api::all(client.clone()), all(), |history: &mut VolumeHistory| {
            history.status.iter_mut().for_each(|status| status.seconds = Vec::new());
        }),
        deployments: watch(&mut watches, namespaced(&client, &namespace), managed.clone()),
        services: watch(&mut watches, namespaced(&client, &namespace), managed.clone()),
        config_maps: watch(&mut watches, namespaced(&client, &namespace), managed.clone()),
        budgets: watch(&mut watches, namespaced(&client, &namespace), managed),
    };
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
    let clusters = run_controller(
        clusters,
        (1, |_| Priority::Urgent),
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
    let claims =
        run_controller(claims, (1, |_| Priority::Urgent), pools::claim::reconcile, exposed, &context, shutdown.clone());
    let pools: Api<CStorPool> = Api::all(client.clone());
    let pools = run_controller(
        pools,
        (POOL_CONCURRENCY, |_| Priority::Urgent),
        pools::pool::reconcile,
        stream::pending(),
        &context,
        shutdown.clone(),
    );
    let volumes: Api<CStorVolume> = namespaced(&client, &namespace);
    let volumes = run_controller(
        volumes,
        (VOLUME_CONCURRENCY, volumes::volume::priority),
        volumes::volume::reconcile,
        stream::pending(),
        &context,
        shutdown.clone(),
    );
    tokio::select! {
        _ = futures_util::future::join4(clusters, claims, pools, volumes) => {}
        () = rebalance::run(&context) => {}
        () = volumes::history::run(&context) => {}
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

/// Runs a controller that reconciles each object of one kind when it changes or is requeued, and
/// all of them when `triggers` yields.
fn run_controller<K, R>(
    api: Api<K>,
    (concurrency, priority): (usize, fn(&K) -> Priority),
    reconcile: fn(Arc<K>, Arc<Context>) -> R,
    triggers: impl Stream<Item = ()> + Send + Sync + 'static,
    context: &Arc<Context>,
    shutdown: impl Future<Output = ()> + Send + Sync + 'static,
) -> impl Future<Output = ()>
where
    K: Object + Unpin,
    R: Future<Output = Result<Action, Error>> + Send + 'static,
{
    let on_error = |object: Arc<K>, error: &Error, _: Arc<Context>| {
        let name = kube::ResourceExt::name_any(&*object);
        tracing::warn!(kind = %K::kind(&()), name, %error, "reconciliation failed; will retry");
        Action::requeue(ERROR_REQUEUE_DELAY)
    };
    let controller = Controller::new(api, watcher::Config::default());
    let (store, workers) = (controller.store(), Arc::new(Workers::new(concurrency)));
    let closing = workers.clone();
    let reconcile = move |object: Arc<K>, context: Arc<Context>| {
        let (store, workers) = (store.clone(), workers.clone());
        let (key, priority) = (ObjectRef::from_obj(&*object), priority(&object));
        async move {
            let Some(_turn) = workers.turn(priority).await else { return Ok(Action::await_change()) };
            let Some(object) = store.get(&key) else { return Ok(Action::await_change()) };
            // Boxed, so that waiting objects take little memory.
            let reconciliation = Box::pin(reconcile(object.clone(), context.clone()));
            let timed_out = |_| Error::NotYet(format!("reconciliation timed out after {RECONCILE_TIMEOUT:?}"));
            let result = tokio::time::timeout(RECONCILE_TIMEOUT, reconciliation).await.map_err(timed_out)?;
            // Publish an event, because users would not find the rejection in the operator's log.
            if let Some(note) = result.as_ref().err().and_then(Error::rejection) {
                context.publish_event(&*object, true, "Refused", &note).await;
            }
            result
        }
    };
    controller
        .reconcile_all_on(triggers)
        .graceful_shutdown_on(shutdown.map(move |()| closing.close()))
        .run(reconcile, on_error, context.clone())
        .for_each(|_| std::future::ready(()))
}

/// Spawns a reflector for one kind of resource and returns its cache.
fn watch<K: Object>(tasks: &mut JoinSet<()>, api: Api<K>, config: watcher::Config) -> Store<K> {
    watch_trimmed(tasks, api, config, |_| {})
}

/// Like [`watch`]. `trim` removes what the cache need not hold.
fn watch_trimmed<K: Object>(
    tasks: &mut JoinSet<()>,
    api: Api<K>,
    config: watcher::Config,
    trim: fn(&mut K),
) -> Store<K> {
    let (reader, writer) = reflector::store();
    let trim = move |object: &mut K| {
        // These are often larger than the rest of the object.
        object.meta_mut().managed_fields = None;
        trim(object);
    };
    let objects = reflector::reflector(writer, watcher(api, config).default_backoff().modify(trim)).for_each(|event| {
        if let Err(error) = event {
            tracing::warn!(kind = %K::kind(&()), %error, "watch failed; retrying");
        }
        std::future::ready(())
    });
    tasks.spawn(objects);
    reader
}
