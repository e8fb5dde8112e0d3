//! The CStorPool controller. It claims the pool's devices, applies its Service and Deployment,
//! polls its status and sends it the addresses of its peers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ballast_api::control::PoolStatus;
use ballast_api::k8s::conditions::{IMPAIRED, problem};
use ballast_api::k8s::config::{Config, PoolSettings};
use ballast_api::k8s::pool::CStorPoolStatus;
use ballast_api::k8s::{BlockDeviceClaim, CStorPool, CStorVolumeReplica, labels};
use ballast_api::{PoolId, VolumeId};
use ballast_kubeutil::finalizer;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{ConfigMap, Service};
use kube::api::ListParams;
use kube::runtime::controller::Action;
use kube::{Api, ResourceExt as _};
use serde_json::json;
use tokio::time::Instant;

use super::conditions::{FULL, clock_skew, conditions, holds_orphaned_data, nearly_full_warning};
use super::devices::{bind_devices, release_devices, release_replaced};
use super::eviction::served_orphans;
use super::replicas::finalize_ownerless;
use super::status::{ObservedState, status};
use super::{deletions, departure, mirrors, objects, outage, storage_network};
use crate::api;
use crate::clock;
use crate::context::{Context, Restart};
use crate::error::Error;
use crate::lost;
use crate::nodes::{Departure, is_cordoned};
use crate::objects::{metadata, text_map};

/// The interval between status polls. Together with [`crate::observe::STALE`], it makes an outage
/// appear in the status within 15 s.
const POLL_INTERVAL: Duration = Duration::from_secs(3);

/// Reasons to postpone the deletion of a pool that no CStorVolumeReplica refers to.
const CONTENTS_UNKNOWN: &str = "this pool has not responded since the operator started, so its contents are unknown; \
    deletion continues when it responds";
const HOLDS_ORPHANS: &str =
    "this pool holds replicas of volumes that have no CStorVolume; see its OrphanedReplicas condition";

pub(crate) async fn reconcile(pool: Arc<CStorPool>, context: Arc<Context>) -> Result<Action, Error> {
    let pools: Api<CStorPool> = Api::all(context.client.clone());
    if pool.metadata.deletion_timestamp.is_some() {
        return delete(&pools, &pool, &context).await;
    }
    finalizer::add(&pools, &*pool, labels::POOL_FINALIZER).await?;
    let old = pool.status.clone().unwrap_or_default();
    let (state, new) = match reconcile_resources(&pool, &context, &old).await {
        Ok((state, new)) => (state, new),
        Err(Error::NotYet(problem)) => {
            context.publish_event(&*pool, true, "CannotServe", &problem).await;
            (ObservedState::Broken(problem), old.clone())
        }
        Err(Error::Config(problem)) => (ObservedState::Broken(problem.to_string()), old.clone()),
        // A quota may refuse the Service or the Deployment. A pool that has run keeps its phase.
        Err(other) => {
            let rejection = other.rejection().filter(|_| old.pool_id.is_none()).ok_or(other)?;
            context.publish_event(&*pool, true, "Refused", &rejection).await;
            (ObservedState::Broken(rejection), old.clone())
        }
    };
    let new = build_status(&pool, &state, &new, &context).await;
    if new.phase != old.phase && !old.phase.is_empty() {
        let note = format!("{} -> {} {}", old.phase, new.phase, new.message);
        context.publish_event(&*pool, new.phase != "Healthy", &new.phase, note.trim()).await;
    }
    if matches!(state, ObservedState::Starting { .. }) && old.message.is_empty() && !new.message.is_empty() {
        context.publish_event(&*pool, true, "NotStarted", &new.message).await;
    }
    if new.read_only != old.read_only {
        let (reason, note) = match new.read_only {
            true => ("ReadOnly", FULL),
            false => ("Writable", "free space is available again; new writes are accepted"),
        };
        context.publish_event(&*pool, new.read_only, reason, note).await;
    }
    if let Some(message) = nearly_full_warning(&old, &new) {
        context.publish_event(&*pool, true, "Filling", message).await;
    }
    api::set_status(&pools, &pool.name_any(), pool.status.as_ref(), &new).await?;
    Ok(Action::requeue(POLL_INTERVAL))
}

