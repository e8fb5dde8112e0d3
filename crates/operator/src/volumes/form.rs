//! Creates a volume: selects pools, creates the replicas and their objects, and forms the Raft
//! group.
//!
//! ```text
//! record lastReplicaID -> create CStorVolumeReplicas -> CreateReplica -> FormGroup -> record formed
//! ```
//!
//! No target exists until `formed` is recorded, so no data has been written. A partly created
//! volume may therefore be deleted and recreated under new ids. The pools enforce this
//! independently of the objects, which may come from an old etcd backup: they refuse such a
//! deletion for a replica that a target has opened.

use ballast_api::control::{CreateReplicaRequest, FormGroupRequest, Member, SnapshotRef, VolumeRef};
use ballast_api::k8s::records::{ADOPT, Origin, Placement, Record as _};
use ballast_api::k8s::{CStorPool, CStorVolume, CStorVolumeReplica};
use ballast_api::{PoolId, VolumeId};
use ballast_planner::layout::{Pool, Purpose};
use kube::{Api, ResourceExt as _};
use serde_json::json;

use super::capacity::blocks;
use super::pool_calls::{endpoint_of, ensure_peers_known, refresh_pool};
use super::{adopt, objects, origin, placement, removal};
use crate::api;
use crate::context::Context;
use crate::error::Error;
use crate::ids::{pool_of, volume_id};
use crate::layout::{claim_of, rules_of};
use crate::pending_deletion::pending_deletions;

/// Runs the remaining steps up to and including the formation of the Raft group.
pub(crate) async fn form(
    volumes: &Api<CStorVolume>,
    volume: &mut CStorVolume,
    replicas: &mut Vec<CStorVolumeReplica>,
    context: &Context,
) -> Result<(), Error> {
    if volume.annotations().contains_key(ADOPT) {
        return adopt::adopt(volumes, volume, replicas, context).await;
    }
    check_for_existing_data(volume, context)?;
    discard_if_unusable(volume, replicas, context).await?;
    let chosen = missing_founders(volume, replicas, context).await?;
    if !chosen.is_empty() {
        let first = allocate_ids(volumes, volume, chosen.len(), context).await?;
        let api: Api<CStorVolumeReplica> = api::namespaced(&context.client, &context.options.namespace);
        for ((pool, pool_id), id) in chosen.iter().zip(first..) {
            let replica = objects::replica(volume, (pool, *pool_id), id, true);
            if !api::create(&api, &replica).await? {
                return Err(Error::NotYet(format!("{} already exists; retrying", replica.name_any())));
            }
            replicas.push(replica);
        }
    }
    create_group(volume, replicas, context).await?;
    record_formed(volumes, volume).await
}

/// Pools for the founding replicas that have no object yet.
async fn missing_founders(
    volume: &CStorVolume,
    replicas: &[CStorVolumeReplica],
    context: &Context,
) -> Result<Vec<(CStorPool, PoolId)>, Error> {
    let missing = usize::try_from(volume.spec.replication_factor).unwrap_or(0).saturating_sub(replicas.len());
    claim_of(volume)?;
    rules_of(volume)?;
    let subject = placement::founding(volume, replicas);
    let no_pools = |shortage| Error::NotYet(placement::explain(&shortage));
    let Some(origin) = Origin::read(volume)? else {
        let listed = Placement::read(volume)?.unwrap_or_default().pools;
        let is_listed = |pool: &Pool| listed.is_empty() || listed.contains(&pool.name);
        return placement::choose(&subject, missing, Purpose::Data, is_listed, context).map_err(no_pools);
    };
    // A clone may have fewer founders than replicas, and their group may exist already.
    if !replicas.is_empty() {
        return Ok(Vec::new());
    }
    let mut holders = origin::holders(&origin, context).await?;
    holders.retain(|name| context.pool(name).is_some_and(|pool| pool.metadata.deletion_timestamp.is_none()));
    let count = missing.min(holders.len().max(1));
    placement::choose(&subject, count, Purpose::Clone, |pool| holders.contains(&pool.name), context).map_err(no_pools)
}

