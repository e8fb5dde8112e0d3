//! Carries out one [`Step`] of the planner.

use ballast_api::control::{
    AddLearnerRequest, ChangeVotersRequest, CreateReplicaRequest, GrowVolumeRequest, Member, RemoveLearnerRequest,
};
use ballast_api::k8s::{CStorPool, CStorVolume, CStorVolumeReplica};
use ballast_api::{PoolId, ReplicaId};
use ballast_planner::repair::{Role, free_a_pool};
use ballast_planner::step::Step;
use ballast_planner::view::{Replica, State, View};
use kube::{Api, ResourceExt as _};
use serde_json::json;

use super::capacity::wanted_blocks;
use super::form::{choose, choose_witness, give_ids};
use super::objects;
use super::pool_calls::{ask_again, endpoint_of, introduce, leader};
use super::removal::drop_replica;
use crate::api;
use crate::context::{Context, is_closed};
use crate::error::Error;
use crate::ids::{pool_of, volume_id};

/// Takes the step.
pub(crate) async fn take(
    volumes: &Api<CStorVolume>,
    volume: &mut CStorVolume,
    seen: &View,
    replicas: &[CStorVolumeReplica],
    step: &Step,
    context: &Context,
) -> Result<(), Error> {
    match step {
        Step::AddReplica => match choose(volume, replicas, 1, context) {
            Ok(chosen) => add(volumes, volume, replicas, chosen.first(), Role::Data, context).await,
            Err(error @ Error::Place(_)) => {
                let voters = free_a_pool(seen, |witness| can_hold_data(witness, seen, context)).ok_or(error)?;
                change_voters(volume, seen, &voters, context).await
            }
            Err(error) => Err(error),
        },
        Step::Join { replica } => join(volume, seen, replicas, *replica, context).await,
        Step::ChangeVoters { voters } => change_voters(volume, seen, voters, context).await,
        Step::RemoveLearner { replica } => {
            let (endpoint, pool) = leader(seen, context)?;
            let volume = volume_id(volume)?.to_bytes();
            context
                .processes
                .remove_learner(&endpoint, RemoveLearnerRequest { volume, pool, replica: *replica })
                .await?;
            refresh_leader(seen, context).await
        }
        Step::Drop { replica } => {
            let id = replica.to_string();
            match replicas.iter().find(|object| object.spec.replicaid == id) {
                Some(object) => drop_replica(volume, object, replicas, context).await,
                None => Ok(()),
            }
        }
    }
}

/// Whether the witness's pool is open and has space for the volume's largest replica.
fn can_hold_data(witness: &Replica, view: &View, context: &Context) -> bool {
    let Some(status) = context.observations.fresh(&witness.pool).map(|observed| observed.status) else { return false };
    let is_too_large =
        |replica: &Replica| matches!(replica.state, State::Here { allocated, .. } if allocated > status.free_bytes);
    let is_open = context.pool(&witness.pool).is_some_and(|pool| !is_closed(&pool));
    is_open && !status.read_only && !view.replicas.iter().any(is_too_large)
}

/// Writes the object of a witness, if a pool is free and all pools support it.
pub(crate) async fn add_witness(
    volumes: &Api<CStorVolume>,
    volume: &mut CStorVolume,
    replicas: &[CStorVolumeReplica],
    context: &Context,
) -> Result<(), Error> {
    add(volumes, volume, replicas, choose_witness(volume, replicas, context).as_ref(), Role::Witness, context).await
}

async fn change_voters(volume: &CStorVolume, seen: &View, voters: &[u64], context: &Context) -> Result<(), Error> {
    let (endpoint, pool) = leader(seen, context)?;
    let note = format!("changing the voters to replicas {voters:?}");
    context.publish_event(volume, false, "ChangingReplicas", &note).await;
    let request = ChangeVotersRequest { volume: volume_id(volume)?.to_bytes(), pool, voters: voters.to_vec() };
    context.processes.change_voters(&endpoint, request).await?;
    refresh_leader(seen, context).await
}

