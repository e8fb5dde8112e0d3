//! Reconciles a volume's target: applies its ConfigMap and Deployment, and sends it changes to the
//! volume table.

use ballast_api::control::{MemberStatus, Peer, TargetStatus, TargetVolume, VolumeTable};
use ballast_api::k8s::backup::RESTORING;
use ballast_api::k8s::config::{Config, VolumeSettings};
use ballast_api::k8s::records::{Placement, REQUIRE_ATTACHMENT, Record as _, SNAPSHOTS_ONLY, is_set};
use ballast_api::k8s::{CStorVolume, frontend, labels};
use ballast_api::{Cause, IoLimits, PoolId, ReplicaId};
use ballast_planner::view::{Target, View};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{ConfigMap, PodAffinity};
use kube::{Api, ResourceExt as _};
use serde_json::{Value, json};

use super::capacity::blocks;
use super::{evacuate, follow, idle, nvme, objects};
use crate::api;
use crate::context::Context;
use crate::error::Error;
use crate::ids::{target_endpoint, volume_id};
use crate::objects::is_rolled_out;
use crate::pods;

/// What is known about a volume's target.
#[derive(Debug, Default)]
pub(crate) struct Report {
    pub(crate) state: Target,
    /// A rejection by the API server, or an obstacle to the standby or the replacement.
    pub(crate) rejection: Option<String>,
    /// Why its pod does not run.
    pub(crate) obstacle: Option<Cause>,
    /// `None` unless the serving target has responded.
    pub(crate) sessions: Option<u32>,
    /// The serving target has yet to report the current volume table, or to recover from a restart.
    pub(crate) needs_poll: bool,
}

/// Ensures that the target exists and has the current replica list. If `settings` is `None`, the
/// target keeps its current settings.
pub(crate) async fn ensure(
    volume: &CStorVolume,
    view: &View,
    settings: Option<&VolumeSettings>,
    context: &Context,
) -> Result<Report, Error> {
    let maps: Api<ConfigMap> = api::namespaced(&context.client, &context.options.namespace);
    let name = objects::target_name(volume);
    // A revert writes to the replicas directly, and waits until the target is gone.
    let is_reverting = volume.annotations().contains_key(labels::REVERT_WRITING);
    if is_reverting || is_set(volume, SNAPSHOTS_ONLY) || idle::is_stopped(volume, context).await? {
        if context.cached(&context.deployments, &name).is_some() {
            let deployments: Api<Deployment> = api::namespaced(&context.client, &context.options.namespace);
            api::delete(&deployments, &name).await?;
        }
        if is_set(volume, SNAPSHOTS_ONLY) {
            // After an undelete, this time must not count as an outage.
            context.targets.forget(&volume.name_any());
            context.restarts.forget(&volume.name_any());
        }
        // No target is wanted, so its absence must not count against the volume's health.
        return Ok(Report::default());
    }
    // A restore writes to the replicas directly, with the target's certificate. A target would fence it.
    if volume.annotations().contains_key(RESTORING) && context.cached(&context.deployments, &name).is_none() {
        if let Some(tls) = &context.tls {
            tls.issue_for(volume).await?;
        }
        return Ok(Report::default());
    }
    let current = context.unpacked(&context.config_maps, &name);
    let (read_only, limits) = match settings {
        Some(settings) => {
            let config = Config::parse(volume.annotations().get(labels::CONFIG).map_or("", String::as_str))?;
            (settings.read_only, config.io_limits()?)
        }
        None => current.as_deref().and_then(stored_settings).unwrap_or_default(),
    };
    let table = table(volume, view, read_only, current.as_deref().and_then(stored_peers).unwrap_or_default(), context)?;
    let wanted = objects::config_map(&context.options, volume, &table_json(&table, limits)?);
    let changed = current.as_deref().is_some_and(|current| api::differs(&wanted, current));
    let mut rejection = None;
    if let Err(error) = api::ensure(&maps, &wanted, current.as_deref()).await.map_err(Error::from) {
        rejection = Some(error.rejection().ok_or(error)?);
    }
    let exists = context.cached(&context.deployments, &name).is_some();
    let status = if exists { poll(volume, context).await } else { Err(String::from("its pod does not exist yet")) };
    let mut serving = serving(volume, &table, status.as_ref().map_err(String::as_str), context);
    let mut cause = None;
    match &mut serving {
        Target::Away(reason) if status.is_err() => {
            if let Some(mut obstacle) = pods::obstacle(&name, context).await {
                cause = Some(obstacle.cause);
                let required =
                    policy_affinity(volume).and_then(|a| a.required_during_scheduling_ignored_during_execution);
                if obstacle.cause == Cause::PodUnschedulable && required.is_some_and(|terms| !terms.is_empty()) {
                    let rule = "it waits for the application's pod, beside which its policy requires it to run";
                    obstacle.message = format!("{rule}; {}", obstacle.message);
                }
                context.publish_event(volume, true, obstacle.cause.as_str(), &obstacle.message).await;
                *reason = obstacle.message;
            }
        }
        Target::Serves if rejection.is_none() => {
            let obstacle = pods::standby_obstacle(&name, context).await;
            rejection = obstacle.map(|obstacle| format!("the standby target is not running: {}", obstacle.message));
            if let Some(obstacle) = pods::replacement_obstacle(&name, context).await {
                rejection =
                    Some(format!("the old target serves on, because the new one is not running: {}", obstacle.message));
            }
        }
        _ => {}
    }
    let online = status.iter().flat_map(|status| &status.volumes).find(|served| served.state == "online");
    let sessions = online.map(|served| served.sessions);
    if let Some(settings) = settings
        && let Err(error) = ensure_deployment(volume, view, settings, (sessions, status.is_err()), context).await
    {
        rejection = Some(error.rejection().ok_or(error)?);
    }
    if let Ok(status) = &status {
        warn_of_two_nodes(volume, status, context).await;
    }
    let is_outdated = changed || status.is_ok_and(|status| !is_up_to_date(&status, &table));
    if is_outdated {
        send_table(volume, table, context).await;
    }
    let needs_poll = is_outdated || sessions.is_none() || context.restarts.is_unconfirmed(&volume.name_any());
    Ok(Report { state: serving, rejection, obstacle: cause, sessions, needs_poll })
}