/// Builds the pool's status, including its conditions.
async fn build_status(
    pool: &CStorPool,
    state: &ObservedState,
    new: &CStorPoolStatus,
    context: &Context,
) -> CStorPoolStatus {
    let mut new = status(new, state, &clock::now, &clock::this_minute);
    let obstacle = outage::obstacle(pool, state, context).await.map(|obstacle| {
        new.message.clone_from(&obstacle.message);
        problem(IMPAIRED, obstacle.cause, obstacle.message).keep_time(&new.conditions, clock::now)
    });
    let response = match state {
        ObservedState::Answers(response) => Some(&**response),
        _ => None,
    };
    let held = response.iter().flat_map(|response| &response.replicas);
    let held = held.filter_map(|replica| VolumeId::from_slice(&replica.volume).ok());
    let volumes = held.filter(|id| !context.volumes_with_id(*id).is_empty()).collect();
    new.conditions = conditions(pool, &new, response, &volumes, &context.orphans, clock::now);
    new.conditions.extend(obstacle);
    let offset_ms = context.observations.report(&pool.name_any()).and_then(|report| report.clock_offset_ms);
    new.conditions.extend(offset_ms.and_then(|offset_ms| clock_skew(pool, offset_ms, clock::now)));
    let old = pool.status.clone().unwrap_or_default();
    new.conditions
        .extend(storage_network::condition(pool, context).map(|found| found.keep_time(&old.conditions, clock::now)));
    let only_time_differs = new == CStorPoolStatus { last_update_time: new.last_update_time.clone(), ..old.clone() };
    if only_time_differs { old } else { new }
}

