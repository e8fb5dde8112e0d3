//! The CStorVolume controller. It reconciles a volume's replicas, Raft group, target and status.
//!
//! Each reconciliation advances the volume as far as possible. Steps that must not be repeated are
//! recorded in the status: the allocation of Raft ids (`lastReplicaID`), the creation of a replica
//! (`made`) and the formation of the group (`formed`).
//!
//! The watch caches may be stale, so nothing is created or deleted on their evidence alone. The
//! CStorVolume is read from the API server before its group is formed, and the CStorVolumeReplicas
//! before a repair step.

use std::sync::Arc;
use std::time::Duration;

use ballast_api::findings::{self, Finding};
use ballast_api::k8s::backup::RESTORING;
use ballast_api::k8s::config::{Config, VolumeSettings};
use ballast_api::k8s::records::{Origin, Record as _, SNAPSHOTS_ONLY, is_set};
use ballast_api::k8s::replica::PROGRESS;
use ballast_api::k8s::{CStorPool, CStorVolume, CStorVolumeReplica, labels};
use ballast_kubeutil::finalizer;
use ballast_planner::step::{Plan, Step, plan};
use ballast_planner::view::{Group, Replica, Target, View};
use ballast_planner::witness;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Service;
use kube::api::ListParams;
use kube::runtime::controller::Action;
use kube::{Api, ResourceExt as _};
use serde_json::json;

use super::objects;
use super::status::{add_findings, replica_progress, replica_statuses, volume_status};
use super::view::view;
use super::{form, locality, pool_calls, removal, repair, salvage, target};
use crate::api;
use crate::clock;
use crate::context::{Context, is_draining};
use crate::error::Error;
use crate::ids::volume_id;

/// Changes in the pools' status do not trigger this controller.
const RESYNC: Duration = Duration::from_secs(3);
/// The requeue delay after a repair step, and while the volume is being created.
const PROGRESS_REQUEUE_DELAY: Duration = Duration::from_secs(1);

