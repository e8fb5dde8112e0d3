//! Finalizes the replica objects of a pool that no volume controller handles any more.

use ballast_api::k8s::{CStorVolume, CStorVolumeReplica, labels};
use ballast_kubeutil::finalizer;
use kube::{Api, ResourceExt as _};

use crate::api;
use crate::context::Context;
use crate::error::Error;

/// Removes the finalizer of each terminating CStorVolumeReplica in `pool` whose CStorVolume is gone,
/// because no other controller would. The data stays in the pool, which reports it as orphaned.
pub(super) async fn finalize_ownerless(pool: &str, context: &Context) -> Result<(), Error> {
    let owner = |replica: &CStorVolumeReplica| replica.owner_references().first().cloned();
    let is_known = |name: &str, uid: &str| {
        context.cached(&context.volumes, name).is_some_and(|volume| volume.uid().as_deref() == Some(uid))
    };
    let terminating = context.replicas_in(pool).into_iter().filter(|replica| replica.summary.is_terminating);
    let terminating: Vec<_> = terminating.filter_map(|replica| replica.try_unpack()).collect();
    for replica in terminating {
        let Some(owner) = owner(&replica).filter(|owner| !is_known(&owner.name, &owner.uid)) else {
            continue;
        };
        // The watch cache may be stale.
        let volumes: Api<CStorVolume> = api::namespaced(&context.client, &context.options.namespace);
        if volumes.get_opt(&owner.name).await?.is_none_or(|volume| volume.uid().as_deref() != Some(&owner.uid)) {
            let objects: Api<CStorVolumeReplica> = api::namespaced(&context.client, &context.options.namespace);
            finalizer::remove(&objects, &*replica, labels::REPLICA_FINALIZER).await?;
        }
    }
    Ok(())
}