/// Reconciles everything except the status subresource. Returns the pool's state, and the old
/// status with the current endpoint and pool id.
async fn reconcile_resources(
    pool: &CStorPool,
    context: &Context,
    old: &CStorPoolStatus,
) -> Result<(ObservedState, CStorPoolStatus), Error> {
    let (options, name) = (&context.options, pool.name_any());
    // Poll before any step that may fail: other controllers treat a pool without a fresh
    // observation as down.
    let expected_id = old.pool_id.as_deref();
    let mut response = match &old.endpoint {
        Some(endpoint) => poll(&name, context, endpoint, expected_id).await,
        None => Response::Unidentified,
    };
    let settings = Config::parse(pool.annotations().get(labels::CONFIG).map_or("", String::as_str))
        .and_then(|config| objects::rate_flags(pool).and(PoolSettings::from_config(&config)));
    // With invalid settings, an existing pool keeps running with its current ones.
    let (settings, settings_error) = match settings {
        Ok(settings) => (Some(settings), None),
        Err(problem) if old.pool_id.is_some() => (None, Some(problem.to_string())),
        Err(problem) => return Err(problem.into()),
    };
    if let Err(warning) = crate::layout::provisioning_percent(pool) {
        context.publish_event(pool, true, "IgnoredSetting", &warning).await;
    }
    let sparse = bind_devices(pool, context).await?;

    let services: Api<Service> = api::namespaced(&context.client, &options.namespace);
    let current = context.unpacked(&context.services, &objects::service_name(&name));
    let wanted = storage_network::service(pool, current.as_deref(), context);
    let service = api::ensure(&services, &wanted, current.as_deref()).await?;
    let address = service.spec.and_then(|spec| spec.cluster_ip).filter(|ip| !ip.is_empty() && ip != "None");
    finalize_ownerless(&name, context).await?;
    let mut new = old.clone();
    new.endpoint = address
        .map(|ip| if ip.contains(':') { format!("[{ip}]") } else { ip })
        .map(|ip| format!("{ip}:{}", labels::POOL_PORT));
    // Accept any pool id here: the device may have been replaced, and its replicas must then be
    // rebuilt.
    if let Some(endpoint) = &new.endpoint
        && (old.endpoint != new.endpoint || matches!(response, Response::Unidentified))
    {
        response = poll(&name, context, endpoint, None).await;
    }
    ensure_peers_config_map(context).await?;
    if let Some(settings) = &settings {
        ensure_deployment(pool, context, settings, sparse).await?;
    }

    let Some(endpoint) = &new.endpoint else { return Ok((ObservedState::Waiting, new)) };
    match response {
        Response::CopyOf(original) => {
            Ok((ObservedState::Broken(format!("its devices are a copy of pool {original}; wipe them")), new))
        }
        Response::Received(id, response) => {
            if new.pool_id.as_ref().is_some_and(|recorded| *recorded != id.to_string()) {
                let note = format!(
                    "the devices now hold a different, empty pool ({id}); the replicas of the old pool will be rebuilt"
                );
                context.publish_event(pool, true, "PoolReplaced", &note).await;
            }
            new.pool_id = Some(id.to_string());
            sync_pool(pool, context, endpoint, id, &response.peers).await;
            finish_leg_replacements(pool, &response, context).await?;
            Ok((settings_error.map_or(ObservedState::Answers(response), ObservedState::Broken), new))
        }
        Response::Failed | Response::Unidentified => {
            let deployment = context.unpacked(&context.deployments, &name);
            let ready = deployment.and_then(|d| d.status.as_ref()?.ready_replicas).unwrap_or(0);
            let state = match context.observations.outage(&name) {
                Some((since, error)) if new.pool_id.is_none() => ObservedState::Starting { since, error },
                Some((since, error)) => ObservedState::Silent { since, error, pod_ready: ready > 0 },
                None => ObservedState::Waiting,
            };
            Ok((settings_error.map_or(state, ObservedState::Broken), new))
        }
    }
}

/// The outcome of a status poll.
enum Response {
    Received(PoolId, Box<PoolStatus>),
    /// The RPC failed, or the response had no valid pool id.
    Failed,
    /// The pool has the same id as this other running pool.
    CopyOf(String),
    /// The pool has no address yet, or a pool with an unexpected id responded.
    Unidentified,
}

/// Polls the pool's status and records the outcome in the observations. A response with an id other
/// than `expected_id` is not recorded.
async fn poll(name: &str, context: &Context, endpoint: &str, expected_id: Option<&str>) -> Response {
    let sent_at = Instant::now();
    let report = context.processes.pool_report(endpoint).await.map_err(|error| error.to_string());
    let result = report.and_then(|report| {
        let response = report.status.clone().unwrap_or_default();
        Ok((PoolId::from_slice(&response.pool).map_err(|error| error.to_string())?, response, report))
    });
    match result {
        Ok((id, ..)) if expected_id.is_some_and(|expected_id| expected_id != id.to_string()) => Response::Unidentified,
        Ok((id, response, report)) => {
            if let Some(original) = original_of(name, id, context).filter(|_| expected_id.is_none()) {
                context.observations.record_failure(name, format!("it is a copy of pool {original}"));
                return Response::CopyOf(original);
            }
            context.observations.record_report(name, id, report, sent_at);
            Response::Received(id, Box::new(response))
        }
        Err(error) => {
            context.observations.record_failure(name, error);
            Response::Failed
        }
    }
}

/// Another pool that responds with this id. Both would vote as the same replicas.
fn original_of(name: &str, id: PoolId, context: &Context) -> Option<String> {
    let mut others = context.pools.state().into_iter().map(|pool| pool.name_any()).filter(|other| other != name);
    others.find(|other| context.observations.fresh(other).is_some_and(|observation| observation.id == id))
}