/// The pod affinity from the volume's CStorVolumePolicy.
fn policy_affinity(volume: &CStorVolume) -> Option<PodAffinity> {
    Placement::read(volume).ok()??.target_affinity
}

/// Kubernetes' in-tree plugin never fences a node that it has force-detached. CSI volumes do.
async fn warn_of_two_nodes(volume: &CStorVolume, status: &TargetStatus, context: &Context) {
    let shared = status.volumes.iter().find(|served| served.initiators.len() > 1);
    if let Some(served) = shared.filter(|_| !is_set(volume, REQUIRE_ATTACHMENT)) {
        let note = format!(
            "several initiators are logged in ({}); mounting one file system on two nodes corrupts it. Power \
             off the stale node, and migrate the volume to CSI, which fences stale nodes (see \
             docs/operate/csi-migration.md)",
            served.initiators.join(", ")
        );
        context.publish_event(volume, true, "MultipleInitiators", &note).await;
    }
}

/// Applies the target's Deployment. `unresponsive`: the latest status poll failed.
async fn ensure_deployment(
    volume: &CStorVolume,
    view: &View,
    settings: &VolumeSettings,
    (sessions, unresponsive): (Option<u32>, bool),
    context: &Context,
) -> Result<(), Error> {
    let name = objects::target_name(volume);
    let deployments: Api<Deployment> = api::namespaced(&context.client, &context.options.namespace);
    let current = context.unpacked(&context.deployments, &name);
    let hosts: Vec<String> = view
        .replicas
        .iter()
        .filter(|replica| !replica.is_witness())
        .filter_map(|replica| context.pool(&replica.pool))
        .map(|pool| pool.spec.host_name.clone())
        .collect();
    let mut wanted = objects::deployment(&context.options, settings, volume, &hosts);
    nvme::extend_deployment(&mut wanted, volume);
    let usual_strategy = wanted.spec.strategy.clone();
    if let Some(current) = &current {
        // The strategy is chosen for each restart, and is no reason for one.
        wanted.spec.strategy.clone_from(&current.spec.strategy);
        // Keep the affinities from the Deployment's creation: moving a replica must not restart the
        // target.
        let old = current.spec.template.spec.as_ref().and_then(|pod| pod.affinity.clone()).unwrap_or_default();
        if let Some(affinity) = wanted.spec.template.spec.as_mut().and_then(|pod| pod.affinity.as_mut()) {
            (affinity.node_affinity, affinity.pod_affinity) = (old.node_affinity, old.pod_affinity);
        }
    }
    let mut evacuates = false;
    if let Some(current) = current.as_deref().filter(|_| unresponsive && settings.target_replicas == 1) {
        match evacuate::dead_nodes(&volume.name_any(), current, context).await {
            Ok(dead) if dead != evacuate::excluded(current) => {
                evacuate::exclude(&mut wanted, &dead);
                evacuates = true;
                if !dead.is_empty() {
                    let note = format!("moving the target off unresponsive node {}", Vec::from_iter(dead).join(", "));
                    context.publish_event(volume, true, "TargetMoved", &note).await;
                }
            }
            Ok(_) => {}
            Err(error) => tracing::warn!(volume = volume.name_any(), %error, "cannot check the target's node"),
        }
    }
    if let Some(policy) = policy_affinity(volume).filter(|_| unresponsive) {
        let is_stranded =
            !evacuate::excluded(&wanted).is_empty() || evacuate::has_dead_initiator(volume, context).await;
        let new = Some(if is_stranded { evacuate::relax(policy) } else { policy });
        if let Some(affinity) = wanted.spec.template.spec.as_mut().and_then(|pod| pod.affinity.as_mut()) {
            evacuates |= affinity.pod_affinity != new;
            affinity.pod_affinity = new;
        }
    }
    if let Some(tls) = &context.tls {
        tls.secure_target(&mut wanted, volume)?;
    }
    follow::steer_target(&mut wanted, current.as_deref(), volume, &hosts, sessions.is_some(), context);
    let restarts = current.as_deref().is_some_and(|current| api::differs(&wanted, current));
    if !restarts
        && let Some(sessions) = sessions
        && current.as_deref().is_some_and(is_ready)
    {
        context.restarts.confirm(&volume.name_any(), sessions > 0);
    }
    let is_unused = current.as_deref().is_none_or(|current| nvme::changes_protocol(current, volume));
    if is_unused || evacuates || (restarts && try_restart(&volume.name_any(), sessions, context)) {
        if let Some(tls) = &context.tls {
            tls.issue_for(volume).await?;
        }
        // A target that is of no use must not wait for a replacement that a quota or a full node blocks.
        let is_useless = current.is_some() && (unresponsive || is_unused);
        wanted.spec.strategy = if is_useless { Some(objects::rolling_update_strategy()) } else { usual_strategy };
        api::ensure(&deployments, &wanted, current.as_deref()).await?;
    }
    Ok(())
}

