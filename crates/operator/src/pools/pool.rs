//! The controller of CStorPools: devices, Service, Deployment; asks the pool how it is, and tells it where the others are.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ballast_api::PoolId;
use ballast_api::control::{PoolStatus, VolumeRef};
use ballast_api::k8s::config::{Config, PoolSettings};
use ballast_api::k8s::pool::CStorPoolStatus;
use ballast_api::k8s::{CStorPool, CStorVolumeReplica, labels};
use ballast_kubeutil::finalizer;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{ConfigMap, Service};
use kube::api::ListParams;
use kube::runtime::controller::Action;
use kube::{Api, ResourceExt as _};
use serde_json::json;
use tokio::time::Instant;

use super::conditions::{FULL, begins_to_fill, conditions, holds_unknown};
use super::devices::{bind_devices, release_devices, release_replaced};
use super::replicas::release_ownerless;
use super::status::{Known, status};
use super::{mirrors, objects};
use crate::api;
use crate::clock;
use crate::context::{Context, is_cordoned};
use crate::error::Error;
use crate::ids::{pool_of, volume_id};
use crate::objects::{metadata, text_map};
use crate::pending_deletion::pending_deletions;

/// A pool is asked this often. With the time until it counts as silent, an object says so within 15 s.
const ASK: Duration = Duration::from_secs(3);

/// Why a pool is not deleted that no object needs.
const NOT_HEARD: &str = "this pool has not responded since the operator started, so its contents are unknown; \
    deletion continues when it responds";
const LOST_VOLUMES: &str =
    "this pool holds replicas of volumes that have no CStorVolume; see its OrphanedReplicas condition";

/// Looks at one pool.
pub(crate) async fn reconcile(pool: Arc<CStorPool>, context: Arc<Context>) -> Result<Action, Error> {
    let pools: Api<CStorPool> = Api::all(context.client.clone());
    if pool.metadata.deletion_timestamp.is_some() {
        return delete(&pools, &pool, &context).await;
    }
    finalizer::add(&pools, &*pool, labels::POOL_FINALIZER).await?;
    let old = pool.status.clone().unwrap_or_default();
    let (known, new) = match serve(&pool, &context, &old).await {
        Ok((known, new)) => (known, new),
        Err(Error::NotYet(problem)) => {
            context.publish_event(&*pool, true, "CannotServe", &problem).await;
            (Known::Broken(problem), old.clone())
        }
        Err(Error::Config(problem)) => (Known::Broken(problem.to_string()), old.clone()),
        Err(other) => return Err(other),
    };
    let new = report(&pool, &known, &new, &context);
    if new.phase != old.phase && !old.phase.is_empty() {
        let note = format!("{} -> {} {}", old.phase, new.phase, new.message);
        context.publish_event(&*pool, new.phase != "Healthy", &new.phase, note.trim()).await;
    }
    if matches!(known, Known::Starting { .. }) && old.message.is_empty() && !new.message.is_empty() {
        context.publish_event(&*pool, true, "NotStarted", &new.message).await;
    }
    if new.read_only != old.read_only {
        let (reason, note) = match new.read_only {
            true => ("ReadOnly", FULL),
            false => ("Writable", "free space is available again; new writes are accepted"),
        };
        context.publish_event(&*pool, new.read_only, reason, note).await;
    }
    if let Some(message) = begins_to_fill(&old, &new) {
        context.publish_event(&*pool, true, "Filling", message).await;
    }
    api::set_status(&pools, &pool.name_any(), pool.status.as_ref(), &new).await?;
    Ok(Action::requeue(ASK))
}

/// The status of a pool.
fn report(pool: &CStorPool, known: &Known, new: &CStorPoolStatus, context: &Context) -> CStorPoolStatus {
    let mut new = status(new, known, &clock::now, &clock::this_minute);
    let answer = match known {
        Known::Answers(answer) => Some(&**answer),
        _ => None,
    };
    let volumes = context.volumes.state().iter().filter_map(|volume| volume_id(volume).ok()).collect();
    new.conditions = conditions(pool, &new, answer, &volumes, &context.orphans, clock::now);
    new
}

