//! Follows pools whose nodes are replaced: records their [`Departure`], ranks the nodes for their
//! successors, and deletes the pools that were emptied in time.

use std::cmp::Reverse;

use ballast_api::Cause;
use ballast_api::k8s::conditions::has_cause;
use ballast_api::k8s::config::{PoolSettings, typed};
use ballast_api::k8s::{CStorPool, StoragePoolClaim, labels};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Node;
use kube::api::{DeleteParams, Preconditions};
use kube::{Api, ResourceExt as _};
use serde_json::json;

use super::conditions::holds_orphaned_data;
use super::deletions;
use super::device::is_inactive;
use crate::api;
use crate::context::Context;
use crate::nodes::{Departure, admits, drain_tolerations, is_cordoned};

const ZONE: &str = "topology.kubernetes.io/zone";
/// Marks a pool's Deployment while it has the tolerations of [`readmit`].
const READMITTED: &str = "openebs.io/tolerates-drain";

/// Whether the loss of the pool's disks may lose a replica, a kept or orphaned one included.
pub(super) fn may_hold_data(pool: &CStorPool, context: &Context) -> bool {
    let name = pool.name_any();
    let is_recorded = || !context.replicas_in(&name).is_empty();
    let may_hold_more = match context.observations.last(&name) {
        Some(observation) => holds_orphaned_data(pool, &observation),
        None => is_unaccounted_for(pool),
    };
    may_hold_more || is_recorded() || deletions::awaits_audit(pool, context)
}

/// Whether only a response can show what the pool holds.
pub(super) fn is_unaccounted_for(pool: &CStorPool) -> bool {
    let was_initialized = pool.status.as_ref().is_some_and(|status| status.pool_id.is_some());
    was_initialized && Departure::of(pool) != Some(Departure::Emptied)
}

/// Whether the pool must be emptied, but its new pod cannot be scheduled. A pool that the user has stopped stays so.
pub(super) fn is_locked_out(pool: &CStorPool, deployment: &Deployment) -> bool {
    Departure::of(pool) == Some(Departure::Emptying)
        && deployment.spec.replicas != Some(0)
        && pool.status.as_ref().is_some_and(|status| has_cause(&status.conditions, Cause::PodUnschedulable))
}

/// Lets the pool's pod start on its node during the drain.
pub(super) fn readmit(deployment: &mut Deployment, node: &Node) {
    deployment.annotations_mut().insert(READMITTED.to_owned(), String::from("true"));
    deployment
        .spec
        .template
        .spec
        .get_or_insert_default()
        .tolerations
        .get_or_insert_default()
        .extend(drain_tolerations(node));
}

pub(super) fn is_readmitted(deployment: &Deployment) -> bool {
    deployment.annotations().contains_key(READMITTED)
}

fn next_state(pool: &CStorPool, context: &Context) -> Option<Departure> {
    let (name, current) = (pool.name_any(), Departure::of(pool));
    let Some(node) = context.node(&pool.spec.host_name) else {
        // A kubelet may register again, and disks may move to another node.
        let outage = context.observations.outage(&name);
        let is_lost = outage.is_some_and(|(length, _)| length >= context.options.replica_grace_period);
        return match current {
            None if !is_lost => None,
            Some(Departure::Emptied) => current,
            _ => Some(Departure::NodeGone),
        };
    };
    if !is_cordoned(&node) || !context.is_ephemeral(&node) {
        // A node of the same name may have other disks.
        let is_back = current == Some(Departure::Emptying) || context.observations.fresh(&name).is_some();
        return if is_back { None } else { current };
    }
    // Only a pool that was closed to new replicas beforehand stays empty.
    let is_empty = match (current, context.observations.fresh(&name)) {
        (None | Some(Departure::NodeGone), _) => false,
        (Some(_), Some(observation)) => observation.status.replicas.is_empty(),
        (Some(_), None) => !is_unaccounted_for(pool),
    };
    Some(if is_empty && !may_hold_data(pool, context) { Departure::Emptied } else { Departure::Emptying })
}

/// A node that was reimaged keeps its name, and cannot get a new pool beside the old one.
fn has_lost_its_devices(pool: &CStorPool, context: &Context) -> bool {
    let mut devices = pool.spec.group.iter().flat_map(|group| &group.block_device);
    context.observations.outage(&pool.name_any()).is_some()
        && devices.all(|device| context.cached(&context.devices, &device.name).is_none_or(|found| is_inactive(&found)))
}

/// Takes the pool's next step. `is_listed`: its claim names its devices, so only the user removes it.
pub(super) async fn advance(pool: &CStorPool, is_listed: bool, context: &Context) -> kube::Result<()> {
    let pools: Api<CStorPool> = Api::all(context.client.clone());
    let (name, host, next) = (pool.name_any(), &pool.spec.host_name, next_state(pool, context));
    // Both writes are conditional, because the cached pool may be stale.
    if next != Departure::of(pool) {
        let annotations = json!({ Departure::ANNOTATION: next.map(Departure::as_str) });
        let metadata = json!({ "resourceVersion": pool.resource_version(), "annotations": annotations });
        api::merge(&pools, &name, &json!({ "metadata": metadata })).await?;
        let (reason, note) = match next {
            Some(Departure::Emptying) => ("Emptying", format!("node {host} is being replaced; the replicas move out")),
            Some(Departure::Emptied) => ("Emptied", format!("the pool is empty, so node {host} may be deleted")),
            Some(Departure::NodeGone) => ("NodeGone", format!("node {host} was deleted before the pool was emptied")),
            None => ("NodeReturned", format!("node {host} is in service, so the pool stays")),
        };
        context.publish_event(pool, next == Some(Departure::NodeGone), reason, &note).await;
    } else if next == Some(Departure::Emptied)
        && !is_listed
        && pool.metadata.deletion_timestamp.is_none()
        && context.node(host).is_none_or(|_| has_lost_its_devices(pool, context))
        && !may_hold_data(pool, context)
    {
        let unchanged = Preconditions { resource_version: pool.resource_version(), uid: pool.uid() };
        pools.delete(&name, &DeleteParams::background().preconditions(unchanged)).await?;
    }
    Ok(())
}

/// The hostnames that admit a successor, with the best first: the zone with the fewest of the remaining `pools`,
/// and then the newest node, which an upgrade has already replaced.
pub(super) fn rank_hosts(claim: &StoragePoolClaim, pools: &[&CStorPool], context: &Context) -> Vec<String> {
    let remaining = pools.iter().filter(|pool| Departure::of(pool).is_none());
    let occupied: Vec<_> = remaining.filter_map(|pool| context.node(&pool.spec.host_name)).collect();
    let pools_near =
        |node: &Node| occupied.iter().filter(|other| other.labels().get(ZONE) == node.labels().get(ZONE)).count();
    let config = typed::read_pool(claim.annotations().get(labels::CONFIG).map_or("", String::as_str)).ok();
    let settings = config.and_then(|typed| PoolSettings::from_config(&typed.config).ok());
    let tolerations = settings.map(|settings| settings.tolerations).unwrap_or_default();
    let mut nodes = context.nodes.state();
    nodes.retain(|node| admits(node, &tolerations));
    nodes.sort_by_cached_key(|node| (pools_near(node), Reverse(node.creation_timestamp()), node.name_any()));
    nodes.iter().map(|node| node.labels().get(labels::HOSTNAME).cloned().unwrap_or_else(|| node.name_any())).collect()
}
