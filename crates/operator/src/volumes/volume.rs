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

use ballast_api::Cause;
use ballast_api::control::ReplicaStatus;
use ballast_api::k8s::attachments::REVOKING;
use ballast_api::k8s::config::{Config, VolumeSettings};
use ballast_api::k8s::records::{SNAPSHOTS_ONLY, is_set};
use ballast_api::k8s::replica::PROGRESS;
use ballast_api::k8s::volume::CStorVolumeStatus;
use ballast_api::k8s::{CStorPool, CStorVolume, CStorVolumeReplica, Condition, labels};
use ballast_kubeutil::finalizer;
use ballast_planner::internal::verdict::{self, Hold, Verdict};
use ballast_planner::step::Plan;
use ballast_planner::view::{Group, Target, View};
use k8s_openapi::api::core::v1::Service;
use kube::{Api, ResourceExt as _};
use serde_json::json;

use super::members::{Members, cached_replicas, list_replicas};
use super::status::{add_target_obstacle, add_violation, render, replica_progress, replica_statuses, verdict_on};
use super::{deletion, follow, form, hold, idle, kept, locality, nvme, objects, rewind, salvage, share, target, usage};
use crate::api;
use crate::clock;
use crate::context::{Context, POLL};
use crate::error::Error;
use crate::ids::volume_id;
use crate::layout::rules_of;
use crate::pending_deletion::pending_deletions;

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
        let is_finalized = deletion::finalize(&volumes, &volume, &context).await?;
        return Ok(if is_finalized { Next::Never } else { Next::After(PROGRESS_REQUEUE_DELAY) });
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
    if let Some(note) = &rejection {
        context.publish_event(&volume, true, "Refused", note).await;
        if let Target::Late(reason) | Target::Away(reason) = &mut members.view.target {
            reason.clone_from(note);
        }
    }
    let mut notes = Vec::from_iter(next.waiting.clone());
    notes.extend(rejection.filter(|_| !matches!(members.view.target, Target::Away(_))));
    notes.extend(
        settings_error
            .map(|problem| format!("the new target settings are invalid, so the current ones are kept: {problem}")),
    );
    notes.extend(
        rules_of(&volume).err().map(|problem| format!("the placement rules are invalid, so none apply: {problem}")),
    );
    notes.extend(is_set(&volume, SNAPSHOTS_ONLY).then(|| kept::note(&volume)));
    let hold = hold::current(&volume, &context).await;
    // Nothing wakes the volume when its restore or revert fails.
    needs_poll |= hold.as_ref().is_some_and(|hold| hold.cause != Cause::Standby);
    // The notes below are no reason to delay a move.
    let is_settled = formed && next.step.is_none() && notes.is_empty() && hold.is_none();
    let share = share::reconcile(&volumes, &volume, &context).await;
    needs_poll |= !matches!(share, Ok(None)) || share::is_starting(&volume);
    // No pod can use a shared volume without its NFS server.
    let blocked = share.unwrap_or_else(|error| {
        notes.push(format!("cannot update its NFS server: {error}"));
        None
    });
    let hold = hold.or(blocked.map(|text| Hold { cause: Cause::TargetNotServing, text }));
    let rewind = rewind::reconcile(&volumes, &volume, &members.view, &context).await;
    needs_poll |= rewind.is_err();
    notes.extend(rewind.unwrap_or_else(|error| Some(format!("cannot update the rewind window: {error}"))));
    notes.extend(nvme::note(&volume));
    let current = volume.status.clone().unwrap_or_default();
    let verdict = verdict_on(&volume, &current, &members.view, &found(&volume, &members.view, &context)?, hold);
    if verdict.shortage.is_some() && next.step.is_some() && next.waiting.is_none() {
        notes.insert(0, String::from("automatic repair is in progress"));
    }
    needs_poll |= verdict.kept.is_some() || volume.annotations().contains_key(labels::LEADER_AVOIDS);
    let is_redundant = formed && verdict.redundancy.is_some() && verdict.shortage.is_none();
    context.exposure.record(&volume.name_any(), is_redundant, members.needed_pools(in_use));
    update_status(&volumes, &volume, &old, &members, (&verdict, &notes), (obstacle, local), &context).await?;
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

/// The volume's replicas in the pools of its members, and in those that have yet to delete a former member.
fn found(volume: &CStorVolume, view: &View, context: &Context) -> Result<Vec<(String, ReplicaStatus)>, Error> {
    let id = volume_id(volume)?;
    let holds = |pool: &CStorPool| {
        view.replicas.iter().any(|replica| Some(&replica.pool) == pool.metadata.name.as_ref())
            || pending_deletions(pool).iter().any(|pending| pending.volume == id)
    };
    let mut pools = Vec::from_iter(context.pools.state_filter(holds).iter().map(|pool| pool.name_any()));
    pools.sort();
    Ok(pools.into_iter().filter_map(|pool| context.observations.replica(&pool, id).map(|held| (pool, held))).collect())
}

/// Writes the status of the volume and its replicas, and publishes an event when the phase changes.
async fn update_status(
    volumes: &Api<CStorVolume>,
    volume: &CStorVolume,
    old: &CStorVolumeStatus,
    Members { replicas, view: observed, .. }: &Members,
    (verdict, notes): (&Verdict, &[String]),
    (target_obstacle, local): (Option<Cause>, Option<Condition>),
    context: &Context,
) -> Result<(), Error> {
    let current = volume.status.clone().unwrap_or_default();
    let mut new = render(volume, &current, observed, (verdict, notes), &clock::now, &clock::this_minute);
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
        let is_planned = matches!(verdict.service, verdict::Service::Unavailable(cause) if cause.is_planned());
        context.publish_event(volume, new.phase != "Healthy" && !is_planned, &new.phase, note.trim()).await;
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
