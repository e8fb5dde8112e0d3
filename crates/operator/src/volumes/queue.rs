//! Feeds the volumes on the agenda to their workers.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use ballast_api::Cause;
use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::conditions::causes;
use ballast_api::k8s::volume::CStorVolumeStatus;
use ballast_kubeutil::{Priority, Workers};
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use kube::ResourceExt as _;
use kube::runtime::controller::{Action, Config, applier};
use kube::runtime::reflector::ObjectRef;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep};
use tracing::Instrument as _;

use super::volume::{self, Next};
use crate::context::{Context, POLL};
use crate::controller::{reconcile_once, retry};

/// Each spends most of its time waiting for pools.
const WORKERS: usize = 16;
/// For the targets of silent nodes, whose polls all time out. A node runs up to 110 pods.
const RESCUE_WORKERS: usize = 128;
/// The most volumes in flight, which is more than a small cluster has. kube polls every reconciliation whenever
/// one ends, so a long backlog would take quadratic time.
const BACKLOG: usize = 160;
/// Volumes that are due are admitted this often.
const ADMISSION_INTERVAL: Duration = Duration::from_millis(250);
/// Of each admission, for requests and for due volumes, so that neither starves the other.
const MIN_SHARE: usize = 16;
/// The longest that a new operator waits for the first polls, per pool.
const FIRST_POLL_WAIT: Duration = Duration::from_millis(100);

struct Lanes {
    normal: Workers,
    rescue: Workers,
}

/// Runs the volume controller until `shutdown` completes and the reconciliations in flight have ended.
pub(crate) async fn run(context: &Arc<Context>, shutdown: BoxFuture<'static, ()>) {
    await_first_polls(context).await;
    for volume in context.volumes.state() {
        context.agenda.schedule(volume.name_any(), Duration::ZERO, priority(&volume) == Priority::Urgent);
    }
    let lanes = &Arc::new(Lanes { normal: Workers::new(WORKERS), rescue: Workers::new(RESCUE_WORKERS) });
    let mut ticks = interval(ADMISSION_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let batches = stream::unfold(ticks, move |mut ticks| async move {
        let is_tick = tokio::select! {
            biased;
            _ = ticks.tick() => true,
            () = context.agenda.requested.notified() => false,
        };
        // Each reconciliation holds a reference.
        let in_flight = Arc::strong_count(lanes) - 1;
        let volumes = match BACKLOG.checked_sub(in_flight) {
            Some(free) if is_tick => {
                let share = (free / 2).max(MIN_SHARE);
                [context.agenda.take_requested(share), context.agenda.take_due(share)].concat()
            }
            free => context.agenda.take_requested(free.unwrap_or(0)),
        };
        Some((stream::iter(volumes), ticks))
    });
    let shutdown = shutdown.map(|()| {
        lanes.normal.close();
        lanes.rescue.close();
    });
    let key =
        |name: String| Ok::<_, Infallible>(ObjectRef::<CStorVolume>::new(&name).within(&context.options.namespace));
    applier(
        |volume: Arc<CStorVolume>, context| {
            spawn(reconcile(volume.name_any(), priority(&volume), lanes.clone(), context)).boxed()
        },
        |_, never: &Infallible, _| match *never {},
        context.clone(),
        context.volumes.clone(),
        batches.flatten().map(key).take_until(shutdown).boxed(),
        Config::default(),
    )
    .for_each(|_| std::future::ready(()))
    .boxed()
    .await;
}

/// Otherwise each restart would rewrite the status of volumes and replicas twice, to Unknown and back.
async fn await_first_polls(context: &Context) {
    let pools = context.pools.state_filter(|pool| pool.status.as_ref().is_some_and(|status| status.endpoint.is_some()));
    for _ in &pools {
        if !pools.iter().all(|pool| context.observations.was_polled(&pool.name_any())) {
            sleep(FIRST_POLL_WAIT).await;
        }
    }
}

/// Creation, deletion and repair come before volumes that are healthy or wait for their first target.
fn priority(volume: &CStorVolume) -> Priority {
    let only_waits = |status: &CStorVolumeStatus| {
        let is_held = causes(&status.conditions).next().is_some_and(Cause::is_planned);
        status.formed && (is_held || ["Healthy", "Init"].contains(&status.phase.as_str()))
    };
    if volume.metadata.deletion_timestamp.is_none() && volume.status.as_ref().is_some_and(only_waits) {
        Priority::Routine
    } else {
        Priority::Urgent
    }
}

async fn reconcile(
    name: String,
    priority: Priority,
    lanes: Arc<Lanes>,
    context: Arc<Context>,
) -> Result<Action, Infallible> {
    let workers = if context.agenda.is_endangered(&name) { &lanes.rescue } else { &lanes.normal };
    let Some(_turn) = workers.turn(priority).await else { return Ok(Action::await_change()) };
    let Some(volume) = context.cached(&context.volumes, &name) else { return Ok(Action::await_change()) };
    context.agenda.begin(name.clone());
    let result = reconcile_once(volume::reconcile, volume.clone(), &context).await;
    match (result.unwrap_or_else(|error| Next::After(retry(&*volume, &error))), context.dormant_period()) {
        (Next::After(delay), None) => return Ok(Action::requeue(delay)),
        (Next::Dormant, None) => return Ok(Action::requeue(POLL)),
        (Next::After(delay), Some(_)) if context.agenda.is_endangered(&name) => return Ok(Action::requeue(delay)),
        (Next::After(delay), Some(_)) => context.agenda.schedule(name, delay, priority == Priority::Urgent),
        (Next::Dormant, Some(period)) => {
            // The time without polls must not count as part of a later outage.
            context.targets.forget(&name);
            context.agenda.suspend(&name, period);
        }
        (Next::Never, _) => {}
    }
    Ok(Action::await_change())
}

/// Starts a task that ends when the result is dropped. Its panic stops the operator, as in kube's `Controller`.
fn spawn(
    work: impl Future<Output = Result<Action, Infallible>> + Send + 'static,
) -> impl Future<Output = Result<Action, Infallible>> {
    let mut task = JoinSet::new();
    task.spawn(work.in_current_span());
    async move {
        match task.join_next().await {
            Some(Ok(result)) => result,
            Some(Err(error)) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            _ => Ok(Action::await_change()),
        }
    }
}
