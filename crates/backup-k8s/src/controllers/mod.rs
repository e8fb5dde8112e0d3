//! The controllers. Each reads its object from the API server before it acts, and records a step in
//! the status before it takes the next.

mod backup;
mod binding;
mod context;
mod error;
mod jobs;
mod lister;
mod location;
mod pacer;
mod populate;
mod restore;
mod revert;
mod schedule;
mod source;
mod standby;
mod standby_pools;
mod sweep;
#[cfg(test)]
mod tests;
mod velero;
mod verify;
mod volumes;
mod workers;

use std::sync::Arc;
use std::time::Duration;

use ballast_api::k8s::VolumeRevert;
use ballast_api::k8s::backup::extended::{VolumeBackup, VolumeBackupLocation, VolumeRestore, VolumeSchedule};
use ballast_api::k8s::backup_source::VolumeBackupSource;
use ballast_api::k8s::standby::VolumeStandby;
use ballast_kubeutil::{Priority, Workers};
use futures_util::StreamExt as _;
use futures_util::future::{BoxFuture, join_all};
use kube::api::ListParams;
use kube::runtime::controller::{Action, Controller};
use kube::runtime::reflector::ObjectRef;
use kube::runtime::watcher;
use kube::{Api, Client, ResourceExt as _};

use self::context::{AT_A_TIME, Context, Object};
use self::error::Error;
use self::pacer::Pacer;
use crate::model::Options;
use crate::services::Services;

/// When to reconcile an object again; `None` waits for a change.
type Next = Option<Duration>;

/// After an API error.
const RETRY: Duration = Duration::from_secs(3);
/// While a Job runs or a volume is being created.
const SOON: Duration = Duration::from_secs(2);
/// While waiting for an administrator or for other Jobs.
const LATER: Duration = Duration::from_secs(10);
const CRD_INTERVAL: Duration = Duration::from_secs(30);
const RECONCILE_TIMEOUT: Duration = Duration::from_secs(120);

/// Runs until the future is dropped. The caller must hold the operator's lease.
///
/// It waits for the CRDs and for the permission to list them, so an upgrade may add those later.
pub fn run(client: Client, options: Options, services: Arc<dyn Services>) -> BoxFuture<'static, ()> {
    run_with(Arc::new(Context::new(client, options, services)))
}

fn run_with(context: Arc<Context>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let client = context.client.clone();
        let (backups, restores) = (Api::<VolumeBackup>::all(client.clone()), Api::<VolumeRestore>::all(client.clone()));
        let (schedules, locations) = (Api::<VolumeSchedule>::all(client), context.own::<VolumeBackupLocation>());
        until_served(&backups).await;
        until_served(&restores).await;
        until_served(&schedules).await;
        until_served(&locations).await;
        tracing::info!("backup controllers are running");
        // This kind is newer than the others, which must not wait for it.
        let reverts = async {
            let reverts = Api::<VolumeRevert>::all(context.client.clone());
            until_served(&reverts).await;
            control(reverts, revert::reconcile, &context).await;
        };
        let others = join_all([
            control(backups, backup::reconcile, &context),
            control(restores, restore::reconcile, &context),
            control(schedules, schedule::reconcile, &context),
            control(locations, location::reconcile, &context),
            control_once_served::<VolumeStandby, _>(standby::reconcile, context.clone()),
            control_once_served::<VolumeBackupSource, _>(source::reconcile, context.clone()),
            control_once_served::<VolumeBackupSource, _>(populate::reconcile, context.clone()),
            Box::pin(sweep::run(context.clone())),
        ]);
        tokio::join!(reverts, others);
    })
}

async fn until_served<K: Object>(api: &Api<K>) {
    let mut warned = false;
    while let Err(error) = api.list(&ListParams::default().limit(1)).await {
        if !std::mem::replace(&mut warned, true) {
            tracing::warn!(kind = %K::kind(&()), %error, "this kind is not served until the chart's CRDs and roles are installed");
        }
        tokio::time::sleep(CRD_INTERVAL).await;
    }
}

/// For a kind that is newer than others, which must not wait for it.
fn control_once_served<K, R>(reconcile: fn(Arc<K>, Arc<Context>) -> R, context: Arc<Context>) -> BoxFuture<'static, ()>
where
    K: Object + Unpin,
    R: Future<Output = Result<Next, Error>> + Send + 'static,
{
    Box::pin(async move {
        let api = Api::<K>::all(context.client.clone());
        until_served(&api).await;
        control(api, reconcile, &context).await;
    })
}

fn control<K, R>(
    api: Api<K>,
    reconcile: fn(Arc<K>, Arc<Context>) -> R,
    context: &Arc<Context>,
) -> BoxFuture<'static, ()>
where
    K: Object + Unpin,
    R: Future<Output = Result<Next, Error>> + Send + 'static,
{
    let on_error = |object: Arc<K>, error: &Error, _: Arc<Context>| {
        let (namespace, name) = (object.namespace(), object.name_any());
        tracing::warn!(kind = %K::kind(&()), namespace, name, %error, "reconciliation failed; will retry");
        Action::requeue(RETRY)
    };
    let controller = Controller::new(api, watcher::Config::default());
    let (store, workers) = (controller.store(), Arc::new(Workers::new(AT_A_TIME)));
    let pacer = Arc::new(Pacer::default());
    let paced = move |object: Arc<K>, context| {
        let (pacer, store, workers) = (pacer.clone(), store.clone(), workers.clone());
        let key = ObjectRef::from_obj(&*object);
        async move {
            let _turn = workers.turn(Priority::Urgent).await;
            let Some(object) = store.get(&key) else { return Ok(Action::await_change()) };
            let version = (object.uid(), object.meta().generation);
            if let Some(rest) = pacer.remaining(&version) {
                return Ok(Action::requeue(rest));
            }
            let next = tokio::time::timeout(RECONCILE_TIMEOUT, Box::pin(reconcile(object, context))).await;
            let next = next.map_err(|_| Error::Blocked(format!("no result in {RECONCILE_TIMEOUT:?}")))??;
            let Some(delay) = next else { return Ok(Action::await_change()) };
            pacer.wait(version, delay);
            Ok::<_, Error>(Action::requeue(delay))
        }
    };
    Box::pin(controller.run(paced, on_error, context.clone()).for_each(|_| std::future::ready(())))
}
