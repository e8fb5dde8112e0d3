//! Deletes a replica's data and its object.

use std::sync::Arc;

use ballast_api::control::VolumeRef;
use ballast_api::k8s::{CStorPool, CStorVolume, CStorVolumeReplica, labels};
use ballast_api::{PoolId, ReplicaId};
use ballast_kubeutil::finalizer;
use bytes::Bytes;
use kube::{Api, ResourceExt as _};
use serde_json::json;

use super::pool_calls::{endpoint_of, refresh_pool};
use crate::api;
use crate::context::Context;
use crate::error::Error;
use crate::ids::{pool_of, volume_id};
use crate::pending_deletion::{PendingDeletion, pending_deletions};
use crate::retire::retire;

/// Deletes a replica that has left its group or whose volume is being deleted. Marks its object for
/// deletion, deletes its data and removes the finalizer. The pool controller takes over if
/// the pool is unreachable or the audit has not passed yet.
pub(crate) async fn delete_replica(
    volume: &CStorVolume,
    replica: &CStorVolumeReplica,
    all: &[CStorVolumeReplica],
    context: &Context,
) -> Result<(), Error> {
    let id = volume_id(volume)?;
    let name = pool_of(replica);
    // Commit to the deletion in the object first. A reconciliation after an error must not treat
    // the replica as valid again, and a deferred deletion must not hit a replica that is back in
    // use.
    let objects: Api<CStorVolumeReplica> = api::namespaced(&context.client, &context.options.namespace);
    if replica.metadata.deletion_timestamp.is_none() {
        api::delete(&objects, &replica.name_any()).await?;
    }
    // If a successor lives in the same pool, this replica's data was lost with the pool's old
    // devices.
    let has_successor = all.iter().any(|other| other.name_any() != replica.name_any() && pool_of(other) == name);
    let volume_deleted = volume.metadata.deletion_timestamp.is_some();
    let formed = volume.status.as_ref().is_some_and(|status| status.formed);
    let number = replica.spec.replicaid.parse().unwrap_or(u64::MAX); // a malformed id matches no replica
    if let Some(pool) = context.pool(&name)
        && (!has_successor || volume_deleted)
    {
        // A disk that was rolled back may hold a predecessor of this replica, which left the group
        // long ago.
        let is_predecessor = |held: &u64| {
            let has_object = all.iter().any(|other| other.spec.replicaid == held.to_string());
            *held != 0 && number != u64::MAX && !has_object && ReplicaId(*held).number() < ReplicaId(number).number()
        };
        let number =
            context.observations.replica(&name, id).map(|held| held.replica).filter(is_predecessor).unwrap_or(number);
        // Delete by Raft id: the pool may by now hold a newer replica that the objects in `all` do
        // not include.
        let (pool_id, unused) = (pool_bytes(replica), !formed && !volume_deleted);
        let request = VolumeRef { volume: id.to_bytes(), pool: pool_id, replica: number, unused };
        let endpoint = endpoint_of(context, &name);
        let deleted = match &endpoint {
            Ok(endpoint) if context.observations.fresh(&name).is_some() => {
                if formed && !volume_deleted {
                    retire(endpoint, id, request, context).await.map_err(Error::from)
                } else {
                    context.processes.delete_replica(endpoint, request).await.map_err(Error::from)
                }
            }
            _ => Err(Error::NotYet(String::from("the pool is not responding"))),
        };
        match deleted {
            Ok(()) => {
                if let Ok(endpoint) = &endpoint {
                    _ = refresh_pool(context, &name, endpoint).await;
                }
            }
            // The pool has a different id, so the replica was lost with the old devices.
            Err(Error::Call(error)) if error.is(tonic::Code::FailedPrecondition) => {}
            // The replica holds data, so the CStorVolume is out of date. Keep the replica.
            Err(Error::Call(error)) if error.is(tonic::Code::PermissionDenied) => return Err(Error::Call(error)),
            Err(error) => {
                tracing::warn!(volume = volume.name_any(), pool = name, %error, "replica deletion deferred");
                defer_deletion(&pool, &PendingDeletion { volume: id, replica: number, unused }, context).await?;
            }
        }
    }
    if let Some(current) = objects.get_opt(&replica.name_any()).await? {
        finalizer::remove(&objects, &current, labels::REPLICA_FINALIZER).await?;
    }
    Ok(())
}

/// The volume's former replicas that their pools hold back for an audit.
fn kept_replicas(volume: &CStorVolume, context: &Context) -> Vec<(Arc<CStorPool>, PendingDeletion)> {
    let mut kept = Vec::new();
    for pool in context.pools.state() {
        let is_kept = |pending: &PendingDeletion| volume_id(volume) == Ok(pending.volume) && pending.is_kept_by(&pool);
        kept.extend(pending_deletions(&pool).into_iter().filter(is_kept).map(|pending| (pool.clone(), pending)));
    }
    kept
}

/// Lets the pools delete those replicas, because the volume is being deleted.
pub(super) async fn release_kept_replicas(volume: &CStorVolume, context: &Context) -> Result<(), Error> {
    for (pool, pending) in kept_replicas(volume, context) {
        defer_deletion(&pool, &PendingDeletion { unused: false, ..pending }, context).await?;
    }
    Ok(())
}

fn pool_bytes(replica: &CStorVolumeReplica) -> Bytes {
    replica.spec.pool_id.parse().map(|id: PoolId| id.to_bytes()).unwrap_or_default()
}

/// Records a deletion on the CStorPool, to be carried out when the pool responds again.
async fn defer_deletion(pool: &CStorPool, deletion: &PendingDeletion, context: &Context) -> Result<(), Error> {
    let pools: Api<CStorPool> = Api::all(context.client.clone());
    let patch = json!({ "metadata": { "annotations": { deletion.key(): deletion.value() } } });
    match api::merge(&pools, &pool.name_any(), &patch).await {
        Err(error) if api::is_code(&error, 404) => Ok(()),
        other => Ok(other?),
    }
}
