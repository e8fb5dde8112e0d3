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
use super::form::{allocate_ids, choose_pools, choose_witness};
use super::objects;
use super::pool_calls::{endpoint_of, ensure_peers_known, leader, refresh_pool};
use super::removal::delete_replica;
use crate::api;
use crate::context::{Context, is_unschedulable};
use crate::error::Error;
use crate::ids::{pool_of, volume_id};

/// Executes `step`.
pub(crate) async fn execute(
    volumes: &Api<CStorVolume>,
    volume: &mut CStorVolume,
    view: &View,
    replicas: &[CStorVolumeReplica],
    step: &Step,
    context: &Context,
) -> Result<(), Error> {
    match step {
        Step::AddReplica => match choose_pools(volume, replicas, 1, context) {
            Ok(chosen) => add_member(volumes, volume, replicas, chosen.first(), Role::Data, context).await,
            Err(error @ Error::Place(_)) => {
                let voters = free_a_pool(view, |witness| can_hold_data(witness, view, context)).ok_or(error)?;
                change_voters(volume, view, &voters, context).await
            }
            Err(error) => Err(error),
        },
        Step::Join { replica } => join(volume, view, replicas, *replica, context).await,
        Step::ChangeVoters { voters } => change_voters(volume, view, voters, context).await,
        Step::RemoveLearner { replica } => {
            let (endpoint, pool) = leader(view, context)?;
            let volume = volume_id(volume)?.to_bytes();
            context
                .processes
                .remove_learner(&endpoint, RemoveLearnerRequest { volume, pool, replica: *replica })
                .await?;
            refresh_leader(view, context).await
        }
        Step::Drop { replica } => {
            let id = replica.to_string();
            match replicas.iter().find(|object| object.spec.replicaid == id) {
                Some(object) => delete_replica(volume, object, replicas, context).await,
                None => Ok(()),
            }
        }
    }
}

/// Whether the witness's pool is schedulable and has space for the volume's largest replica.
fn can_hold_data(witness: &Replica, view: &View, context: &Context) -> bool {
    let Some(status) = context.observations.fresh(&witness.pool).map(|observed| observed.status) else { return false };
    let is_too_large =
        |replica: &Replica| matches!(replica.state, State::Here { allocated, .. } if allocated > status.free_bytes);
    let is_schedulable = context.pool(&witness.pool).is_some_and(|pool| !is_unschedulable(&pool));
    is_schedulable && !status.read_only && !view.replicas.iter().any(is_too_large)
}

/// Creates the CStorVolumeReplica of a witness, if a pool is free and all pools support witnesses.
pub(crate) async fn add_witness(
    volumes: &Api<CStorVolume>,
    volume: &mut CStorVolume,
    replicas: &[CStorVolumeReplica],
    context: &Context,
) -> Result<(), Error> {
    add_member(volumes, volume, replicas, choose_witness(volume, replicas, context).as_ref(), Role::Witness, context)
        .await
}

async fn change_voters(volume: &CStorVolume, view: &View, voters: &[u64], context: &Context) -> Result<(), Error> {
    let (endpoint, pool) = leader(view, context)?;
    let note = format!("changing the voters to replicas {voters:?}");
    context.publish_event(volume, false, "ChangingReplicas", &note).await;
    let request = ChangeVotersRequest { volume: volume_id(volume)?.to_bytes(), pool, voters: voters.to_vec() };
    context.processes.change_voters(&endpoint, request).await?;
    refresh_leader(view, context).await
}

/// Expands the volume to `spec.capacity`. Returns a status message if the size does not match yet.
pub(crate) async fn grow(
    volumes: &Api<CStorVolume>,
    volume: &CStorVolume,
    view: &View,
    context: &Context,
) -> Result<Option<String>, Error> {
    let Some(group) = &view.group else { return Ok(None) };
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
    // An expansion is irreversible, so confirm the cached size with the API server.
    let fresh = volumes.get(&volume.name_any()).await?;
    if fresh.spec.capacity != volume.spec.capacity {
        return Ok(Some(String::from("spec.capacity changed again")));
    }
    let (endpoint, pool) = leader(view, context)?;
    context.publish_event(volume, false, "Growing", &format!("expanding the volume to {}", volume.spec.capacity)).await;
    let request = GrowVolumeRequest { volume: volume_id(volume)?.to_bytes(), pool, blocks: wanted };
    context.processes.grow_volume(&endpoint, request).await?;
    refresh_leader(view, context).await?;
    Ok(Some(String::from("sending the new size to the target")))
}

async fn refresh_leader(view: &View, context: &Context) -> Result<(), Error> {
    if let Some(group) = &view.group {
        // On failure, the next periodic poll updates the observation.
        _ = refresh_pool(context, &group.pool, &endpoint_of(context, &group.pool)?).await;
    }
    Ok(())
}

/// Allocates a Raft id and creates the CStorVolumeReplica of a new member.
async fn add_member(
    volumes: &Api<CStorVolume>,
    volume: &mut CStorVolume,
    replicas: &[CStorVolumeReplica],
    chosen: Option<&(CStorPool, PoolId)>,
    role: Role,
    context: &Context,
) -> Result<(), Error> {
    let Some((pool, pool_id)) = chosen else { return Ok(()) };
    let id = role.replica_id(allocate_ids(volumes, volume, 1, context).await?).0;
    let mut replica = objects::replica(volume, (pool, *pool_id), id, false);
    // The object of a replica that this pool has lost may still have the name.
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

/// Creates the replica in its pool if necessary, and adds it as a learner so that the leader
/// rebuilds it.
async fn join(
    volume: &CStorVolume,
    view: &View,
    replicas: &[CStorVolumeReplica],
    id: u64,
    context: &Context,
) -> Result<(), Error> {
    let Some(replica) = view.replicas.iter().find(|replica| replica.id == id) else { return Ok(()) };
    let Some(object) = replicas.iter().find(|object| object.name_any() == replica.name) else { return Ok(()) };
    let Some(pool) = replica.pool_id else { return Ok(()) };
    let endpoint = endpoint_of(context, &replica.pool)?;
    let member = Member { replica: id, pool: pool.to_bytes() };
    if replica.state == State::Absent {
        let api: Api<CStorVolumeReplica> = api::namespaced(&context.client, &context.options.namespace);
        let patch = json!({ "metadata": { "resourceVersion": object.resource_version() }, "status": { "made": true } });
        api.patch_status(&replica.name, &kube::api::PatchParams::default(), &kube::api::Patch::Merge(&patch)).await?;
        ensure_peers_known(context, &replica.pool, &endpoint, std::slice::from_ref(&member)).await?;
        let request = CreateReplicaRequest {
            volume: volume_id(volume)?.to_bytes(),
            name: volume.name_any(),
            // Use the group's current size; any expansion arrives through the log.
            blocks: view.group.as_ref().map_or(0, |group| group.blocks),
            replica: id,
            members: Vec::new(),
            pool: pool.to_bytes(),
            origin: None,
        };
        context.processes.create_replica(&endpoint, request).await?;
        _ = refresh_pool(context, &replica.pool, &endpoint).await;
    }
    let (leader_endpoint, leader_pool) = leader(view, context)?;
    if let Some(group) = &view.group {
        ensure_peers_known(context, &group.pool, &leader_endpoint, std::slice::from_ref(&member)).await?;
    }
    let request = AddLearnerRequest { volume: volume_id(volume)?.to_bytes(), pool: leader_pool, member: Some(member) };
    context.processes.add_learner(&leader_endpoint, request).await?;
    refresh_leader(view, context).await
}
