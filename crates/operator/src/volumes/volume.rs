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
use ballast_api::k8s::attachments::REVOKING;
use ballast_api::k8s::backup::RESTORING;
use ballast_api::k8s::config::{Config, VolumeSettings};
use ballast_api::k8s::records::{SNAPSHOTS_ONLY, is_set};
use ballast_api::k8s::replica::PROGRESS;
use ballast_api::k8s::volume::CStorVolumeStatus;
use ballast_api::k8s::{CStorVolume, CStorVolumeReplica, Condition, labels};
use ballast_api::{Cause, ReplicaRole};
use ballast_kubeutil::finalizer;
use ballast_planner::step::Plan;
use ballast_planner::view::{Group, Target, View};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Service;
use kube::{Api, ResourceExt as _};
use serde_json::json;

use super::members::{Members, cached_replicas, list_replicas};
use super::status::{
    add_findings, add_target_obstacle, add_violation, is_redundant, replica_progress, replica_statuses, volume_status,
};
use super::{follow, form, idle, kept, locality, nvme, objects, removal, rewind, salvage, share, target, usage};
use crate::api;
use crate::clock;
use crate::context::{Context, POLL};
use crate::error::Error;
use crate::ids::volume_id;
use crate::layout::rules_of;

/// The requeue delay after a repair step, and while the volume is being created.
const PROGRESS_REQUEUE_DELAY: Duration = Duration::from_secs(1);

/// When a volume needs its next reconciliation, unless its object changes.
pub(super) enum Next {
    After(Duration),
    /// It waits for nothing that must be polled.
    Dormant,
    Never,
}