/// Sends the pool its peer list if that is out of date, and carries out deferred replica deletions.
async fn sync_pool(
    pool: &CStorPool,
    context: &Context,
    endpoint: &str,
    id: PoolId,
    reported: &[ballast_api::control::Peer],
) {
    let mut reported = reported.to_vec();
    reported.sort_by(|a, b| a.pool.cmp(&b.pool));
    let wanted = context.peers();
    if reported != wanted.peers
        && !wanted.peers.is_empty()
        && let Err(error) = context.processes.set_peers(endpoint, wanted).await
    {
        tracing::warn!(pool = pool.name_any(), %error, "cannot send the peer list to the pool");
    }
    deletions::carry_out(pool, context, endpoint, id).await;
}

/// Releases replaced mirror legs, and clears the lost-legs annotation, which applies to one start
/// only.
async fn finish_leg_replacements(pool: &CStorPool, response: &PoolStatus, context: &Context) -> Result<(), Error> {
    if mirrors::legs_per_mirror(&pool.spec) == 1 {
        return Ok(());
    }
    let pools: Api<CStorPool> = Api::all(context.client.clone());
    if let Some(spec) = mirrors::without_replaced_legs(&pool.spec, response) {
        let patch = json!({ "metadata": { "resourceVersion": pool.resource_version() }, "spec": spec });
        return Ok(api::merge(&pools, &pool.name_any(), &patch).await?);
    }
    if mirrors::has_lost_legs_annotation(pool) {
        let patch = json!({ "metadata": { "annotations": { labels::LOST_SIDES: null } } });
        api::merge(&pools, &pool.name_any(), &patch).await?;
    }
    release_replaced(pool, response, context).await
}

/// Applies the ConfigMap of pool addresses, for pools that start while the operator is down.
async fn ensure_peers_config_map(context: &Context) -> Result<(), Error> {
    let table: Vec<_> = context
        .peers()
        .peers
        .iter()
        .filter_map(|peer| {
            Some(json!({ "pool": PoolId::from_slice(&peer.pool).ok()?.to_string(), "endpoint": peer.endpoint }))
        })
        .collect();
    let text = serde_json::to_string_pretty(&json!({ "peers": table })).unwrap_or_default();
    let wanted = ConfigMap {
        metadata: metadata(&context.options, objects::PEERS, []),
        data: Some(text_map([(objects::PEERS_FILE, text.as_str())])),
        ..ConfigMap::default()
    };
    let maps: Api<ConfigMap> = api::namespaced(&context.client, &context.options.namespace);
    let current = context.unpacked(&context.config_maps, objects::PEERS);
    api::ensure(&maps, &wanted, current.as_deref()).await?;
    Ok(())
}

