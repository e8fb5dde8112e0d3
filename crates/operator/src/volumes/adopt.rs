//! Creates the objects of replicas that exist only in their pools, as after the loss of etcd.

use ballast_api::BLOCK_SIZE;
use ballast_api::k8s::records::{Record as _, Salvage};
use ballast_api::k8s::{CStorVolume, CStorVolumeReplica};
use ballast_planner::internal::lineage::{self, Roster, generation};
use ballast_planner::view::{Group, View};
use kube::api::{Patch, PatchParams};
use kube::{Api, ResourceExt as _};
use serde_json::json;

use super::objects;
use crate::api;
use crate::context::Context;
use crate::error::Error;
use crate::ids::volume_id;
use crate::pending_deletion::pending_deletions;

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
    let newest = lineage::newest(found.iter().map(|(_, _, replica)| replica));
    let newest = newest.ok_or_else(|| Error::NotYet(format!("no pool holds volume {id}")))?;
    // Names are unique, so no two objects can own one volume.
    if newest.name != name {
        return Err(Error::NotYet(format!("volume {id} can be adopted only under its name, {:?}", newest.name)));
    }
    let api: Api<CStorVolumeReplica> = api::namespaced(&context.client, &context.options.namespace);
    for member in &newest.members {
        let Some((pool, pool_id, _)) = found
            .iter()
            .find(|(_, pool, held)| pool.to_bytes() == member.pool && [0, member.replica].contains(&held.replica))
        else {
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

/// Records the members whose CStorVolumeReplica someone else has removed. Returns whether there were any.
///
/// The operator removes one only after it has deleted the replica, or has recorded that deletion on the pool.
pub(super) async fn record_missing_members(
    volume: &CStorVolume,
    view: &View,
    context: &Context,
) -> Result<bool, Error> {
    let id = volume_id(volume)?;
    let found = context.observations.replicas(id);
    let recorded = Roster {
        generation: Salvage::read(volume)?.map_or(0, |salvage| salvage.generation),
        ids: view.replicas.iter().map(|replica| replica.id).collect(),
    };
    // Without a member to vouch for the leader, a pool that does not respond may hold a later group.
    let all_respond = context.pools.state().iter().all(|pool| context.observations.fresh(&pool.name_any()).is_some());
    let leader =
        lineage::leader(found.iter().map(|(pool, status)| (pool, status)), |_| view.group.is_some() || all_respond);
    let leader = leader.filter(|(_, leader)| !recorded.supersedes(&Roster::voters(leader)));
    let group = leader.map(|(pool, leader)| Group::led_by(leader, pool.clone())).filter(Group::has_quorum);
    let Some(group) = group.filter(|group| !group.changing) else { return Ok(false) };
    let mut has_created = false;
    for (name, held) in
        found.iter().filter(|(_, held)| group.is_voter(held.replica) && !recorded.ids.contains(&held.replica))
    {
        // The cache may lack a deletion that was just recorded.
        let pool = api::get(&Api::all(context.client.clone()), name).await?;
        let (Some(pool), Some(observation)) = (pool, context.observations.fresh(name)) else { continue };
        if pending_deletions(&pool).iter().all(|pending| pending.volume != id) {
            let mut object = objects::replica(volume, (&pool, observation.id), held.replica, true);
            // An older copy of an object may have the name.
            if view.replicas.iter().any(|replica| replica.name == object.name_any()) {
                object.metadata.name =
                    Some(format!("{}-{}", object.name_any(), ballast_api::ReplicaId(held.replica).number()));
            }
            has_created |= api::create(&context.own(), &object).await?;
        }
    }
    Ok(has_created)
}
