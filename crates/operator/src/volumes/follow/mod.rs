//! Makes a volume's data follow its pod.
//!
//! An attachment that lasts sets `spec.preferredNode`. Rebalancing then moves a replica there, `affinity` the
//! target, and `volumes/locality.rs` the leader. The volume is served throughout, wherever its parts are.

mod affinity;
mod attachment;
mod progress;

use std::time::Duration;

use ballast_api::k8s::{CStorVolume, Condition};
use ballast_planner::leader;
use ballast_planner::view::{Group, View};
use kube::runtime::reflector::ObjectRef;
use kube::{Api, ResourceExt as _};
use serde_json::json;
use tokio::time::Instant;

pub(super) use self::affinity::steer_target;
use self::attachment::{Attachment, Unfollowed};
use self::progress::{Attempt, Facts, LOCAL, Progress, TargetSite};
use super::{evacuate, locality, objects};
use crate::api;
use crate::context::{Context, Stay};
use crate::nodes::{host_of, is_cordoned};

/// No event announces that it is the turn of a dormant volume's target or leader.
const RECHECK: Duration = Duration::from_secs(120);

/// Returns the condition `Local`, if the volume should have it. Call this before its target is reconciled.
pub(super) async fn reconcile(volume: &CStorVolume, view: &View, context: &Context) -> Option<Condition> {
    let (reason, message) = match Attachment::of(volume, context) {
        Ok(attachment) => return follow(volume, view, &attachment, context).await,
        Err(unfollowed) => {
            context.ledger().stay(&volume.name_any()).end();
            match unfollowed {
                Unfollowed::NotWanted => return None,
                Unfollowed::SeveralNodes => ("SeveralNodes", String::from("the data stays while several nodes use it")),
                Unfollowed::InvalidSetting(problem) => ("InvalidSetting", problem),
            }
        }
    };
    Some(Condition::new(LOCAL, "False", reason, message))
}

async fn follow(volume: &CStorVolume, view: &View, attachment: &Attachment, context: &Context) -> Option<Condition> {
    let name = volume.name_any();
    let stay = record_stay(volume, attachment, context);
    if stay.has_lasted && !stay.is_preferred && !is_cordoned(&attachment.node) {
        set_preferred_node(volume, &attachment.host, context).await;
    }
    // While little is known, as after the operator's start, the condition is not rewritten.
    let old = volume.status.as_ref().and_then(|status| status.conditions.iter().find(|found| found.type_ == LOCAL));
    let Some(group) = &view.group else { return old.cloned() };
    let facts = observe(volume, (view, group), attachment, stay, context).await;
    let moves_target = facts.should_move_target()
        && leader::steady(view).is_some()
        // The target may just have left this node, which Kubernetes does not consider dead yet.
        && !evacuate::has_dead_initiator(volume, context).await;
    if moves_target {
        context.ledger().stay(&name).moves_target = true;
        // The leader should follow without waiting for the back-off of an earlier transfer.
        context.transfers.forget(&name);
    }
    let Some(progress) = facts.progress() else { return old.cloned() };
    if moves_target || matches!(progress, Progress::TargetPending | Progress::LeaderPending) {
        context.agenda.wake_by(&name, Instant::now() + RECHECK);
    }
    let condition = progress.condition(&attachment.host);
    if progress.is_blocked() && old.is_none_or(|old| old.reason != condition.reason) {
        context.publish_event(volume, attachment.is_strict, "NotLocal", &condition.message).await;
    }
    Some(condition)
}

fn record_stay(volume: &CStorVolume, attachment: &Attachment, context: &Context) -> Stay {
    let (mut ledger, name) = (context.ledger(), volume.name_any());
    let stay = ledger.stay(&name);
    if let Some(due) = stay.record(Instant::now(), attachment.id, attachment.delay) {
        context.agenda.wake_by(&name, due);
    }
    stay.is_preferred = volume.spec.preferred_node.as_ref() == Some(&attachment.host);
    stay.moves_target = false;
    *stay
}

/// A failure is only logged, because it must not delay a repair.
async fn set_preferred_node(volume: &CStorVolume, host: &str, context: &Context) {
    let name = volume.name_any();
    let volumes: Api<CStorVolume> = api::namespaced(&context.client, &context.options.namespace);
    // The version proves that the attachment still exists.
    let metadata = json!({ "resourceVersion": volume.resource_version() });
    let patch = json!({ "metadata": metadata, "spec": { "preferredNode": host } });
    if let Err(error) = api::merge(&volumes, &name, &patch).await {
        tracing::info!(volume = name, %error, "cannot change the preferred node; will retry");
        context.agenda.wake_by(&name, Instant::now() + RECHECK);
        return;
    }
    if volume.spec.preferred_node.is_some() {
        context.ledger().stay(&name).record_change(Instant::now());
    }
    context.publish_event(volume, false, "FollowingPod", &format!("the preferred node is now {host}")).await;
}

async fn observe(
    volume: &CStorVolume,
    (view, group): (&View, &Group),
    attachment: &Attachment,
    stay: Stay,
    context: &Context,
) -> Facts {
    // With a standby this polls the pods, which must not delay the evacuation of a silent node.
    let is_endangered = context.agenda.is_endangered(&volume.name_any());
    let target_node = if is_endangered { None } else { locality::target_node(volume, context).await };
    let is_on = |pool: &str, host: &str| context.pool(pool).is_some_and(|pool| pool.spec.host_name == host);
    let has_replica = |host: &str| {
        let mut voters = view.replicas.iter().filter(|replica| !replica.is_witness() && group.is_voter(replica.id));
        voters.any(|replica| is_on(&replica.pool, host))
    };
    let site = |host: &str| match (host == attachment.host, has_replica(host)) {
        (true, _) => TargetSite::Local,
        (false, true) => TargetSite::BesideReplica,
        (false, false) => TargetSite::Apart,
    };
    let deployment = context.unpacked(&context.deployments, &objects::target_name(volume));
    Facts {
        stay,
        is_cordoned: is_cordoned(&attachment.node),
        may_move_replica: context.features.rebalance || attachment.is_strict,
        has_replica: has_replica(&attachment.host),
        has_leader: is_on(&group.pool, &attachment.host),
        target: target_node
            .and_then(|name| context.nodes.get(&ObjectRef::new(&name)))
            .map(|node| site(&host_of(&node))),
        attempt: deployment.map_or(Attempt::InFlight, |deployment| affinity::attempt(&deployment, attachment)),
    }
}