/// Everything but the status object.
async fn serve(pool: &CStorPool, context: &Context, old: &CStorPoolStatus) -> Result<(Known, CStorPoolStatus), Error> {
    let (options, name) = (&context.options, pool.name_any());
    // Before anything that may fail: others take a pool that does not answer for dead.
    let known = old.pool_id.as_deref();
    let mut answer = match &old.endpoint {
        Some(endpoint) => ask(&name, context, endpoint, known).await,
        None => Answer::Other,
    };
    let settings = Config::parse(pool.annotations().get(labels::CONFIG).map_or("", String::as_str))
        .and_then(|config| objects::rebuild_rate(pool).and(PoolSettings::from_config(&config)));
    // A pool that is there goes on with those it has.
    let (settings, wrong) = match settings {
        Ok(settings) => (Some(settings), None),
        Err(problem) if old.pool_id.is_some() => (None, Some(problem.to_string())),
        Err(problem) => return Err(problem.into()),
    };
    let sparse = bind_devices(pool, context).await?;

    let services: Api<Service> = api::namespaced(&context.client, &options.namespace);
    let current = context.own(&context.services, &objects::service_name(&name));
    let service = api::ensure(&services, &objects::service(options, pool), current.as_deref()).await?;
    let address = service.spec.and_then(|spec| spec.cluster_ip).filter(|ip| !ip.is_empty() && ip != "None");
    release_ownerless(&name, context).await?;
    let mut new = old.clone();
    new.endpoint = address
        .map(|ip| if ip.contains(':') { format!("[{ip}]") } else { ip })
        .map(|ip| format!("{ip}:{}", labels::POOL_PORT));
    // Its device may have been replaced, and then its replicas are to be made anew.
    if let Some(endpoint) = &new.endpoint
        && (old.endpoint != new.endpoint || matches!(answer, Answer::Other))
    {
        answer = ask(&name, context, endpoint, None).await;
    }
    ensure_peers(context).await?;
    if let Some(settings) = &settings {
        ensure_deployment(pool, context, settings, sparse).await?;
    }

    let Some(endpoint) = &new.endpoint else { return Ok((Known::Waiting, new)) };
    match answer {
        Answer::CopyOf(original) => {
            Ok((Known::Broken(format!("its devices are a copy of pool {original}; wipe them")), new))
        }
        Answer::Said(id, answer) => {
            if new.pool_id.as_ref().is_some_and(|known| *known != id.to_string()) {
                let note = format!(
                    "the devices now hold a different, empty pool ({id}); the replicas of the old pool will be rebuilt"
                );
                context.publish_event(pool, true, "PoolReplaced", &note).await;
            }
            new.pool_id = Some(id.to_string());
            tell(pool, context, endpoint, id, &answer.peers).await;
            settle_mirrors(pool, &answer, context).await?;
            Ok((wrong.map_or(Known::Answers(answer), Known::Broken), new))
        }
        Answer::None | Answer::Other => {
            let deployment = context.own(&context.deployments, &name);
            let ready = deployment.and_then(|d| d.status.as_ref()?.ready_replicas).unwrap_or(0);
            let known = match context.observations.silence(&name) {
                Some((since, error)) if new.pool_id.is_none() => Known::Starting { since, error },
                Some((since, error)) => Known::Silent { since, error, pod_ready: ready > 0 },
                None => Known::Waiting,
            };
            Ok((wrong.map_or(known, Known::Broken), new))
        }
    }
}

/// What came of a question.
enum Answer {
    Said(PoolId, Box<PoolStatus>),
    None,
    /// It has the id of this other pool, which runs.
    CopyOf(String),
    /// Another pool has this address by now.
    Other,
}

/// Asks a pool how it is, and notes what it says, or that it does not. `known`: only this one counts.
async fn ask(name: &str, context: &Context, endpoint: &str, known: Option<&str>) -> Answer {
    let asked = Instant::now();
    let answer = context.processes.pool_status(endpoint).await.map_err(|error| error.to_string());
    let said = answer.and_then(|answer| match PoolId::from_slice(&answer.pool) {
        Ok(id) => Ok((id, answer)),
        Err(error) => Err(error.to_string()),
    });
    match said {
        Ok((id, _)) if known.is_some_and(|known| known != id.to_string()) => Answer::Other,
        Ok((id, answer)) => {
            if let Some(original) = original_of(name, id, context).filter(|_| known.is_none()) {
                context.observations.silent(name, format!("it is a copy of pool {original}"));
                return Answer::CopyOf(original);
            }
            context.observations.answered(name, id, answer.clone(), asked);
            Answer::Said(id, Box::new(answer))
        }
        Err(error) => {
            context.observations.silent(name, error);
            Answer::None
        }
    }
}

/// Another pool that responds with this id. Both would vote as the same replicas.
fn original_of(name: &str, id: PoolId, context: &Context) -> Option<String> {
    let mut others = context.pools.state().into_iter().map(|pool| pool.name_any()).filter(|other| other != name);
    others.find(|other| context.observations.fresh(other).is_some_and(|heard| heard.id == id))
}