pub(crate) async fn reconcile(volume: Arc<CStorVolume>, context: Arc<Context>) -> Result<Action, Error> {
    let volumes: Api<CStorVolume> = api::namespaced(&context.client, &context.options.namespace);
    if volume.metadata.deletion_timestamp.is_some() {
        return delete(&volumes, &volume, &context).await;
    }
    finalizer::add(&volumes, &*volume, labels::VOLUME_FINALIZER).await?;
    let mut volume = CStorVolume::clone(&volume);
    if !volume.status.as_ref().is_some_and(|status| status.formed) {
        let fresh = volumes.get_opt(&volume.name_any()).await?;
        match fresh.filter(|fresh| fresh.uid() == volume.uid() && fresh.metadata.deletion_timestamp.is_none()) {
            Some(fresh) => volume = fresh,
            None => return Ok(Action::requeue(PROGRESS_REQUEUE_DELAY)), // being deleted; the watch will deliver that
        }
    }
    let old = volume.status.clone().unwrap_or_default();
    let settings = Config::parse(volume.annotations().get(labels::CONFIG).map_or("", String::as_str))
        .and_then(|config| VolumeSettings::from_config(&config));
    let settings_error = settings.as_ref().err().map(ToString::to_string);
    if let Some(problem) = &settings_error {
        context.publish_event(&volume, true, "InvalidSettings", problem).await;
        if !old.formed {
            return mark_invalid(&volumes, &volume, problem).await;
        }
    }
    // A rejected Service must not block the repair of the data.
    let mut rejection = None;
    match ensure_service(&volumes, &mut volume, &context).await {
        Err(error) if old.formed => rejection = Some(error.rejection().ok_or(error)?),
        result => result?,
    }
    if let Err(error) = volume_id(&volume) {
        return mark_invalid(&volumes, &volume, &error.to_string()).await;
    }
    let steady = old.formed && old.phase == "Healthy";
    let mut replicas =
        if steady { cached_replicas(&volume, &context) } else { list_replicas(&volume, &context).await? };
    // An obstacle to creation is reported in the status instead of failing the reconciliation.
    let mut blocker = None;
    if !old.formed {
        match form::form(&volumes, &mut volume, &mut replicas, &context).await {
            Ok(()) => {}
            Err(error @ (Error::Place(_) | Error::NotYet(_) | Error::Call(_))) => {
                context.publish_event(&volume, true, "CannotCreate", &error.to_string()).await;
                blocker = Some(error.to_string());
            }
            Err(error) => return Err(error),
        }
    }
    let formed = volume.status.as_ref().is_some_and(|status| status.formed);
    let mut observed = observe(&volume, formed, &replicas, &context)?;
    let mut next = Plan { step: None, waiting: blocker };
    if formed && let Some(text) = salvage::advance(&volumes, &volume, &observed, &replicas, &context).await? {
        next.waiting = Some(text);
        observed.group = observed.group.filter(Group::has_quorum);
    } else if formed {
        let wanted = usize::try_from(volume.spec.replication_factor).unwrap_or(1);
        next = plan(&observed, wanted, context.options.replica_grace_period);
        // Confirm with the API server before acting: a stale cache must not make a healthy volume's
        // status flap.
        let gets_witness =
            witness::is_missing(&observed, wanted) && form::choose_witness(&volume, &replicas, &context).is_some();
        let needs_confirmation =
            next != Plan::default() || gets_witness || !observed.replicas.iter().all(Replica::here);
        if steady && needs_confirmation {
            replicas = list_replicas(&volume, &context).await?;
            observed = observe(&volume, formed, &replicas, &context)?;
            next = plan(&observed, wanted, context.options.replica_grace_period);
        }
        // No pool would refuse to delete a replica that is still needed, so confirm the membership
        // with fresh polls.
        if matches!(next.step, Some(Step::Drop { .. })) {
            let refreshed = refresh_pools(&observed, &context).await;
            observed = observe(&volume, formed, &replicas, &context)?;
            next = match refreshed {
                Ok(()) => plan(&observed, wanted, context.options.replica_grace_period),
                Err(error) => Plan { step: None, waiting: Some(error.to_string()) },
            };
        }
        let (target_state, rejected) = target::ensure(&volume, &observed, settings.as_ref().ok(), &context).await?;
        (observed.target, rejection) = (target_state, rejection.or(rejected));
        if let Some(step) = next.step.clone()
            && let Err(error) = repair::execute(&volumes, &mut volume, &observed, &replicas, &step, &context).await
        {
            match error {
                Error::Api(_) => return Err(error),
                // A free pool may take long to appear, and must not block an expansion meanwhile.
                Error::Place(_) => next = Plan { step: None, waiting: Some(error.to_string()) },
                other => next.waiting = Some(other.to_string()),
            }
        }
        if gets_witness && witness::is_missing(&observed, wanted) {
            repair::add_witness(&volumes, &mut volume, &replicas, &context).await?;
        }
        if next.step.is_none() {
            match repair::grow(&volumes, &volume, &observed, &context).await {
                Ok(None) => {}
                Ok(Some(text)) => _ = next.waiting.get_or_insert(text),
                Err(error @ Error::Api(_)) => return Err(error),
                Err(error) => _ = next.waiting.get_or_insert(error.to_string()),
            }
        }
    }
    if let Some(note) = rejection {
        context.publish_event(&volume, true, "Refused", &note).await;
        if let Target::Late(reason) | Target::Away(reason) = &mut observed.target {
            reason.clone_from(&note);
        }
        _ = next.waiting.get_or_insert(note);
    }
    if let Some(problem) = settings_error {
        _ = next
            .waiting
            .get_or_insert(format!("the new target settings are invalid, so the current ones are kept: {problem}"));
    }
    if is_set(&volume, SNAPSHOTS_ONLY) {
        _ = next.waiting.get_or_insert(String::from("deleted; kept until its last VolumeSnapshot is deleted"));
    }
    if volume.annotations().contains_key(RESTORING) {
        _ = next.waiting.get_or_insert(String::from("not served until its VolumeRestore has completed"));
    }
    update_status(&volumes, &volume, &old, &replicas, &observed, &next, &context).await?;
    locality::improve(&volume, &observed, formed && next == Plan::default(), &context).await;
    Ok(Action::requeue(if formed && next.step.is_none() { RESYNC } else { PROGRESS_REQUEUE_DELAY }))
}

/// Builds the volume's view from the current observations.
fn observe(
    volume: &CStorVolume,
    formed: bool,
    replicas: &[CStorVolumeReplica],
    context: &Context,
) -> Result<View, Error> {
    let exists = |pool: &str| context.pool(pool).is_some();
    let observed = view(volume_id(volume)?, formed, replicas, &context.observations, &exists);
    Ok(mark_leaving(volume, observed, context))
}