pub(super) async fn reconcile(volume: Arc<CStorVolume>, context: Arc<Context>) -> Result<Next, Error> {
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
            None => return Ok(Next::After(PROGRESS_REQUEUE_DELAY)), // being deleted; the watch will deliver that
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
        Err(error) => {
            if let Some(message) = error.rejection() {
                let status = CStorVolumeStatus { phase: String::from("Init"), message, ..old };
                api::set_status(&volumes, &volume.name_any(), volume.status.as_ref(), &status).await?;
            }
            return Err(error);
        }
        Ok(()) => {}
    }
    if let Err(error) = volume_id(&volume) {
        return mark_invalid(&volumes, &volume, &error.to_string()).await;
    }
    // A list reads the replicas of all volumes from etcd, which is too much for each target that is starting, or
    // for each volume of a dead node.
    let awaits_target = old.phase == "Init" && context.exposure.is_redundant(&volume.name_any());
    let is_led = old.phase != "Init" && old.leader.is_some();
    let steady = old.formed && (is_led || awaits_target) && !salvage::is_requested(&volume)?;
    let mut replicas =
        if steady { cached_replicas(&volume, &context) } else { list_replicas(&volume, &context).await? };
    // An obstacle to creation is reported in the status instead of failing the reconciliation.
    let mut blocker = None;
    if !old.formed {
        match form::form(&volumes, &mut volume, &mut replicas, &context).await {
            Ok(()) => {}
            Err(error @ (Error::Config(_) | Error::NotYet(_) | Error::Call(_))) => {
                context.publish_event(&volume, true, "CannotCreate", &error.to_string()).await;
                blocker = Some(error.to_string());
            }
            Err(error) => return Err(error),
        }
    }
    let formed = volume.status.as_ref().is_some_and(|status| status.formed);
    let mut members = Members::observe(&volume, replicas, steady, &context)?;
    let mut next = Plan { step: None, waiting: blocker };
    let (mut in_use, mut obstacle) = (false, None);
    let mut local = None;
    // Set while the volume waits for something that would not wake it.
    let mut needs_poll = is_set(&volume, REVOKING) || context.agenda.is_endangered(&volume.name_any());
    if formed
        && let Some(text) = salvage::advance(&volumes, &volume, &members.view, &members.replicas, &context).await?
    {
        next.waiting = Some(text);
        members.view.group = members.view.group.filter(Group::has_quorum);
    } else if formed {
        next = members.plan(&volume, &context).await?;
        local = follow::reconcile(&volume, &members.view, &context).await;
        let target = target::ensure(&volume, &members.view, settings.as_ref().ok(), &context).await?;
        (members.view.target, rejection, obstacle) = (target.state, rejection.or(target.rejection), target.obstacle);
        let is_attached = usage::is_attached(&volume, target.sessions, &context);
        in_use = context.exposure.record_use(&volume.name_any(), is_attached);
        // A kubelet lists an in-tree volume before it logs in.
        needs_poll |= target.needs_poll || (!is_attached && (in_use || usage::is_mounted(&volume, &context)));
        if target.sessions.is_some()
            && let Err(error) = usage::finish_revocation(&volumes, &volume, &context).await
        {
            tracing::warn!(volume = volume.name_any(), %error, "cannot revoke a detached node's access; will retry");
        }
        if target.sessions == Some(0)
            && let Err(error) = idle::stop_if_due(&volume, &context).await
        {
            tracing::info!(volume = volume.name_any(), %error, "cannot stop the idle target; will retry");
        }
        next = members.advance(&volumes, &mut volume, next, in_use, &context).await?;
    }
    needs_poll |= next != Plan::default() || rejection.is_some();
    if let Some(note) = rejection {
        context.publish_event(&volume, true, "Refused", &note).await;
        if let Target::Late(reason) | Target::Away(reason) = &mut members.view.target {
            reason.clone_from(&note);
        }
        _ = next.waiting.get_or_insert(note);
    }
    if let Some(problem) = settings_error {
        _ = next
            .waiting
            .get_or_insert(format!("the new target settings are invalid, so the current ones are kept: {problem}"));
    }
    if let Err(problem) = rules_of(&volume) {
        _ = next.waiting.get_or_insert(format!("the placement rules are invalid, so none apply: {problem}"));
    }
    if is_set(&volume, SNAPSHOTS_ONLY) {
        _ = next.waiting.get_or_insert(kept::note(&volume));
    }
    if usage::is_standby(&volume) {
        _ = next.waiting.get_or_insert(String::from("not served until its VolumeStandby is promoted"));
    } else if volume.annotations().contains_key(RESTORING) {
        _ = next.waiting.get_or_insert(String::from("not served until its VolumeRestore has completed"));
    }
    if let Some(revert) = volume.annotations().get(labels::REVERTING) {
        _ = next.waiting.get_or_insert(format!("not served until VolumeRevert {revert} or a later one has completed"));
    }
    // The NFS server and the window are no reason to delay a move or to stop reporting the volume's state.
    let is_settled = formed && next == Plan::default();
    let share = share::reconcile(&volumes, &volume, &context).await;
    needs_poll |= !matches!(share, Ok(None)) || share::is_starting(&volume);
    if let Some(note) = share.unwrap_or_else(|error| Some(format!("cannot update its NFS server: {error}"))) {
        _ = next.waiting.get_or_insert(note);
    }
    let rewind = rewind::reconcile(&volumes, &volume, &members.view, &context).await;
    needs_poll |= rewind.is_err();
    if let Some(note) = rewind.unwrap_or_else(|error| Some(format!("cannot update the rewind window: {error}"))) {
        _ = next.waiting.get_or_insert(note);
    }
    if let Some(note) = nvme::note(&volume) {
        _ = next.waiting.get_or_insert(note);
    }
    let is_redundant = formed && is_redundant(&volume, &members.view);
    context.exposure.record(&volume.name_any(), is_redundant, members.needed_pools(in_use));
    update_status(&volumes, &volume, &old, &members, (&next, obstacle, local), &context).await?;
    locality::improve(&volume, &members.view, is_settled, in_use, &context).await;
    if !formed || next.step.is_some() {
        return Ok(Next::After(PROGRESS_REQUEUE_DELAY));
    }
    let may_sleep = !needs_poll && is_redundant && members.view.target == Target::Serves;
    Ok(if may_sleep { Next::Dormant } else { Next::After(POLL) })
}

/// Applies the target's Service and its routes, and records its name and address in the volume's spec.
async fn ensure_service(volumes: &Api<CStorVolume>, volume: &mut CStorVolume, context: &Context) -> Result<(), Error> {
    let services: Api<Service> = api::namespaced(&context.client, &context.options.namespace);
    let name = volume.name_any();
    let current = context.unpacked(&context.services, &name);
    nvme::record_name(volumes, volume).await?;
    let wanted = nvme::extend_service(objects::service(&context.options, volume), volume);
    let service = api::ensure(&services, &wanted, current.as_deref()).await?;
    let address = service.spec.and_then(|spec| spec.cluster_ip).filter(|ip| !ip.is_empty());
    let address = address.ok_or_else(|| Error::NotYet(format!("the Service {name} has no address yet")))?;
    let portal = match address.contains(':') {
        true => format!("[{address}]:{}", labels::ISCSI_PORT),
        false => format!("{address}:{}", labels::ISCSI_PORT),
    };
    if volume.spec.target_portal.as_ref() != Some(&portal) {
        let fields =
            json!({ "targetIP": address, "targetPort": labels::ISCSI_PORT.to_string(), "targetPortal": portal });
        api::merge(volumes, &name, &json!({ "spec": fields })).await?;
        volume.spec.target_ip = Some(address);
        volume.spec.target_port = Some(labels::ISCSI_PORT.to_string());
        volume.spec.target_portal = Some(portal);
    }
    nvme::ensure_routes(volume, context).await
}