/// What the pool must know and do: its peers; replicas that were deleted while it was away.
async fn tell(pool: &CStorPool, context: &Context, endpoint: &str, id: PoolId, known: &[ballast_api::control::Peer]) {
    let mut known = known.to_vec();
    known.sort_by(|a, b| a.pool.cmp(&b.pool));
    let wanted = context.peers();
    if known != wanted.peers
        && !wanted.peers.is_empty()
        && let Err(error) = context.processes.set_peers(endpoint, wanted).await
    {
        tracing::warn!(pool = pool.name_any(), %error, "cannot send the peer list to the pool");
    }
    let pools: Api<CStorPool> = Api::all(context.client.clone());
    for pending in pending_deletions(pool) {
        let (key, volume) = (pending.key(), pending.volume);
        let request = VolumeRef {
            volume: volume.to_bytes(),
            pool: id.to_bytes(),
            replica: pending.replica,
            unused: pending.unused,
        };
        let deleted = context.processes.delete_replica(endpoint, request).await;
        let noted = match deleted {
            Ok(()) => {
                api::merge(&pools, &pool.name_any(), &json!({ "metadata": { "annotations": { key: null } } })).await
            }
            Err(error) => {
                tracing::warn!(pool = pool.name_any(), %volume, %error, "cannot delete a replica; will retry");
                continue;
            }
        };
        if let Err(error) = noted {
            tracing::warn!(pool = pool.name_any(), %volume, %error, "cannot record a deletion; will retry");
        }
    }
}

/// Lets go of devices that were replaced, and takes back what was said once about lost ones.
async fn settle_mirrors(pool: &CStorPool, answer: &PoolStatus, context: &Context) -> Result<(), Error> {
    if mirrors::sides_of(&pool.spec) == 1 {
        return Ok(());
    }
    let pools: Api<CStorPool> = Api::all(context.client.clone());
    if let Some(spec) = mirrors::let_go(&pool.spec, answer) {
        let patch = json!({ "metadata": { "resourceVersion": pool.resource_version() }, "spec": spec });
        return Ok(api::merge(&pools, &pool.name_any(), &patch).await?);
    }
    if mirrors::gives_up_lost(pool) {
        let patch = json!({ "metadata": { "annotations": { labels::LOST_SIDES: null } } });
        api::merge(&pools, &pool.name_any(), &patch).await?;
    }
    release_replaced(pool, context).await
}

/// The addresses of all pools, for those that start while the operator is away.
async fn ensure_peers(context: &Context) -> Result<(), Error> {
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
    let current = context.own(&context.config_maps, objects::PEERS);
    api::ensure(&maps, &wanted, current.as_deref()).await?;
    Ok(())
}

/// The pod. A change of a running pool's pod restarts it, so it waits until every volume can do without this pool, and
/// one pool is changed at a time. A pool that was not asked yet counts as running: a new operator knows nothing, and it often
/// is new because all is being upgraded.
async fn ensure_deployment(
    pool: &CStorPool,
    context: &Context,
    settings: &PoolSettings,
    sparse: bool,
) -> Result<(), Error> {
    let name = pool.name_any();
    let mut wanted = objects::deployment(&context.options, settings, pool, sparse);
    if sparse {
        objects::keep_free(&mut wanted, context.sparse_keep_free_percent);
    }
    if let Some(tls) = &context.tls {
        tls.secure_pool(&mut wanted);
    }
    let deployments: Api<Deployment> = api::namespaced(&context.client, &context.options.namespace);
    let current = context.own(&context.deployments, &name);
    if let Some(current) = &current
        && api::differs(&wanted, current)
    {
        let answers = context.observations.fresh(&name).is_some();
        let ready = current.status.as_ref().and_then(|status| status.ready_replicas).unwrap_or(0) > 0;
        let down = !answers && !ready && context.observations.silence(&name).is_some();
        if !down && !answers {
            return Ok(());
        }
        if !down {
            if let Some(why) = cordoned(pool, context).or_else(|| needed_for(&name, context)) {
                let note = format!("the pool's pod needs a restart, which is postponed: {why}");
                context.publish_event(pool, false, "RestartWaits", &note).await;
                return Ok(());
            }
            if !context.take_restart("pool") {
                return Ok(());
            }
        }
    }
    api::ensure(&deployments, &wanted, current.as_deref()).await?;
    Ok(())
}

/// A new pod could not be scheduled on a cordoned node.
fn cordoned(pool: &CStorPool, context: &Context) -> Option<String> {
    let node = context.node(&pool.spec.host_name).filter(|node| is_cordoned(node))?;
    Some(format!("node {0} is cordoned; run `kubectl uncordon {0}`", node.name_any()))
}