/// Whether all pods are up to date and ready.
fn is_ready(deployment: &Deployment) -> bool {
    is_rolled_out(deployment)
        && deployment.status.as_ref().is_some_and(|status| status.ready_replicas == status.replicas)
}

fn try_restart(volume: &str, sessions: Option<u32>, context: &Context) -> bool {
    let nodes = context.target_pods(volume).iter().filter_map(|pod| pod.spec.as_ref()?.node_name.clone()).collect();
    context.restarts.try_start_target(volume, nodes, sessions.is_some_and(|count| count > 0))
}

/// The read-only flag and the I/O limits in the target's current ConfigMap.
fn stored_settings(map: &ConfigMap) -> Option<(bool, IoLimits)> {
    let file: Value = serde_json::from_str(map.data.as_ref()?.get(objects::VOLUMES_FILE)?).ok()?;
    let volume = &file["volumes"][0];
    let limit = |key: &str| u32::try_from(volume[key].as_u64()?).ok();
    Some((volume["readOnly"] == true, IoLimits::new(limit(IoLimits::IOPS_KEY), limit(IoLimits::MIB_PER_SECOND_KEY))))
}

pub(super) async fn poll(volume: &CStorVolume, context: &Context) -> Result<TargetStatus, String> {
    let endpoint = target_endpoint(volume).ok_or("it has no address yet")?;
    context.processes.target_status(&endpoint).await.map_err(|error| error.to_string())
}

/// Derives the target's state from its status response, and records the poll.
fn serving(
    volume: &CStorVolume,
    table: &VolumeTable,
    status: Result<&TargetStatus, &str>,
    context: &Context,
) -> Target {
    let name = volume.name_any();
    let reason = match status {
        Err(error) => Some(error.to_owned()),
        Ok(status) => {
            match status.volumes.iter().find(|served| table.volumes.iter().any(|v| v.volume == served.volume)) {
                None => Some(String::from("it has not received the volume's configuration yet")),
                Some(served) => match served.state.as_str() {
                    "opening" => Some(String::from("it has not connected to the replicas yet")),
                    "waiting" => Some(String::from("it cannot find the volume's leader")),
                    "fenced" => Some(String::from("it was fenced by a newer target")),
                    // The Service may route to a standby, which either sees the other target
                    // serving or takes over.
                    _ => None,
                },
            }
        }
    };
    match (context.targets.record_poll(&name, reason.is_none()), reason) {
        (_, None) => Target::Serves,
        (None, Some(reason)) => Target::Late(reason),
        (Some(_), Some(reason)) => Target::Away(reason),
    }
}

