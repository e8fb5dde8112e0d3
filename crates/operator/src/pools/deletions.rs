//! Carries out the replica deletions that are recorded on a CStorPool.

use std::time::Duration;

use ballast_api::control::VolumeRef;
use ballast_api::k8s::records::DISCARD_REFUSED;
use ballast_api::k8s::{CStorPool, CStorVolumeReplica, labels};
use ballast_api::{PoolId, VolumeId};
use ballast_planner::internal::lineage;
use ballast_planner::internal::removal::{Needed, check_discard};
use ballast_planner::view::Group;
use futures_util::{StreamExt as _, stream};
use kube::{Api, ResourceExt as _};
use serde_json::json;
use tonic::Code;

use crate::api;
use crate::context::Context;
use crate::pending_deletion::{KEPT, PendingDeletion, pending_deletions};
use crate::retire::retire;
use crate::volumes::orphans;

/// The pool's next poll waits for the retirements. One that takes longer continues in the pool.
const RETIREMENT_WAIT: Duration = Duration::from_secs(3);
const PARALLEL_RETIREMENTS: usize = 16;

/// Whether the operator recorded the deletion, for a volume that still exists in its object or in other pools.
fn needs_audit(pool: &CStorPool, pending: &PendingDeletion, context: &Context) -> bool {
    if pending.is_kept_by(pool) {
        return true;
    }
    pending.replica != 0 && !pending.unused && (is_live(pending.volume, context) || is_orphan(pending.volume, context))
}

fn has_no_deletion(pool: &CStorPool, volume: VolumeId) -> bool {
    pending_deletions(pool).iter().all(|pending| pending.volume != volume)
}

/// Whether the volume has no object, and a replica that nobody has asked to delete. That one may be down or lost.
fn is_orphan(volume: VolumeId, context: &Context) -> bool {
    let responding = context.observations.replicas(volume).into_iter().map(|(pool, _)| pool);
    let mut holders = responding.chain(orphans::recorded_pools(volume, context).into_iter().flatten());
    context.volumes_with_id(volume).is_empty()
        && holders.any(|pool| context.pool(&pool).is_none_or(|pool| has_no_deletion(&pool, volume)))
}

/// Whether only a member's pool that does not respond could show that the volume is an orphan.
fn may_be_orphan(pool: &CStorPool, pending: &PendingDeletion, context: &Context) -> bool {
    let held = context.observations.replica(&pool.name_any(), pending.volume).filter(|_| pending.replica != 0);
    let members = held.map(|held| held.members).unwrap_or_default();
    let is_silent_member = |other: &CStorPool| {
        let id = other.status.as_ref().and_then(|status| status.pool_id.as_ref()?.parse::<PoolId>().ok());
        id.is_some_and(|id| members.iter().any(|member| member.pool == id.to_bytes()))
            && context.observations.fresh(&other.name_any()).is_none()
    };
    context.volumes_with_id(pending.volume).is_empty()
        && context.pools.state().iter().any(|other| is_silent_member(other) && has_no_deletion(other, pending.volume))
}

/// Checks an administrator's request to delete the replica of a volume that exists. It may be out of date.
fn check_request(pool: &CStorPool, id: PoolId, pending: &PendingDeletion, context: &Context) -> Result<(), Needed> {
    let held = context.observations.replica(&pool.name_any(), pending.volume);
    let Some(held) = held.filter(|_| pending.replica == 0 && is_live(pending.volume, context)) else { return Ok(()) };
    let found = context.observations.replicas(pending.volume);
    let leader = lineage::leader(found.iter().map(|(pool, status)| (pool, status)), |_| true);
    check_discard(&held, id.as_bytes(), leader.map(|(pool, leader)| Group::led_by(leader, pool.clone())).as_ref())
}

fn is_live(volume: VolumeId, context: &Context) -> bool {
    context.volumes_with_id(volume).iter().any(|volume| volume.metadata.deletion_timestamp.is_none())
}