/// Applies the pool's Deployment. A change restarts the pod, so a running pool is changed only when
/// all of its volumes can tolerate the outage, and only one pool at a time. A pool that has not
/// been polled yet counts as running: a restarted operator has no observations, and the restart is
/// often part of an upgrade.
async fn ensure_deployment(
    pool: &CStorPool,
    context: &Context,
    settings: &PoolSettings,
    sparse: bool,
) -> Result<(), Error> {
    let name = pool.name_any();
    let mut wanted = match storage_network::subnet_and_port(pool, context) {
        Some(network) => objects::host_deployment(&context.options, settings, pool, sparse, network),
        None => objects::deployment(&context.options, settings, pool, sparse),
    };
    if sparse {
        objects::keep_free(&mut wanted, context.features.sparse_keep_free_percent);
    }
    if let Some(tls) = &context.tls {
        tls.secure_pool(&mut wanted);
    }
    let deployments: Api<Deployment> = api::namespaced(&context.client, &context.options.namespace);
    let current = context.unpacked(&context.deployments, &name);
    let is_emptying = Departure::of(pool) == Some(Departure::Emptying);
    let is_locked_out = current.as_deref().is_some_and(|current| departure::is_locked_out(pool, current));
    let is_readmitted = current.as_deref().is_some_and(departure::is_readmitted);
    if (is_locked_out || (is_emptying && is_readmitted))
        && let Some(node) = context.node(&pool.spec.host_name)
    {
        departure::readmit(&mut wanted, &node);
    }
    // Otherwise its pod would return after each eviction, and the drain would never end.
    let must_leave = is_readmitted && Departure::of(pool) == Some(Departure::Emptied);
    if let Some(current) = &current
        && !must_leave
        && api::differs(&wanted, current)
    {
        let responds = context.observations.fresh(&name).is_some();
        let ready = current.status.as_ref().and_then(|status| status.ready_replicas).unwrap_or(0) > 0;
        let down = !responds && !ready && context.observations.outage(&name).is_some();
        if !down && !responds {
            return Ok(());
        }
        // A pod that is starting or failing still holds back the drain.
        if down && is_emptying && !is_locked_out {
            return Ok(());
        }
        if !down {
            if let Some(why) = cordon_blocker(pool, context).or_else(|| restart_blocker(&name, context)) {
                let note = format!("the pool's pod needs a restart, which is postponed: {why}");
                context.publish_event(pool, false, "RestartWaits", &note).await;
                return Ok(());
            }
            if !context.restarts.try_start(Restart::Pool) {
                return Ok(());
            }
        }
    }
    api::ensure(&deployments, &wanted, current.as_deref()).await?;
    Ok(())
}

/// The reason to postpone a restart on a cordoned node, where the new pod could not be scheduled.
fn cordon_blocker(pool: &CStorPool, context: &Context) -> Option<String> {
    let node = context.node(&pool.spec.host_name).filter(|node| is_cordoned(node))?;
    Some(format!("node {0} is cordoned; run `kubectl uncordon {0}`", node.name_any()))
}

/// The reason that the pool must not restart now, if any: one of its volumes is unhealthy, or
/// another pool of those volumes is unresponsive, so their recorded health may be stale.
fn restart_blocker(name: &str, context: &Context) -> Option<String> {
    // Nothing shows whether an orphan has its other replicas.
    if let Some(orphan) = served_orphans(name, context).first() {
        return Some(format!("volume {} is served without a CStorVolume; adopt or purge it", orphan.name));
    }
    let volumes: BTreeSet<String> =
        context.replicas_in(name).iter().map(|replica| replica.summary.volume.clone()).collect();
    let siblings = volumes.iter().flat_map(|volume| context.replicas_of(volume));
    let siblings: BTreeSet<String> =
        siblings.map(|replica| replica.summary.pool.clone()).filter(|pool| pool != name).collect();
    if let Some(unresponsive) = siblings.iter().find(|pool| context.observations.fresh(pool).is_none()) {
        return Some(format!("pool {unresponsive}, which holds replicas of the same volumes, is not responding"));
    }
    volumes
        .iter()
        .filter(|volume| context.cached(&context.volumes, volume).is_some())
        .find(|volume| !context.exposure.is_redundant(volume))
        .map(|volume| format!("volume {volume} is not Healthy"))
}

/// Lets the CStorPool go with its CRD. The pool keeps running, and keeps its devices.
async fn abandon(pools: &Api<CStorPool>, pool: &CStorPool, context: &Context) -> Result<Action, Error> {
    lost::record_object(pool, context).await?;
    let dependents = ListParams::default().labels(&format!("{}={}", labels::CSTOR_POOL, pool.name_any()));
    lost::disown(context.own::<Deployment>(), &dependents, pool).await?;
    lost::disown(context.own::<Service>(), &dependents, pool).await?;
    let claims = context.own::<BlockDeviceClaim>();
    for claim in api::list(&claims, &dependents).await? {
        finalizer::remove(&claims, &claim, labels::DEVICE_CLAIM_FINALIZER).await?;
    }
    finalizer::remove(pools, pool, labels::POOL_FINALIZER).await?;
    context.observations.forget(&pool.name_any());
    Ok(Action::await_change())
}