/// What keeps a pool from being restarted: a volume with a replica here that is not healthy, or a pool with another replica of such a volume that
/// does not answer, so that what is known of the volume may be old.
fn needed_for(name: &str, context: &Context) -> Option<String> {
    let replicas = context.replicas.state();
    let volume_of = |replica: &CStorVolumeReplica| replica.labels().get(labels::CSTOR_VOLUME).cloned();
    let here: BTreeSet<String> =
        replicas.iter().filter(|replica| pool_of(replica) == name).filter_map(|replica| volume_of(replica)).collect();
    let beside = replicas.iter().filter(|replica| volume_of(replica).is_some_and(|volume| here.contains(&volume)));
    let beside: BTreeSet<String> = beside.map(|replica| pool_of(replica)).filter(|pool| pool != name).collect();
    if let Some(silent) = beside.iter().find(|pool| context.observations.fresh(pool).is_none()) {
        return Some(format!("pool {silent}, which holds replicas of the same volumes, is not responding"));
    }
    let volumes = context.volumes.state();
    let mut here = volumes.iter().map(|volume| volume.name_any()).filter(|volume| here.contains(volume));
    here.find(|volume| !context.is_healthy(volume)).map(|volume| format!("volume {volume} is not Healthy"))
}

/// A pool goes: first its replicas are made elsewhere (the volumes' controller does that), then its process, then its devices.
async fn delete(pools: &Api<CStorPool>, pool: &CStorPool, context: &Context) -> Result<Action, Error> {
    let name = pool.name_any();
    // What is watched may be of before the last look, which has let go of everything.
    let fresh = pools.get_opt(&name).await?.filter(|fresh| fresh.uid() == pool.uid());
    let Some(pool) = fresh.as_ref() else { return Ok(Action::await_change()) };
    release_ownerless(&name, context).await?;
    let forced = pool.annotations().get(labels::FORCE_DELETE).is_some_and(|value| value == "true");
    let mut replicas = context.replicas.state().iter().filter(|replica| pool_of(replica) == name).count();
    if replicas == 0 && !forced {
        // What is watched may be behind, and the devices are wiped next.
        let all: Api<CStorVolumeReplica> = api::namespaced(&context.client, &context.options.namespace);
        let here = ListParams::default().labels(&format!("{}={name}", labels::REPLICA_POOL_NAME));
        replicas = all.list(&here).await?.items.len();
    }
    let heard = context.observations.last(&name);
    // Nothing is concluded from a pool that was not asked yet.
    let was_asked = heard.is_some() || context.observations.silence(&name).is_some();
    let was_pool = pool.status.as_ref().is_some_and(|status| status.pool_id.is_some());
    let kept = match replicas {
        // Its object may be an old one, of a time when nothing was in it.
        0 if heard.is_none() && was_pool => was_asked.then(|| String::from(NOT_HEARD)),
        0 => heard.is_some_and(|heard| holds_unknown(pool, &heard)).then(|| String::from(LOST_VOLUMES)),
        _ => Some(format!(
            "{replicas} replicas remain in this pool; they will be moved if enough other pools are available"
        )),
    };
    let runs = context.own(&context.deployments, &name).is_some();
    if !forced && (kept.is_some() || ((runs || was_pool) && !was_asked)) {
        if let Some(what) = kept {
            let note = format!(
                "{what}. To delete the pool and destroy its data, run `kubectl annotate csp {name} {}=true`",
                labels::FORCE_DELETE
            );
            context.publish_event(pool, true, "InUse", &note).await;
        }
        // It must serve until they are moved.
        let old = pool.status.clone().unwrap_or_default();
        let (known, new) = serve(pool, context, &old).await?;
        let new = report(pool, &known, &new, context);
        api::set_status(pools, &name, pool.status.as_ref(), &new).await?;
        return Ok(Action::requeue(ASK));
    }
    // First it is decided for good: it is not asked any more, and must not be kept because of that when this is interrupted.
    let decided = pool.status.as_ref().map(|status| CStorPoolStatus { pool_id: None, ..status.clone() });
    api::set_status(pools, &name, pool.status.as_ref(), &decided.unwrap_or_default()).await?;
    let deployments: Api<Deployment> = api::namespaced(&context.client, &context.options.namespace);
    api::delete(&deployments, &name).await?;
    let services: Api<Service> = api::namespaced(&context.client, &context.options.namespace);
    api::delete(&services, &objects::service_name(&name)).await?;
    release_devices(pool, context).await?;
    context.observations.forget(&name);
    finalizer::remove(pools, pool, labels::POOL_FINALIZER).await?;
    Ok(Action::await_change())
}