/// The pools in the target's current ConfigMap.
fn stored_peers(map: &ConfigMap) -> Option<Vec<Peer>> {
    let file: Value = serde_json::from_str(map.data.as_ref()?.get(objects::VOLUMES_FILE)?).ok()?;
    let peer = |one: &Value| {
        let pool = one["pool"].as_str()?.parse::<PoolId>().ok()?.to_bytes();
        Some(Peer { pool, endpoint: one["endpoint"].as_str()?.to_owned() })
    };
    file["volumes"][0]["replicas"].as_array()?.iter().map(peer).collect()
}

/// Builds the volume table that the target should serve. A pool may run on after the loss of its CStorPool or of a
/// CStorVolumeReplica, so the `stored` pools stay until a leader shows that they hold no member.
fn table(
    volume: &CStorVolume,
    view: &View,
    read_only: bool,
    mut stored: Vec<Peer>,
    context: &Context,
) -> Result<VolumeTable, Error> {
    let id = volume_id(volume)?;
    let recorded = view.replicas.iter().filter(|replica| !replica.is_witness()).filter_map(|replica| {
        let endpoint = context.pool(&replica.pool)?.status.as_ref()?.endpoint.clone()?;
        Some(Peer { pool: replica.pool_id?.to_bytes(), endpoint })
    });
    let mut replicas: Vec<Peer> = recorded.collect();
    stored.retain(|old| {
        let holds_data = |member: &MemberStatus| member.pool == old.pool && !ReplicaId(member.replica).is_witness();
        replicas.iter().all(|new| new.pool != old.pool)
            && view.group.as_ref().is_none_or(|group| group.members.iter().any(holds_data))
    });
    replicas.extend(stored);
    let target = TargetVolume {
        volume: id.to_bytes(),
        name: volume.name_any(),
        iqn: frontend::current_name(volume),
        blocks: blocks(volume)?,
        replicas,
        read_only,
        closed: false,
    };
    Ok(VolumeTable { volumes: vec![target] })
}

/// The table in the form of the target's file. Limits reach a target only through this file, which
/// it reloads; a call to the Service would reach just one of two targets.
fn table_json(table: &VolumeTable, limits: IoLimits) -> Result<String, Error> {
    let uuid = |bytes: &[u8]| {
        ballast_api::VolumeId::from_slice(bytes)
            .map(|id| id.to_string())
            .map_err(|error| Error::NotYet(error.to_string()))
    };
    let mut volumes = Vec::new();
    for volume in &table.volumes {
        let mut replicas = Vec::new();
        for peer in &volume.replicas {
            replicas.push(json!({ "pool": uuid(&peer.pool)?, "endpoint": peer.endpoint }));
        }
        let mut entry = json!({
            "volume": uuid(&volume.volume)?,
            "name": volume.name,
            "iqn": volume.iqn,
            "blocks": volume.blocks,
            "replicas": replicas,
            "readOnly": volume.read_only,
        });
        for (key, limit) in [(IoLimits::IOPS_KEY, limits.iops), (IoLimits::MIB_PER_SECOND_KEY, limits.mib_per_second)] {
            if let Some(limit) = limit {
                entry[key] = json!(limit);
            }
        }
        volumes.push(entry);
    }
    Ok(serde_json::to_string_pretty(&json!({ "volumes": volumes })).unwrap_or_default())
}

/// Whether the running target already has `table`. An unresponsive target needs no update, because
/// it reads its file at startup.
fn is_up_to_date(status: &TargetStatus, table: &VolumeTable) -> bool {
    let serves = |wanted: &TargetVolume| {
        status.volumes.iter().any(|served| {
            let mut reported = served.replicas.clone();
            let mut replicas = wanted.replicas.clone();
            reported.sort_by(|a, b| a.pool.cmp(&b.pool));
            replicas.sort_by(|a, b| a.pool.cmp(&b.pool));
            let same = served.volume == wanted.volume && served.read_only == wanted.read_only;
            same && served.iqn == wanted.iqn && served.blocks >= wanted.blocks && reported == replicas
        })
    };
    table.volumes.iter().all(serves)
}

async fn send_table(volume: &CStorVolume, table: VolumeTable, context: &Context) {
    let Some(endpoint) = target_endpoint(volume) else { return };
    if let Err(error) = context.processes.set_volumes(&endpoint, table).await {
        tracing::info!(volume = volume.name_any(), %error, "cannot update the target's replicas; will retry");
    }
}
