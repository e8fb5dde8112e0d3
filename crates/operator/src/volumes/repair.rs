//! Finds pools for the planner, and carries out its [`Action`].

use ballast_api::control::{
    AddLearnerRequest, ChangeVotersRequest, CreateReplicaRequest, GrowVolumeRequest, Member, RemoveLearnerRequest,
};
use ballast_api::k8s::records::{Record as _, Salvage};
use ballast_api::k8s::{CStorPool, CStorVolume, CStorVolumeReplica, labels};
use ballast_api::{BlockCount, PoolId, ReplicaId};
use ballast_planner::internal::lineage::generation;
use ballast_planner::internal::membership::{self, Pools};
use ballast_planner::layout::Purpose;
use ballast_planner::repair::Role;
use ballast_planner::step::Step;
use ballast_planner::view::{Replica, State, View};
use kube::{Api, ResourceExt as _};
use serde_json::json;

use super::capacity::wanted_blocks;
use super::form::allocate_ids;
use ballast_api::VolumeId;
use ballast_planner::internal::space;
use tokio::time::Instant;

use super::pool_calls::{endpoint_of, ensure_peers_known, leader, refresh_pool};
use super::removal::delete_replica;
use super::{objects, placement};
use crate::api;
use crate::context::Context;
use crate::error::Error;
use crate::ids::{pool_of, volume_id};
use crate::pending_deletion::pending_deletions;

/// How long a clone waits for the repair of its origin to begin.
const ORIGIN_WAIT: std::time::Duration = std::time::Duration::from_secs(15);

pub(super) type Action = membership::Action<(CStorPool, PoolId)>;

/// The pools that could take a member of one volume.
pub(super) struct FreePools<'a> {
    volume: &'a CStorVolume,
    replicas: &'a [CStorVolumeReplica],
    view: &'a View,
    context: &'a Context,
    /// Why none could take a data replica.
    pub(super) shortage: Option<String>,
}

impl<'a> FreePools<'a> {
    pub(super) fn new(
        volume: &'a CStorVolume,
        replicas: &'a [CStorVolumeReplica],
        view: &'a View,
        context: &'a Context,
    ) -> Self {
        Self { volume, replicas, view, context, shortage: None }
    }
}

impl Pools for FreePools<'_> {
    type Pool = (CStorPool, PoolId);

    fn free(&mut self, role: Role) -> Option<Self::Pool> {
        let Self { volume, replicas, view, context, .. } = *self;
        if role == Role::Witness {
            return placement::choose_witness(&placement::founding(volume, replicas), context);
        }
        if awaits_origin(volume, view, context) {
            self.shortage = Some(space::AWAITS_ORIGIN.to_owned());
            return None;
        }
        let subject = placement::observed(volume, replicas, view, context);
        let chosen = placement::choose(&subject, 1, Purpose::Data, |_| true, context);
        chosen.map_err(|shortage| self.shortage = Some(placement::explain(&shortage))).ok()?.pop()
    }

    fn could_hold_data(&self, witness: &Replica) -> bool {
        let subject = placement::observed(self.volume, self.replicas, self.view, self.context);
        placement::could_take_data(&subject, &witness.pool, self.context)
    }

    fn can_readmit(&self, replica: u64) -> bool {
        dropped_replica(self.volume, replica, self.context).is_some()
    }
}

/// Whether this is a clone whose origin is getting a new replica, or may be about to.
fn awaits_origin(volume: &CStorVolume, view: &View, context: &Context) -> bool {
    let leader_of = |id| context.observations.replicas(id).into_iter().map(|(_, it)| it).find(|it| it.is_leader());
    let own = view.group.as_ref().zip(volume_id(volume).ok());
    let own = own.and_then(|(group, id)| context.observations.replica(&group.pool, id));
    let origin = own.and_then(|own| leader_of(VolumeId::from_slice(&own.origin?.volume).ok()?));
    let Some(origin) = origin else { return false };
    // Both have lost a replica with the same pool, and are reconciled in any order.
    let lacks_replica = origin.members.iter().any(|member| member.voter && member.in_contact == Some(false));
    let mut ledger = context.ledger();
    if !lacks_replica {
        ledger.awaiting_origin.remove(&volume.name_any());
    }
    space::is_origin_arriving(&origin)
        || (lacks_replica
            && ledger.awaiting_origin.entry(volume.name_any()).or_insert_with(Instant::now).elapsed() < ORIGIN_WAIT)
}

pub(super) async fn execute(
    volumes: &Api<CStorVolume>,
    volume: &mut CStorVolume,
    view: &View,
    replicas: &[CStorVolumeReplica],
    action: &Action,
    context: &Context,
) -> Result<(), Error> {
    let step = match action {
        Action::Add(role, pool) => return add_member(volumes, volume, replicas, pool, (*role, None), context).await,
        Action::Readmit(id) => {
            let Some(replica) = dropped_replica(volume, *id, context) else { return Ok(()) };
            return Ok(api::create(&context.own(), &replica).await.map(drop)?);
        }
        Action::NoFreePool | Action::Wait => return Ok(()),
        Action::Take(step) => step,
    };
    match step {
        Step::AddReplica => Ok(()),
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

/// A new CStorVolumeReplica for a voter whose object was dropped. Its pool's controller then cancels the deletion.
fn dropped_replica(volume: &CStorVolume, replica: u64, context: &Context) -> Option<CStorVolumeReplica> {
    let id = volume_id(volume).ok()?;
    let (name, status) = context.observations.replicas(id).into_iter().find(|(_, status)| status.replica == replica)?;
    // For a moment after a salvage, the observations may still show the old group.
    if Salvage::read(volume).ok()?.is_some_and(|salvage| generation(&status) < salvage.generation) {
        return None;
    }
    let (pool, pool_id) = (context.pool(&name)?, context.observations.fresh(&name)?.id);
    let is_pending = pending_deletions(&pool).iter().any(|pending| (pending.volume, pending.replica) == (id, replica));
    // A founding replica of a formed group is never created again.
    is_pending.then(|| objects::replica(volume, (&pool, pool_id), replica, true))
}

async fn change_voters(volume: &CStorVolume, view: &View, voters: &[u64], context: &Context) -> Result<(), Error> {
    let (endpoint, pool) = leader(view, context)?;
    let voting = view.replicas.iter().filter(|replica| voters.contains(&replica.id));
    let pools: Vec<&str> = voting.map(|replica| replica.pool.as_str()).collect();
    let note = format!("changing the voters to the replicas in {}", pools.join(", "));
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
    replicas: &[CStorVolumeReplica],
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
    let mut subject = placement::observed(volume, replicas, view, context);
    subject.size_bytes = BlockCount(wanted).bytes();
    if let Err(refusal) = placement::reserve_size(&subject, context) {
        return Ok(Some(refusal));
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

/// Allocates a Raft id and creates the CStorVolumeReplica of a new member. `source` is the Raft id
/// of the replica that moves there.
pub(super) async fn add_member(
    volumes: &Api<CStorVolume>,
    volume: &mut CStorVolume,
    replicas: &[CStorVolumeReplica],
    (pool, pool_id): &(CStorPool, PoolId),
    (role, source): (Role, Option<u64>),
    context: &Context,
) -> Result<(), Error> {
    let id = role.replica_id(allocate_ids(volumes, volume, 1, context).await?).0;
    let mut replica = objects::replica(volume, (pool, *pool_id), id, false);
    replica.annotations_mut().extend(source.map(|source| (labels::REPLACES.to_owned(), source.to_string())));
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
