//! Creates the objects of a volume that exists only in its pools, as after the loss of etcd.

use ballast_api::BLOCK_SIZE;
use ballast_api::k8s::{CStorVolume, CStorVolumeReplica};
use ballast_planner::internal::salvage::generation;
use kube::api::{Patch, PatchParams};
use kube::{Api, ResourceExt as _};
use serde_json::json;

use super::objects;
use crate::api;
use crate::context::Context;
use crate::error::Error;
use crate::ids::volume_id;

/// Writes a CStorVolumeReplica for each member that is found. No pool is changed.
pub(super) async fn adopt(
    volumes: &Api<CStorVolume>,
    volume: &mut CStorVolume,
    replicas: &mut Vec<CStorVolumeReplica>,
    context: &Context,
) -> Result<(), Error> {
    let (id, name) = (volume_id(volume)?, volume.name_any());
    let mut found = Vec::new();
    for pool in context.pools.state() {
        // An unresponsive pool may hold a later membership or salvage.
        let observation = context
            .observations
            .fresh(&pool.name_any())
            .ok_or_else(|| Error::NotYet(format!("adoption is waiting for pool {}", pool.name_any())))?;
        found.extend(context.observations.replica(&pool.name_any(), id).map(|replica| (pool, observation.id, replica)));
    }
    let newest =
        found.iter().map(|(_, _, replica)| replica).max_by_key(|replica| (generation(replica), replica.applied_index));
    let newest = newest.ok_or_else(|| Error::NotYet(format!("no pool holds volume {id}")))?;
    // Names are unique, so no two objects can own one volume.
    if newest.name != name {
        return Err(Error::NotYet(format!("volume {id} can be adopted only under its name, {:?}", newest.name)));
    }
    let api: Api<CStorVolumeReplica> = api::namespaced(&context.client, &context.options.namespace);
    for member in &newest.members {
        let Some((pool, pool_id, _)) = found.iter().find(|(_, pool, _)| pool.to_bytes() == member.pool) else {
            continue;
        };
        let object = objects::replica(volume, (pool, *pool_id), member.replica, true);
        if api::create(&api, &object).await? {
            replicas.push(object);
        }
    }
    let bytes = found.iter().map(|(_, _, replica)| (generation(replica), replica.blocks)).max().unwrap_or_default().1
        * BLOCK_SIZE as u64;
    let status = json!({ "formed": true, "lastReplicaID": context.observations.highest_replica(id), "capacity": bytes.to_string() });
    *volume = volumes.patch_status(&name, &PatchParams::default(), &Patch::Merge(json!({ "status": status }))).await?;
    context.publish_event(volume, false, "Adopted", &format!("found {} members of volume {id}", replicas.len())).await;
    Ok(())
}
