//! Moves a volume's leader to its target's node, which saves a network round trip per command, or
//! to a pool with fewer leaders.
//!
//! [`leader`] chooses the successor, and `context/transfers.rs` the time. `follow` moves the target.

use std::net::SocketAddr;
use std::time::Duration;

use ballast_api::control::TransferLeadershipRequest;
use ballast_api::k8s::{CStorVolume, labels};
use ballast_planner::leader::{self, Site};
use ballast_planner::view::{Replica, View};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use tokio::time::{Instant, sleep};
use tonic::Code;

use super::pool_calls::{self, endpoint_of, refresh_pool};
use crate::context::{Context, is_unschedulable};
use crate::error::Error;
use crate::ids::volume_id;
use crate::nodes::is_cordoned;

/// Time for a new leader to probe its followers' log positions. Until then they appear degraded.
const PROBE_DELAY: Duration = Duration::from_secs(1);

/// Transfers the leadership if that is due. `is_idle`: the operator has no other work for the volume.
/// Failures are only logged, because the volume works either way.
pub(super) async fn improve(volume: &CStorVolume, view: &View, is_idle: bool, in_use: bool, context: &Context) {
    let (name, now) = (volume.name_any(), Instant::now());
    let serving = leader::steady(view).filter(|_| is_idle && view.replicas.len() > 1);
    context.transfers.with(&name, |schedule| schedule.record_use(now, in_use));
    if let Some(avoided) = volume.annotations().get(labels::LEADER_AVOIDS) {
        let successor = leader::successor_outside(view, avoided).filter(|_| is_idle);
        if let Some(successor) = successor
            && let Err(error) = transfer(volume, view, successor, context).await
        {
            tracing::info!(volume = name, %error, "cannot move the leader; will retry later");
        }
        return;
    }
    if !context.transfers.with(&name, |schedule| schedule.is_due(now, serving)) {
        return;
    }
    // Waiting here would occupy the workers that repair other volumes.
    let Ok(_turn) = context.transfer_turn.try_lock() else {
        return context.transfers.with(&name, |schedule| schedule.check_by(now));
    };
    if let Err(error) = check(volume, view, in_use, context).await {
        tracing::info!(volume = name, %error, "cannot move the leader; will retry later");
    }
}

async fn check(volume: &CStorVolume, view: &View, in_use: bool, context: &Context) -> Result<(), Error> {
    let node = target_node(volume, context).await;
    let site = |pool: &str| site(pool, context);
    let successor = match (&node, context.features.rebalance) {
        (None, _) if in_use => None,
        (_, true) => leader::balanced_successor(view, node.as_deref(), in_use, site, |pool| leaders(pool, context)),
        (node, false) => node.as_ref().and_then(|node| leader::successor(view, node, site)),
    };
    let Some(successor) = successor else { return Ok(()) };
    transfer(volume, view, successor, context).await?;
    let note = match node.filter(|node| site(&successor.pool).is_some_and(|site| site.node == *node)) {
        Some(node) => format!("moved the leader to pool {}, on the target's node {node}", successor.pool),
        None => format!("moved the leader to pool {}, which leads fewer volumes", successor.pool),
    };
    context.publish_event(volume, false, "LeaderMoved", &note).await;
    Ok(())
}

fn leaders(pool: &str, context: &Context) -> usize {
    let status = context.observations.last(pool).map(|observation| observation.status);
    status.map_or(0, |status| status.replicas.iter().filter(|replica| replica.is_leader()).count())
}

async fn transfer(volume: &CStorVolume, view: &View, successor: &Replica, context: &Context) -> Result<(), Error> {
    let (endpoint, pool) = pool_calls::leader(view, context)?;
    let request = TransferLeadershipRequest { volume: volume_id(volume)?.to_bytes(), pool, replica: successor.id };
    let result = context.processes.transfer_leadership(&endpoint, request).await;
    let unchanged = [Code::Unimplemented, Code::FailedPrecondition, Code::Aborted];
    if !result.as_ref().is_err_and(|error| unchanged.into_iter().any(|code| error.is(code))) {
        context.transfers.with(&volume.name_any(), |schedule| schedule.record_transfer(Instant::now()));
        // Otherwise the next status could combine reports from before and after, and show no leader.
        sleep(PROBE_DELAY).await;
        for replica in &view.replicas {
            _ = refresh_pool(context, &replica.pool, &endpoint_of(context, &replica.pool)?).await;
        }
    }
    Ok(result?)
}

fn site(name: &str, context: &Context) -> Option<Site> {
    let pool = context.pool(name)?;
    let node = context.node(&pool.spec.host_name)?;
    let deployment = context.unpacked(&context.deployments, name)?;
    let containers = &deployment.spec.template.spec.as_ref()?.containers;
    let is_upgraded = containers.iter().any(|container| container.image.as_ref() == Some(&context.options.image));
    Some(Site::new(node.name_any(), is_unschedulable(&pool) || is_cordoned(&node) || !is_upgraded))
}

/// The node of the target that serves the volume; `None` while one of its pods starts or stops.
pub(super) async fn target_node(volume: &CStorVolume, context: &Context) -> Option<String> {
    let mut pods = context.target_pods(&volume.name_any());
    // An evicted pod stays listed until it is collected.
    pods.retain(|pod| !matches!(phase(pod), Some("Failed" | "Succeeded")));
    if pods.iter().any(|pod| pod.metadata.deletion_timestamp.is_some() || phase(pod) != Some("Running")) {
        return None;
    }
    for pod in &pods {
        if pods.len() == 1 || serves(pod, context).await {
            return pod.spec.as_ref()?.node_name.clone();
        }
    }
    None
}

fn phase(pod: &Pod) -> Option<&str> {
    pod.status.as_ref()?.phase.as_deref()
}

/// Polls the pod directly, because the Service also routes to the standby.
async fn serves(pod: &Pod, context: &Context) -> bool {
    let Some(ip) = pod.status.as_ref().and_then(|status| status.pod_ip.as_ref()?.parse().ok()) else { return false };
    let endpoint = SocketAddr::new(ip, labels::TARGET_CONTROL_PORT).to_string();
    let status = context.processes.target_status(&endpoint).await;
    status.is_ok_and(|status| status.volumes.iter().any(|served| served.state == "online"))
}
