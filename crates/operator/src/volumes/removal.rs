//! Deletes a replica's data and its object.

use ballast_api::control::VolumeRef;
use ballast_api::k8s::{CStorPool, CStorVolume, CStorVolumeReplica, labels};
use ballast_api::{PoolId, ReplicaId};
use ballast_kubeutil::finalizer;
use bytes::Bytes;
use kube::{Api, ResourceExt as _};
use serde_json::json;

use super::pool_calls::{ask_again, endpoint_of};
use crate::api;
use crate::context::Context;
use crate::error::Error;
use crate::ids::{pool_of, volume_id};
use crate::pending_deletion::PendingDeletion;

/// Deletes a replica that is in its group no more, or whose volume goes: its object begins to go, its blocks go now or when
/// its pool is back, then the object is let go.
pub(crate) async fn drop_replica(
    volume: &CStorVolume,
    replica: &CStorVolumeReplica,
    all: &[CStorVolumeReplica],
    context: &Context,
) -> Result<(), Error> {
    let id = volume_id(volume)?;
    let name = pool_of(replica);
    // First of all it is decided for good, in its object: a look that comes after an error in between must not take the replica
    // for a good one again, and a pool that is told later to delete it must not find it at work.
    let objects: Api<CStorVolumeReplica> = api::namespaced(&context.client, &context.options.namespace);
    if replica.metadata.deletion_timestamp.is_none() {
        api::delete(&objects, &replica.name_any()).await?;
    }
    // Another replica of the volume lives in this pool by now: this one's blocks went with its old devices.
    let succeeded = all.iter().any(|other| other.name_any() != replica.name_any() && pool_of(other) == name);
    let going = volume.metadata.deletion_timestamp.is_some();
    let formed = volume.status.as_ref().is_some_and(|status| status.formed);
    let number = replica.spec.replicaid.parse().unwrap_or(u64::MAX); // no number: no replica
    if let Some(pool) = context.pool(&name)
        && (!succeeded || going)
    {
        // A disk that was reverted holds one of this replica's predecessors, which has long left the group.
        let is_earlier = |held: &u64| {
            let has_object = all.iter().any(|other| other.spec.replicaid == held.to_string());
            *held != 0 && number != u64::MAX && !has_object && ReplicaId(*held).number() < ReplicaId(number).number()
        };
        let number =
            context.observations.replica(&name, id).map(|held| held.replica).filter(is_earlier).unwrap_or(number);
        // By its number: in its place there may be another one by now, of which the objects that were read know nothing.
        let (pool_id, unused) = (pool_bytes(replica), !formed && !going);
        let request = VolumeRef { volume: id.to_bytes(), pool: pool_id, replica: number, unused };
        let endpoint = endpoint_of(context, &name);
        let deleted = match &endpoint {
            Ok(endpoint) if context.observations.fresh(&name).is_some() => {
                context.processes.delete_replica(endpoint, request).await.map_err(Error::from)
            }
            _ => Err(Error::NotYet(String::from("the pool is not responding"))),
        };
        match deleted {
            Ok(()) => {
                if let Ok(endpoint) = &endpoint {
                    _ = ask_again(context, &name, endpoint).await;
                }
            }
            // Another pool is there: the replica went with its devices.
            Err(Error::Call(error)) if error.is(tonic::Code::FailedPrecondition) => {}
            // It holds data, so the volume's object is wrong. Nothing is given up because of that.
            Err(Error::Call(error)) if error.is(tonic::Code::PermissionDenied) => return Err(Error::Call(error)),
            Err(error) => {
                tracing::warn!(volume = volume.name_any(), pool = name, %error, "replica deletion deferred");
                note_pending(&pool, &PendingDeletion { volume: id, replica: number, unused }, context).await?;
            }
        }
    }
    if let Some(current) = objects.get_opt(&replica.name_any()).await? {
        finalizer::remove(&objects, &current, labels::REPLICA_FINALIZER).await?;
    }
    Ok(())
}

fn pool_bytes(replica: &CStorVolumeReplica) -> Bytes {
    replica.spec.pool_id.parse().map(|id: PoolId| id.to_bytes()).unwrap_or_default()
}

/// The pool frees the blocks when it is back.
async fn note_pending(pool: &CStorPool, deletion: &PendingDeletion, context: &Context) -> Result<(), Error> {
    let pools: Api<CStorPool> = Api::all(context.client.clone());
    let note = json!({ "metadata": { "annotations": { deletion.key(): deletion.value() } } });
    match api::merge(&pools, &pool.name_any(), &note).await {
        Err(error) if api::is_code(&error, 404) => Ok(()),
        other => Ok(other?),
    }
}