/// Polls all responsive pools of the volume again. Fails if any poll fails: that pool's observation
/// is then outdated, and its current state is unknown.
async fn refresh_pools(observed: &View, context: &Context) -> Result<(), Error> {
    let responsive = observed.replicas.iter().filter(|replica| context.observations.fresh(&replica.pool).is_some());
    let polls = responsive.map(async |replica| {
        let endpoint = pool_calls::endpoint_of(context, &replica.pool)?;
        pool_calls::refresh_pool(context, &replica.pool, &endpoint).await.map_err(Error::from)
    });
    futures_util::future::try_join_all(polls).await.map(drop)
}

/// The volume's CStorVolumeReplicas from the watch cache, which suffices to confirm that no action
/// is needed.
fn cached_replicas(volume: &CStorVolume, context: &Context) -> Vec<CStorVolumeReplica> {
    let name = volume.name_any();
    let of_volume = |replica: &CStorVolumeReplica| replica.labels().get(labels::CSTOR_VOLUME) == Some(&name);
    let stored = context.replicas.state();
    stored.iter().filter(|replica| of_volume(replica)).map(|r| CStorVolumeReplica::clone(r)).collect()
}

/// The volume's CStorVolumeReplicas from the API server.
async fn list_replicas(volume: &CStorVolume, context: &Context) -> Result<Vec<CStorVolumeReplica>, Error> {
    let name = volume.name_any();
    let api: Api<CStorVolumeReplica> = api::namespaced(&context.client, &context.options.namespace);
    let list = ListParams::default().labels(&format!("{}={name}", labels::CSTOR_VOLUME));
    Ok(api.list(&list).await?.items)
}

/// Marks the replicas in draining or terminating pools as being deleted, so that the planner moves
/// them. The same applies to a clone's replicas in pools of another claim, where the clone had to
/// start.
fn mark_leaving(volume: &CStorVolume, mut observed: View, context: &Context) -> View {
    let is_clone = volume.annotations().contains_key(Origin::KEY);
    let foreign =
        |pool: &CStorPool| pool.labels().get(labels::STORAGE_POOL_CLAIM) != Some(&volume.spec.storage_pool_claim);
    for replica in &mut observed.replicas {
        let leaving =
            context.pool(&replica.pool).is_some_and(|pool| is_draining(&pool) || (is_clone && foreign(&pool)));
        replica.deleting |= leaving;
    }
    observed
}

/// Applies the target's Service and records its address in the volume's spec.
async fn ensure_service(volumes: &Api<CStorVolume>, volume: &mut CStorVolume, context: &Context) -> Result<(), Error> {
    let services: Api<Service> = api::namespaced(&context.client, &context.options.namespace);
    let name = volume.name_any();
    let current = context.cached(&context.services, &name);
    let service = api::ensure(&services, &objects::service(&context.options, volume), current.as_deref()).await?;
    let address = service.spec.and_then(|spec| spec.cluster_ip).filter(|ip| !ip.is_empty());
    let address = address.ok_or_else(|| Error::NotYet(format!("the Service {name} has no address yet")))?;
    let portal = match address.contains(':') {
        true => format!("[{address}]:{}", labels::ISCSI_PORT),
        false => format!("{address}:{}", labels::ISCSI_PORT),
    };
    let iqn = format!("{}{name}", labels::IQN_PREFIX);
    let spec = &volume.spec;
    if spec.target_portal.as_ref() != Some(&portal) || spec.iqn.as_ref() != Some(&iqn) {
        let fields = json!({ "targetIP": address, "targetPort": labels::ISCSI_PORT.to_string(), "targetPortal": portal, "iqn": iqn });
        api::merge(volumes, &name, &json!({ "spec": fields })).await?;
        volume.spec.target_ip = Some(address);
        volume.spec.target_port = Some(labels::ISCSI_PORT.to_string());
        volume.spec.target_portal = Some(portal);
        volume.spec.iqn = Some(iqn);
    }
    Ok(())
}