/// Refuses to create a volume that already has data, or whose name belongs to an orphaned volume.
/// The user expects that data, and a blank disk under the same iSCSI name would be formatted.
fn check_for_existing_data(volume: &CStorVolume, context: &Context) -> Result<(), Error> {
    let (name, id) = (volume.name_any(), volume_id(volume)?);
    for pool in context.pools.state() {
        let Some(observation) = context.observations.fresh(&pool.name_any()) else {
            let has_address = pool.status.as_ref().is_some_and(|status| status.endpoint.is_some());
            if has_address && context.observations.outage(&pool.name_any()).is_none() {
                return Err(Error::NotYet(format!("pool {} has not reported its replicas yet", pool.name_any())));
            }
            continue;
        };
        // A nonzero epoch shows that a target has opened the volume, which happens only after
        // `formed` is recorded.
        let own = observation.status.replicas.iter().find(|replica| replica.volume[..] == id.as_bytes()[..]);
        if own.is_some_and(|replica| replica.epoch > 0) {
            return Err(Error::NotYet(format!(
                "pool {} holds data of this volume that is newer than its Kubernetes objects. Restore a more \
                 recent etcd backup",
                pool.name_any()
            )));
        }
        let others = observation.status.replicas.iter().filter(|replica| replica.name == name);
        let others = others.filter_map(|replica| VolumeId::from_slice(&replica.volume).ok());
        let deletions = pending_deletions(&pool);
        let is_kept = |other: &VolumeId| *other != id && !deletions.iter().any(|pending| pending.volume == *other);
        if let Some(other) = others.into_iter().find(is_kept) {
            return Err(Error::NotYet(format!(
                "pool {} holds data of another volume with this name ({other}), whose CStorVolume no longer \
                 exists. To use that data, set the annotation {ADOPT}={other}. To start with an empty volume, \
                 delete the data first, as described in the OrphanedReplicas condition of each CStorPool",
                pool.name_any()
            )));
        }
    }
    Ok(())
}

/// Deletes all founding replicas if any of them is unusable or being deleted. If a new group reused
/// some of the old ids, a returning member of the old group could take it over.
async fn discard_if_unusable(
    volume: &CStorVolume,
    replicas: &mut Vec<CStorVolumeReplica>,
    context: &Context,
) -> Result<(), Error> {
    let (id, origin) = (volume_id(volume)?, Origin::read(volume)?);
    let mut without_origin = Vec::new();
    for replica in replicas.iter() {
        let pool = pool_of(replica);
        let absent = context.observations.fresh(&pool).is_some() && context.observations.replica(&pool, id).is_none();
        if absent
            && let Some(origin) = &origin
            && origin::holds(&pool, origin, context).await == Some(false)
        {
            without_origin.push(pool);
        }
    }
    let usable = |replica: &CStorVolumeReplica| {
        let pool = pool_of(replica);
        let replaced = context
            .observations
            .fresh(&pool)
            .is_some_and(|observation| observation.id.to_string() != replica.spec.pool_id);
        let unresponsive = context.observations.outage(&pool).is_some();
        let gone = context.pool(&pool).is_none_or(|pool| pool.metadata.deletion_timestamp.is_some());
        let cannot_clone = without_origin.contains(&pool);
        replica.metadata.deletion_timestamp.is_none() && !replaced && !unresponsive && !gone && !cannot_clone
    };
    if replicas.iter().all(usable) {
        return Ok(());
    }
    // Delete the reachable replicas first: if one holds data, its pool refuses and the loop stops.
    let (reachable, unusable): (Vec<_>, Vec<_>) = replicas.drain(..).partition(usable);
    let all = [reachable, unusable].concat();
    for replica in &all {
        removal::delete_replica(volume, replica, &all, context).await?;
    }
    Ok(())
}

/// Raises `status.lastReplicaID` by `count` and returns the first of the new ids.
pub(crate) async fn allocate_ids(
    volumes: &Api<CStorVolume>,
    volume: &mut CStorVolume,
    count: usize,
    context: &Context,
) -> Result<u64, Error> {
    // Read from the API server, because a stale cache could allocate an id twice. After an etcd
    // restore that object is stale too, so the ids that the pools report also count.
    let fresh = volumes.get_status(&volume.name_any()).await?;
    let recorded = fresh.status.as_ref().map_or(0, |status| status.last_replica_id);
    let last = recorded.max(i64::try_from(context.observations.highest_replica(volume_id(volume)?)).unwrap_or(0));
    let next = last + i64::try_from(count).unwrap_or(0);
    // The size is fixed with the first ids, so that all founding replicas get the same size even if
    // the spec is edited meanwhile.
    let fixed = fresh.status.as_ref().map(|status| status.capacity.clone()).filter(|_| recorded > 0);
    let capacity = fixed.filter(|capacity| !capacity.is_empty()).unwrap_or_else(|| fresh.spec.capacity.clone());
    let patch = json!({
        "metadata": { "resourceVersion": fresh.resource_version() },
        "status": { "lastReplicaID": next, "capacity": capacity },
    });
    volumes
        .patch_status(&volume.name_any(), &kube::api::PatchParams::default(), &kube::api::Patch::Merge(&patch))
        .await?;
    let status = volume.status.get_or_insert_default();
    (status.last_replica_id, status.capacity) = (next, capacity);
    Ok(u64::try_from(last).unwrap_or(0) + 1)
}

