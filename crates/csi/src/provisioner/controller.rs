//! Schedules the worker's steps with kube's controller runtime.
//!
//! `Controller` reconciles the objects of one kind and skips those that no longer exist. A volume's
//! key stands for a claim, a CStorVolume and a PersistentVolume, and any of them may be missing. So
//! this module calls [`applier`], the loop inside `Controller`, with a store of one placeholder per
//! key. That also keeps all steps inside the caller's future, which ends when the lease is lost.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ballast_kubeutil::{Priority, Stop, Workers};
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt as _, StreamExt as _};
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::ResourceExt as _;
use kube::core::{ObjectMeta, PartialObjectMeta, PartialObjectMetaExt as _};
use kube::runtime::controller::{Action, Config, ReconcileReason, ReconcileRequest, applier};
use kube::runtime::reflector::ObjectRef;
use kube::runtime::reflector::store::Writer;
use kube::runtime::watcher::Event;

use super::cache::Cache;
use super::worker::{StepFailed, Worker};

/// The delay after a key's first failure. Each further failure doubles it.
const FIRST_BACKOFF: Duration = Duration::from_millis(500);
const MAX_BACKOFF: Duration = Duration::from_secs(120);

/// The placeholder of a key: the name of a PersistentVolume that may not exist.
type Key = PartialObjectMeta<PersistentVolume>;

struct Context {
    worker: Worker,
    workers: Workers,
    cache: Cache,
    keys: Mutex<Writer<Key>>,
    /// Consecutive failures by key.
    failures: Mutex<HashMap<String, u32>>,
}

/// Runs a step for each key in `changes`: `at_once` at a time, and never two for the same key. After
/// `stop`, it starts no more steps and returns when those in flight have finished.
pub(super) async fn run(worker: Worker, cache: Cache, changes: BoxStream<'static, String>, at_once: usize, stop: Stop) {
    let mut keys = Writer::<Key>::default();
    // The applier waits for the first listing of its store.
    keys.apply_watcher_event(&Event::InitDone);
    let store = keys.as_reader();
    let workers = Workers::new(at_once);
    let context = Arc::new(Context { worker, workers, cache, keys: Mutex::new(keys), failures: Mutex::default() });
    let shared = Arc::clone(&context);
    let closing = Arc::clone(&context);
    let stopped = stop.requested().map(move |()| closing.workers.close());
    let requests = changes.take_until(stopped).map(move |name| Ok::<_, Infallible>(request(name, &shared)));
    // The worker logs its own failures.
    applier(reconcile, retry, context, store, requests.boxed(), Config::default())
        .for_each(|_| std::future::ready(()))
        .await;
}

fn request(name: String, context: &Context) -> ReconcileRequest<Key> {
    let obj_ref = ObjectRef::new(&name);
    let key: Key = ObjectMeta { name: Some(name), ..ObjectMeta::default() }.into_request_partial();
    lock(&context.keys).apply_watcher_event(&Event::Apply(key));
    ReconcileRequest { obj_ref, reason: ReconcileReason::ObjectUpdated }
}

fn reconcile(key: Arc<Key>, context: Arc<Context>) -> BoxFuture<'static, Result<Action, StepFailed>> {
    Box::pin(async move {
        let Some(_turn) = context.workers.turn(Priority::Urgent).await else { return Ok(Action::await_change()) };
        let name = key.name_any();
        let cached = context.cache.view(&name);
        // The watches run in this task too, so no object can appear between the view and the removal.
        // One that appears later adds the key again.
        if cached.is_empty() {
            lock(&context.keys).apply_watcher_event(&Event::Delete(Key::clone(&key)));
        }
        let action = Box::pin(context.worker.step(&name, &cached)).await?;
        lock(&context.failures).remove(&name);
        Ok(action)
    })
}

fn retry(key: Arc<Key>, _: &StepFailed, context: Arc<Context>) -> Action {
    let mut failures = lock(&context.failures);
    let count = failures.entry(key.name_any()).or_default();
    let delay = backoff(*count);
    *count = count.saturating_add(1);
    Action::requeue(delay)
}

fn backoff(earlier_failures: u32) -> Duration {
    FIRST_BACKOFF.saturating_mul(2_u32.saturating_pow(earlier_failures)).min(MAX_BACKOFF)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_two_minutes() {
        let millis = [0, 1, 2, 7, 8, u32::MAX].map(|failures| backoff(failures).as_millis());
        assert_eq!(millis, [500, 1000, 2000, 64_000, 120_000, 120_000]);
    }
}