/// Sets the phase to Invalid. A volume with invalid settings is not created.
async fn mark_invalid(volumes: &Api<CStorVolume>, volume: &CStorVolume, problem: &str) -> Result<Next, Error> {
    let mut status = volume.status.clone().unwrap_or_default();
    status.phase = String::from("Invalid");
    status.message = problem.to_owned();
    api::set_status(volumes, &volume.name_any(), volume.status.as_ref(), &status).await?;
    Ok(Next::After(Duration::from_secs(30)))
}

/// Slow members, lost blocks and replicas that differ.
fn findings_of(volume: &CStorVolume, observed: &View, context: &Context) -> Vec<Finding> {
    let Ok(id) = volume_id(volume) else { return Vec::new() };
    let statuses: Vec<_> =
        observed.replicas.iter().filter_map(|replica| context.observations.replica(&replica.pool, id)).collect();
    let leader =
        statuses.iter().find(|status| observed.group.as_ref().is_some_and(|group| group.leader == status.replica));
    let mut found = findings::of_volume(leader, &statuses, |id| {
        let replica = observed.replicas.iter().find(|replica| replica.id == id);
        replica.map_or_else(|| format!("replica {id}"), |replica| format!("pool {}", replica.pool))
    });
    for (pool, _) in removal::kept_replicas(volume, context) {
        if context.observations.replica(&pool.name_any(), id).is_some_and(|held| held.role() == ReplicaRole::Forked) {
            found.push(Finding::Forked(format!("pool {}", pool.name_any())));
        }
    }
    found
}

/// Writes the status of the volume and its replicas, and publishes an event when the phase changes.
async fn update_status(
    volumes: &Api<CStorVolume>,
    volume: &CStorVolume,
    old: &CStorVolumeStatus,
    Members { replicas, view: observed, .. }: &Members,
    (next, target_obstacle, local): (&Plan, Option<Cause>, Option<Condition>),
    context: &Context,
) -> Result<(), Error> {
    let current = volume.status.clone().unwrap_or_default();
    let mut new = volume_status(volume, &current, observed, next, &clock::now, &clock::this_minute);
    add_findings(&mut new, &current, &findings_of(volume, observed, context), &clock::now);
    if let Some(cause) = target_obstacle {
        add_target_obstacle(&mut new, &current, cause, &clock::now);
    }
    let violation = context.ledger().violations.get(&volume.name_any()).cloned();
    if let Some(violation) = violation {
        add_violation(&mut new, &current, &violation, &clock::now);
    }
    new.conditions.extend(local.map(|condition| condition.keep_time(&current.conditions, clock::now)));
    if new.phase != old.phase && !old.phase.is_empty() && new.phase != "Unknown" {
        let note = format!("{} -> {} {}", old.phase, new.phase, new.message);
        context.publish_event(volume, new.phase != "Healthy", &new.phase, note.trim()).await;
    }
    if new != (CStorVolumeStatus { last_update_time: new.last_update_time.clone(), ..current }) {
        api::set_status(volumes, &volume.name_any(), volume.status.as_ref(), &new).await?;
    }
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
async fn delete(volumes: &Api<CStorVolume>, volume: &CStorVolume, context: &Context) -> Result<Next, Error> {
    if usage::awaits_unmount(volume, context) {
        return Ok(Next::After(PROGRESS_REQUEUE_DELAY));
    }
    share::remove(volume, context).await?;
    let deployments: Api<Deployment> = api::namespaced(&context.client, &context.options.namespace);
    api::delete(&deployments, &objects::target_name(volume)).await?;
    let replicas = list_replicas(volume, context).await?;
    let deletions = replicas.iter().map(|replica| removal::delete_replica(volume, replica, &replicas, context));
    futures_util::future::try_join_all(deletions).await?;
    removal::release_kept_replicas(volume, context).await?;
    let config_maps: Api<k8s_openapi::api::core::v1::ConfigMap> =
        api::namespaced(&context.client, &context.options.namespace);
    api::delete(&config_maps, &objects::target_name(volume)).await?;
    let services: Api<Service> = api::namespaced(&context.client, &context.options.namespace);
    api::delete(&services, &volume.name_any()).await?;
    context.targets.forget(&volume.name_any());
    context.restarts.forget(&volume.name_any());
    context.transfers.forget(&volume.name_any());
    context.exposure.forget(&volume.name_any());
    context.ledger().forget(&volume.name_any());
    finalizer::remove(volumes, volume, labels::VOLUME_FINALIZER).await?;
    Ok(Next::Never)
}