/// Sets the phase to Invalid. A volume with invalid settings is not created.
async fn mark_invalid(volumes: &Api<CStorVolume>, volume: &CStorVolume, problem: &str) -> Result<Action, Error> {
    let mut status = volume.status.clone().unwrap_or_default();
    status.phase = String::from("Invalid");
    status.message = problem.to_owned();
    api::set_status(volumes, &volume.name_any(), volume.status.as_ref(), &status).await?;
    Ok(Action::requeue(Duration::from_secs(30)))
}

/// Slow members, lost blocks and replicas that differ.
fn findings_of(volume: &CStorVolume, observed: &View, context: &Context) -> Vec<Finding> {
    let Ok(id) = volume_id(volume) else { return Vec::new() };
    let statuses: Vec<_> =
        observed.replicas.iter().filter_map(|replica| context.observations.replica(&replica.pool, id)).collect();
    let leader =
        statuses.iter().find(|status| observed.group.as_ref().is_some_and(|group| group.leader == status.replica));
    findings::of_volume(leader, &statuses, |id| {
        let replica = observed.replicas.iter().find(|replica| replica.id == id);
        replica.map_or_else(|| format!("replica {id}"), |replica| format!("pool {}", replica.pool))
    })
}

/// Writes the status of the volume and its replicas, and publishes an event when the phase changes.
async fn update_status(
    volumes: &Api<CStorVolume>,
    volume: &CStorVolume,
    old: &ballast_api::k8s::volume::CStorVolumeStatus,
    replicas: &[CStorVolumeReplica],
    observed: &View,
    next: &Plan,
    context: &Context,
) -> Result<(), Error> {
    let current = volume.status.clone().unwrap_or_default();
    let mut new = volume_status(volume, &current, observed, next, &clock::now, &clock::this_minute);
    add_findings(&mut new, &current, &findings_of(volume, observed, context), &clock::now);
    if new.phase != old.phase && !old.phase.is_empty() && new.phase != "Unknown" {
        let note = format!("{} -> {} {}", old.phase, new.phase, new.message);
        context.publish_event(volume, new.phase != "Healthy", &new.phase, note.trim()).await;
    }
    api::set_status(volumes, &volume.name_any(), volume.status.as_ref(), &new).await?;
    context.record_health(&volume.name_any(), new.phase == "Healthy");
    let objects: Api<CStorVolumeReplica> = api::namespaced(&context.client, &context.options.namespace);
    let find = |name: &str| replicas.iter().find(|replica| replica.name_any() == name);
    let before = |name: &str| find(name).and_then(|replica| replica.status.clone()).unwrap_or_default();
    for (name, status) in replica_statuses(observed, &before, &clock::now) {
        let old = find(&name).and_then(|replica| replica.status.as_ref());
        // The typed status lacks the progress. The message has the same figures, so both change together.
        if let Some(mut patch) = api::status_patch(old, &status) {
            patch["status"][PROGRESS] = json!(replica_progress(observed, &name));
            api::patch_status(&objects, &name, patch).await?;
        }
    }
    Ok(())
}

/// Finalizes a volume. Deletes the target first, then the replicas; deletions in unreachable pools
/// are deferred.
async fn delete(volumes: &Api<CStorVolume>, volume: &CStorVolume, context: &Context) -> Result<Action, Error> {
    let deployments: Api<Deployment> = api::namespaced(&context.client, &context.options.namespace);
    api::delete(&deployments, &objects::target_name(volume)).await?;
    let objects: Api<CStorVolumeReplica> = api::namespaced(&context.client, &context.options.namespace);
    let list = ListParams::default().labels(&format!("{}={}", labels::CSTOR_VOLUME, volume.name_any()));
    let replicas = objects.list(&list).await?.items;
    let deletions = replicas.iter().map(|replica| removal::delete_replica(volume, replica, &replicas, context));
    futures_util::future::try_join_all(deletions).await?;
    let config_maps: Api<k8s_openapi::api::core::v1::ConfigMap> =
        api::namespaced(&context.client, &context.options.namespace);
    api::delete(&config_maps, &objects::target_name(volume)).await?;
    let services: Api<Service> = api::namespaced(&context.client, &context.options.namespace);
    api::delete(&services, &volume.name_any()).await?;
    context.targets.forget(&volume.name_any());
    context.transfers.forget(&volume.name_any());
    context.record_health(&volume.name_any(), false);
    finalizer::remove(volumes, volume, labels::VOLUME_FINALIZER).await?;
    Ok(Action::await_change())
}