/// Whether the replica is a voter that has its CStorVolumeReplica again.
async fn is_revoked(pending: &PendingDeletion, context: &Context) -> bool {
    let found = context.observations.replicas(pending.volume);
    let Some(((), leader)) = lineage::leader(found.iter().map(|(_, status)| ((), status)), |_| true) else {
        return false;
    };
    let is_record = |object: &CStorVolumeReplica| {
        object.labels().get(labels::CSTOR_VOLUME) == Some(&leader.name)
            && object.spec.replicaid == pending.replica.to_string()
            && object.metadata.deletion_timestamp.is_none()
    };
    let is_voter = leader.members.iter().any(|member| member.voter && member.replica == pending.replica);
    if !is_voter || !is_live(pending.volume, context) {
        return false;
    }
    let Some(cached) = context
        .replicas_of(&leader.name)
        .iter()
        .filter_map(|replica| replica.try_unpack())
        .find(|object| is_record(object))
    else {
        return false;
    };
    // The cache may still have the object that was dropped.
    let objects: Api<CStorVolumeReplica> = api::namespaced(&context.client, &context.options.namespace);
    objects.get(&cached.name_any()).await.is_ok_and(|object| is_record(&object))
}

/// Whether the pool must not be deleted yet. A pool that has been down since its replicas were replaced may be.
pub(super) fn awaits_audit(pool: &CStorPool, context: &Context) -> bool {
    let responds = context.observations.fresh(&pool.name_any()).is_some();
    pending_deletions(pool)
        .iter()
        .any(|pending| pending.is_kept_by(pool) || (responds && needs_audit(pool, pending, context)))
}

pub(super) async fn carry_out(pool: &CStorPool, context: &Context, endpoint: &str, id: PoolId) {
    let mut all = pending_deletions(pool);
    // The volume's controller has yet to decide whether its data stays.
    all.retain(|pending| context.volumes_with_id(pending.volume).is_empty() || is_live(pending.volume, context));
    let (audited, plain): (Vec<_>, Vec<_>) = all.into_iter().partition(|pending| needs_audit(pool, pending, context));
    for pending in plain.into_iter().filter(|pending| !may_be_orphan(pool, pending, context)) {
        delete(pool, context, (endpoint, id), pending).await;
    }
    let retirements = stream::iter(audited)
        .for_each_concurrent(PARALLEL_RETIREMENTS, |pending| delete(pool, context, (endpoint, id), pending));
    _ = tokio::time::timeout(RETIREMENT_WAIT, retirements).await;
}

async fn delete(pool: &CStorPool, context: &Context, (endpoint, id): (&str, PoolId), pending: PendingDeletion) {
    let (name, PendingDeletion { volume, replica, unused }) = (pool.name_any(), pending);
    let request = VolumeRef { volume: volume.to_bytes(), pool: id.to_bytes(), replica, unused };
    let mut annotations = json!({});
    let deleted = if is_revoked(&pending, context).await {
        Ok(())
    } else if let Err(needed) = check_request(pool, id, &pending, context) {
        // The request is withdrawn, so that it cannot take effect later.
        let note = format!("the replica of volume {volume} was not deleted: {needed}");
        context.publish_event(pool, true, "DiscardRefused", &note).await;
        annotations[DISCARD_REFUSED] = json!(note);
        Ok(())
    } else if needs_audit(pool, &pending, context) {
        retire(endpoint, volume, request, context).await
    } else {
        context.processes.delete_replica(endpoint, request).await
    };
    let annotation = match deleted {
        Ok(()) => None,
        Err(error) if error.is(Code::Aborted) => Some(KEPT),
        Err(error) if error.is(Code::DataLoss) || pending.is_kept_by(pool) => {
            let command = format!("kubectl annotate csp {name} {}{volume}=true", labels::PENDING_DELETION);
            let note = format!("volume {volume}: {error}. To discard the replica, run `{command}`");
            context.publish_event(pool, true, "ReplicaKept", &note).await;
            Some(KEPT)
        }
        Err(error) => return tracing::warn!(pool = name, %volume, %error, "cannot delete a replica; will retry"),
    };
    if annotation.is_none() || !pending.is_kept_by(pool) {
        let pools: Api<CStorPool> = Api::all(context.client.clone());
        annotations[pending.key()] = json!(annotation);
        let patch = json!({ "metadata": { "annotations": annotations } });
        if let Err(error) = api::merge(&pools, &name, &patch).await {
            tracing::warn!(pool = name, %volume, %error, "cannot record a deletion; will retry");
        }
    }
}