/// Finalizes a pool. Waits for the volume controller to move its replicas, then deletes its
/// Deployment and Service, and releases its devices.
async fn delete(pools: &Api<CStorPool>, pool: &CStorPool, context: &Context) -> Result<Action, Error> {
    let name = pool.name_any();
    // The cached object may predate the last reconciliation, which may have released everything.
    let fresh = pools.get_opt(&name).await?.filter(|fresh| fresh.uid() == pool.uid());
    let Some(pool) = fresh.as_ref() else { return Ok(Action::await_change()) };
    finalize_ownerless(&name, context).await?;
    if lost::is_kind_terminating::<CStorPool>(context).await? {
        return abandon(pools, pool, context).await;
    }
    let forced = pool.annotations().get(labels::FORCE_DELETE).is_some_and(|value| value == "true");
    let mut replicas = context.replicas_in(&name).len();
    if replicas == 0 && !forced {
        // Confirm with the API server: the cache may be stale, and the devices are wiped next.
        let all: Api<CStorVolumeReplica> = api::namespaced(&context.client, &context.options.namespace);
        let selector = ListParams::default().labels(&format!("{}={name}", labels::REPLICA_POOL_NAME));
        replicas = all.list(&selector).await?.items.len();
    }
    let observation = context.observations.last(&name);
    // Nothing is inferred about a pool that has not been polled yet.
    let was_polled = observation.is_some() || context.observations.outage(&name).is_some();
    let was_initialized = pool.status.as_ref().is_some_and(|status| status.pool_id.is_some());
    let blocker = match replicas {
        0 if deletions::awaits_audit(pool, context) => {
            Some(String::from("a former replica in this pool may hold data that its volume lacks"))
        }
        // The objects may have been restored from a time when the pool was empty.
        0 if observation.is_none() && departure::is_unaccounted_for(pool) => {
            was_polled.then(|| String::from(CONTENTS_UNKNOWN))
        }
        0 => observation
            .is_some_and(|observation| holds_orphaned_data(pool, &observation))
            .then(|| String::from(HOLDS_ORPHANS)),
        _ => Some(format!(
            "{replicas} replicas remain in this pool; they will be moved if enough other pools are available"
        )),
    };
    let has_deployment = context.cached(&context.deployments, &name).is_some();
    if !forced && (blocker.is_some() || ((has_deployment || was_initialized) && !was_polled)) {
        if let Some(reason) = blocker {
            let note = format!(
                "{reason}. To delete the pool and destroy its data, run `kubectl annotate csp {name} {}=true`",
                labels::FORCE_DELETE
            );
            context.publish_event(pool, true, "InUse", &note).await;
        }
        // The pool must keep serving until its replicas have moved.
        let old = pool.status.clone().unwrap_or_default();
        let (state, new) = reconcile_resources(pool, context, &old).await?;
        let new = build_status(pool, &state, &new, context).await;
        api::set_status(pools, &name, pool.status.as_ref(), &new).await?;
        return Ok(Action::requeue(POLL_INTERVAL));
    }
    // Commit to the deletion by clearing the pool id. The pool stops responding from here on, which
    // must not block the deletion if it is interrupted and resumed.
    let committed = pool.status.as_ref().map(|status| CStorPoolStatus { pool_id: None, ..status.clone() });
    api::set_status(pools, &name, pool.status.as_ref(), &committed.unwrap_or_default()).await?;
    let deployments: Api<Deployment> = api::namespaced(&context.client, &context.options.namespace);
    api::delete(&deployments, &name).await?;
    let services: Api<Service> = api::namespaced(&context.client, &context.options.namespace);
    api::delete(&services, &objects::service_name(&name)).await?;
    release_devices(pool, context).await?;
    context.observations.forget(&name);
    finalizer::remove(pools, pool, labels::POOL_FINALIZER).await?;
    Ok(Action::await_change())
}
