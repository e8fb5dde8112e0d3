//! Runs reconciliations, with limits on their number and duration.

use std::sync::Arc;
use std::time::Duration;

use ballast_kubeutil::{Priority, Workers};
use futures_util::{FutureExt as _, Stream, StreamExt as _};
use kube::runtime::controller::{Action, Controller};
use kube::runtime::reflector::ObjectRef;
use kube::runtime::watcher;
use kube::{Api, ResourceExt as _};

use crate::api::Object;
use crate::context::Context;
use crate::error::Error;

/// Requeue delay after an error. It balances the user's wait against the load on a failing server.
pub(crate) const ERROR_REQUEUE_DELAY: Duration = Duration::from_secs(2);
/// Cancels a reconciliation that hangs on an unresponsive peer. Cancellation is safe at any point.
const RECONCILE_TIMEOUT: Duration = Duration::from_secs(120);

/// Reconciles each object of one kind when it changes or is requeued, and all of them when `triggers` yields.
pub(crate) fn run<K, R>(
    api: Api<K>,
    concurrency: usize,
    reconcile: fn(Arc<K>, Arc<Context>) -> R,
    triggers: impl Stream<Item = ()> + Send + Sync + 'static,
    context: &Arc<Context>,
    shutdown: impl Future<Output = ()> + Send + Sync + 'static,
) -> impl Future<Output = ()>
where
    K: Object + Unpin,
    R: Future<Output = Result<Action, Error>> + Send + 'static,
{
    let controller = Controller::new(api, watcher::Config::default());
    let (store, workers) = (controller.store(), Arc::new(Workers::new(concurrency)));
    let closing = workers.clone();
    let reconcile = move |object: Arc<K>, context: Arc<Context>| {
        let (store, workers, key) = (store.clone(), workers.clone(), ObjectRef::from_obj(&*object));
        async move {
            let Some(_turn) = workers.turn(Priority::Urgent).await else { return Ok(Action::await_change()) };
            let Some(object) = store.get(&key) else { return Ok(Action::await_change()) };
            reconcile_once(reconcile, object, &context).await
        }
    };
    controller
        .reconcile_all_on(triggers)
        .graceful_shutdown_on(shutdown.map(move |()| closing.close()))
        .run(reconcile, |object, error, _| Action::requeue(retry(&*object, error)), context.clone())
        .for_each(|_| std::future::ready(()))
}

pub(crate) async fn reconcile_once<K: Object, T, R: Future<Output = Result<T, Error>>>(
    reconcile: fn(Arc<K>, Arc<Context>) -> R,
    object: Arc<K>,
    context: &Arc<Context>,
) -> Result<T, Error> {
    // Boxed, so that waiting objects take little memory.
    let reconciliation = Box::pin(reconcile(object.clone(), context.clone()));
    let timed_out = |_| Error::NotYet(format!("reconciliation timed out after {RECONCILE_TIMEOUT:?}"));
    let result = tokio::time::timeout(RECONCILE_TIMEOUT, reconciliation).await.map_err(timed_out)?;
    // Publish an event, because users would not find the rejection in the operator's log.
    if let Some(note) = result.as_ref().err().and_then(Error::rejection) {
        Box::pin(context.publish_event(&*object, true, "Refused", &note)).await;
    }
    result
}

/// Logs a failure, and returns the delay before the next attempt.
pub(crate) fn retry<K: Object>(object: &K, error: &Error) -> Duration {
    tracing::warn!(kind = %K::kind(&()), name = object.name_any(), %error, "reconciliation failed; will retry");
    ERROR_REQUEUE_DELAY
}