async fn record_formed(volumes: &Api<CStorVolume>, volume: &mut CStorVolume) -> Result<(), Error> {
    let patch = json!({ "status": { "formed": true } });
    volumes
        .patch_status(&volume.name_any(), &kube::api::PatchParams::default(), &kube::api::Patch::Merge(&patch))
        .await?;
    volume.status.get_or_insert_default().formed = true;
    Ok(())
}

/// Creates the founding replicas in their pools and forms their Raft group.
async fn create_group(volume: &CStorVolume, replicas: &[CStorVolumeReplica], context: &Context) -> Result<(), Error> {
    let id = volume_id(volume)?;
    let blocks = blocks(volume)?;
    let origin = Origin::read(volume)?
        .map(|origin| SnapshotRef { volume: origin.volume.to_bytes(), snapshot: origin.snapshot.to_bytes() });
    let mut members = Vec::new();
    for replica in replicas {
        let pool: PoolId =
            replica.spec.pool_id.parse().map_err(|_| {
                Error::NotYet(format!("the pool of replica {} has not responded yet", replica.name_any()))
            })?;
        let number = replica
            .spec
            .replicaid
            .parse::<u64>()
            .map_err(|_| Error::NotYet(format!("spec.replicaid of {} is not a number", replica.name_any())))?;
        members.push((
            pool_of(replica),
            endpoint_of(context, &pool_of(replica))?,
            Member { replica: number, pool: pool.to_bytes() },
        ));
    }
    members.sort_by_key(|(_, _, member)| member.replica);
    let group: Vec<Member> = members.iter().map(|(_, _, member)| member.clone()).collect();
    let creations = members.iter().map(async |(pool, endpoint, member)| {
        ensure_peers_known(context, pool, endpoint, &group).await?;
        let request = CreateReplicaRequest {
            volume: id.to_bytes(),
            name: volume.name_any(),
            blocks,
            replica: member.replica,
            members: group.clone(),
            pool: member.pool.clone(),
            origin: origin.clone(),
        };
        match context.processes.create_replica(endpoint, request.clone()).await {
            // Left over from an earlier attempt with other members; it was never written to.
            Err(error) if error.is(tonic::Code::AlreadyExists) => {
                let volume = id.to_bytes();
                let old = VolumeRef { volume, pool: member.pool.clone(), replica: 0, unused: true };
                context.processes.delete_replica(endpoint, old).await?;
                context.processes.create_replica(endpoint, request).await?;
            }
            other => other?,
        }
        Ok::<(), Error>(())
    });
    for result in futures_util::future::join_all(creations).await {
        result?;
    }
    // The member that forms the group usually becomes its leader. Pick the member on the target's
    // preferred node, or else spread the leaders by volume id.
    let is_preferred = |pool: &str| {
        context.pool(pool).is_some_and(|pool| volume.spec.preferred_node.as_ref() == Some(&pool.spec.host_name))
    };
    let preferred = members.iter().position(|(pool, _, _)| is_preferred(pool));
    let first = preferred.unwrap_or(usize::from(id.as_bytes()[15]) % members.len().max(1));
    let Some((_, endpoint, member)) = members.get(first) else {
        return Err(Error::NotYet(String::from("spec.replicationFactor must be at least 1")));
    };
    let request = FormGroupRequest { volume: id.to_bytes(), members: group, pool: member.pool.clone() };
    context.processes.form_group(endpoint, request).await?;
    for (pool, endpoint, _) in &members {
        _ = refresh_pool(context, pool, endpoint).await;
    }
    Ok(())
}