/// Makes the volume as large as its object says. Some text: why it is not so, or not yet.
pub(crate) async fn grow(
    volumes: &Api<CStorVolume>,
    volume: &CStorVolume,
    seen: &View,
    context: &Context,
) -> Result<Option<String>, Error> {
    let Some(group) = &seen.group else { return Ok(None) };
    let wanted = match wanted_blocks(volume) {
        Ok(wanted) => wanted,
        Err(error) => return Ok(Some(error.to_string())),
    };
    if wanted < group.blocks {
        let text = "spec.capacity is less than the current size; a volume cannot be shrunk, because data would be lost";
        return Ok(Some(text.to_owned()));
    }
    if wanted == group.blocks {
        return Ok(None);
    }
    // It cannot be taken back, so nothing is done by what was only watched.
    let fresh = volumes.get(&volume.name_any()).await?;
    if fresh.spec.capacity != volume.spec.capacity {
        return Ok(Some(String::from("spec.capacity changed again")));
    }
    let (endpoint, pool) = leader(seen, context)?;
    context.publish_event(volume, false, "Growing", &format!("expanding the volume to {}", volume.spec.capacity)).await;
    let request = GrowVolumeRequest { volume: volume_id(volume)?.to_bytes(), pool, blocks: wanted };
    context.processes.grow_volume(&endpoint, request).await?;
    refresh_leader(seen, context).await?;
    Ok(Some(String::from("sending the new size to the target")))
}

async fn refresh_leader(seen: &View, context: &Context) -> Result<(), Error> {
    if let Some(group) = &seen.group {
        // What it does not say now, it says later.
        _ = ask_again(context, &group.pool, &endpoint_of(context, &group.pool)?).await;
    }
    Ok(())
}

/// Writes the object of one more replica.
async fn add(
    volumes: &Api<CStorVolume>,
    volume: &mut CStorVolume,
    replicas: &[CStorVolumeReplica],
    chosen: Option<&(CStorPool, PoolId)>,
    role: Role,
    context: &Context,
) -> Result<(), Error> {
    let Some((pool, pool_id)) = chosen else { return Ok(()) };
    let id = role.replica_id(give_ids(volumes, volume, 1, context).await?).0;
    let mut replica = objects::replica(volume, (pool, *pool_id), id, false);
    // The name may still be that of the replica which this pool has lost.
    if replicas.iter().any(|other| pool_of(other) == pool.name_any()) {
        replica.metadata.name = Some(format!("{}-{id}", replica.name_any()));
    }
    let api: Api<CStorVolumeReplica> = api::namespaced(&context.client, &context.options.namespace);
    if !api::create(&api, &replica).await? {
        return Err(Error::NotYet(format!("{} already exists; retrying", replica.name_any())));
    }
    let kind = if ReplicaId(id).is_witness() { "witness" } else { "replica" };
    let note = format!("creating {kind} {id} in pool {}", pool.name_any());
    context.publish_event(volume, false, "AddingReplica", &note).await;
    Ok(())
}

/// Makes the replica in its pool, if it is not there, and lets the leader fill it.
async fn join(
    volume: &CStorVolume,
    seen: &View,
    replicas: &[CStorVolumeReplica],
    id: u64,
    context: &Context,
) -> Result<(), Error> {
    let Some(replica) = seen.replicas.iter().find(|replica| replica.id == id) else { return Ok(()) };
    let Some(object) = replicas.iter().find(|object| object.name_any() == replica.name) else { return Ok(()) };
    let Some(pool) = replica.pool_id else { return Ok(()) };
    let endpoint = endpoint_of(context, &replica.pool)?;
    let member = Member { replica: id, pool: pool.to_bytes() };
    if replica.state == State::Absent {
        let api: Api<CStorVolumeReplica> = api::namespaced(&context.client, &context.options.namespace);
        let patch = json!({ "metadata": { "resourceVersion": object.resource_version() }, "status": { "made": true } });
        api.patch_status(&replica.name, &kube::api::PatchParams::default(), &kube::api::Patch::Merge(&patch)).await?;
        introduce(context, &replica.pool, &endpoint, std::slice::from_ref(&member)).await?;
        let request = CreateReplicaRequest {
            volume: volume_id(volume)?.to_bytes(),
            name: volume.name_any(),
            // As large as the group is: what shall become of it comes through the log.
            blocks: seen.group.as_ref().map_or(0, |group| group.blocks),
            replica: id,
            members: Vec::new(),
            pool: pool.to_bytes(),
            origin: None,
        };
        context.processes.create_replica(&endpoint, request).await?;
        _ = ask_again(context, &replica.pool, &endpoint).await;
    }
    let (leads, leader_pool) = leader(seen, context)?;
    if let Some(group) = &seen.group {
        introduce(context, &group.pool, &leads, std::slice::from_ref(&member)).await?;
    }
    let request = AddLearnerRequest { volume: volume_id(volume)?.to_bytes(), pool: leader_pool, member: Some(member) };
    context.processes.add_learner(&leads, request).await?;
    refresh_leader(seen, context).await
}
