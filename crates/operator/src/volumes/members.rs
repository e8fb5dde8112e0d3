//! Observes the replicas of a volume, and plans and makes the next change to them.

use std::sync::Arc;

use ballast_api::k8s::records::{Origin, Record as _};
use ballast_api::k8s::{CStorPool, CStorVolume, CStorVolumeReplica, labels};
use ballast_planner::repair::Role;
use ballast_planner::step::{Plan, Step, plan};
use ballast_planner::view::{Replica, View};
use ballast_planner::witness;
use kube::api::ListParams;
use kube::{Api, ResourceExt as _};
use tokio::time::Instant;

use super::moves::{self, Moving};
use super::view::view;
use super::{placement, pool_calls, repair, usage};
use crate::api;
use crate::context::{Context, is_draining};
use crate::error::Error;
use crate::ids::volume_id;

/// The replica objects of a volume, and their state.
pub(super) struct Members {
    pub(super) replicas: Vec<CStorVolumeReplica>,
    pub(super) view: View,
    moving: Option<Moving>,
    /// Whether `replicas` came from the watch cache, which suffices only to confirm that no action is needed.
    is_cached: bool,
}

/// The volume's CStorVolumeReplicas from the watch cache.
pub(super) fn cached_replicas(volume: &CStorVolume, context: &Context) -> Vec<CStorVolumeReplica> {
    context
        .replicas_of(&volume.name_any())
        .iter()
        .filter_map(|replica| replica.try_unpack())
        .map(Arc::unwrap_or_clone)
        .collect()
}

/// The volume's CStorVolumeReplicas from the API server.
pub(super) async fn list_replicas(volume: &CStorVolume, context: &Context) -> Result<Vec<CStorVolumeReplica>, Error> {
    let api: Api<CStorVolumeReplica> = api::namespaced(&context.client, &context.options.namespace);
    let list = ListParams::default().labels(&format!("{}={}", labels::CSTOR_VOLUME, volume.name_any()));
    Ok(api.list(&list).await?.items)
}

impl Members {
    /// Builds the view from the current observations, and marks the replicas that have to leave.
    pub(super) fn observe(
        volume: &CStorVolume,
        replicas: Vec<CStorVolumeReplica>,
        is_cached: bool,
        context: &Context,
    ) -> Result<Self, Error> {
        let formed = volume.status.as_ref().is_some_and(|status| status.formed);
        let exists = |pool: &str| context.pool(pool).is_some();
        let mut view = view(volume_id(volume)?, formed, &replicas, &context.observations, &exists);
        mark_displaced(volume, &mut view, context);
        let moving = Moving::mark(volume, &replicas, &mut view, context);
        if moving.is_none() {
            mark_surplus(volume, &replicas, &mut view, context);
        }
        Ok(Self { replicas, view, moving, is_cached })
    }

    /// The next step. Before it returns one, it confirms the objects with the API server.
    pub(super) async fn plan(&mut self, volume: &CStorVolume, context: &Context) -> Result<Plan, Error> {
        // A stale cache must not make a healthy volume's status flap either.
        let next = self.next(volume, context);
        let is_healthy = next == Plan::default() && self.view.replicas.iter().all(Replica::here);
        let needs_nothing = self.moving.is_none() && (is_healthy || (next.step.is_none() && self.matches_group()));
        if needs_nothing {
            return Ok(next);
        }
        self.confirm(volume, context).await?;
        // No pool would refuse to delete a replica that is still needed, so confirm the membership
        // with fresh polls.
        if matches!(self.next(volume, context).step, Some(Step::Drop { .. })) {
            let refreshed = refresh_pools(&self.view, context).await;
            *self = Self::observe(volume, std::mem::take(&mut self.replicas), false, context)?;
            if let Err(error) = refreshed {
                return Ok(Plan { step: None, waiting: Some(error.to_string()) });
            }
        }
        Ok(self.next(volume, context))
    }

    /// The pools that must not be evicted. A drain also waits for a move that has started.
    pub(super) fn needed_pools(&self, in_use: bool) -> Vec<String> {
        let is_moving = self.moving.is_some_and(|moving| moving.ends(&self.view).is_some());
        if in_use || is_moving { usage::essential_pools(&self.view) } else { Vec::new() }
    }

    /// Carries out the plan. If there is nothing to repair, it adds a witness, expands the volume or
    /// starts a move. Returns the plan with the text for the status.
    pub(super) async fn advance(
        &mut self,
        volumes: &Api<CStorVolume>,
        volume: &mut CStorVolume,
        mut next: Plan,
        in_use: bool,
        context: &Context,
    ) -> Result<Plan, Error> {
        if let Some(moving) = self.moving {
            moving.conclude(volume, &self.view, context).await?;
        }
        if let Some(step) = next.step.clone() {
            match repair::execute(volumes, volume, &self.view, &self.replicas, &step, context).await {
                Ok(None) => {}
                // A free pool may take long to appear, and must not block an expansion meanwhile.
                Ok(Some(shortage)) => next = Plan { step: None, waiting: Some(shortage) },
                Err(error @ Error::Api(_)) => return Err(error),
                Err(error) => next.waiting = Some(error.to_string()),
            }
        }
        let proposal = moves::take_proposal(volume, context);
        let added_witness = next.step.is_none() && self.add_witness(volumes, volume, context).await?;
        let needed = self.needed_pools(in_use);
        if proposal.is_some() || needed.iter().filter_map(|p| context.pool(p)).any(|p| context.is_on_cordoned_node(&p))
        {
            self.confirm(volume, context).await?;
        }
        let mut is_steady = next == Plan::default() && !added_witness && self.is_steady(volume, context);
        let members = (&self.replicas[..], &self.view);
        let drain = moves::evacuate(volumes, volume, members, &needed, is_steady, context).await?;
        is_steady &= drain.is_none();
        if let Some(proposal) = proposal.filter(|_| is_steady) {
            moves::rebalance(volumes, volume, members, proposal, context).await?;
            // If the move could not start, other volumes get their turn.
            is_steady = false;
        }
        context.ledger().history(&volume.name_any()).record_steady(Instant::now().into_std(), is_steady);
        if next.step.is_none() {
            match repair::grow(volumes, volume, &self.view, &self.replicas, context).await {
                Ok(None) => {}
                Ok(Some(text)) => _ = next.waiting.get_or_insert(text),
                Err(error @ Error::Api(_)) => return Err(error),
                Err(error) => _ = next.waiting.get_or_insert(error.to_string()),
            }
        }
        let ends = self.moving.and_then(|moving| moving.ends(&self.view));
        let moving = ends.map(|(from, to)| format!("moving the replica in pool {} to pool {}", from.pool, to.pool));
        let notes: Vec<String> = [drain, moving, next.waiting].into_iter().flatten().collect();
        Ok(Plan { step: next.step, waiting: Some(notes.join("; ")).filter(|text| !text.is_empty()) })
    }

    fn next(&self, volume: &CStorVolume, context: &Context) -> Plan {
        let (wanted, grace) = (kept(volume, &self.view, context), context.options.replica_grace_period);
        match self.moving {
            Some(moving) => moving.replicas.plan(&self.view, wanted, grace),
            None => plan(&self.view, wanted, grace),
        }
    }

    /// Whether the leader reports exactly the members that have objects.
    fn matches_group(&self) -> bool {
        self.view.group.as_ref().is_some_and(|group| {
            group.members.len() == self.view.replicas.len()
                && self.view.replicas.iter().all(|replica| group.member(replica.id).is_some())
        })
    }

    fn is_steady(&self, volume: &CStorVolume, context: &Context) -> bool {
        let is_sound = |replica: &Replica| replica.here() && !replica.deleting;
        self.moving.is_none()
            && self.view.replicas.iter().all(is_sound)
            && self.next(volume, context) == Plan::default()
    }

    async fn confirm(&mut self, volume: &CStorVolume, context: &Context) -> Result<(), Error> {
        if self.is_cached {
            let target = self.view.target.clone();
            *self = Self::observe(volume, list_replicas(volume, context).await?, false, context)?;
            self.view.target = target;
        }
        Ok(())
    }

    /// Creates the CStorVolumeReplica of a missing witness, if a pool is free. Returns whether it did.
    async fn add_witness(
        &mut self,
        volumes: &Api<CStorVolume>,
        volume: &mut CStorVolume,
        context: &Context,
    ) -> Result<bool, Error> {
        let choose = |this: &Self, volume: &CStorVolume| {
            let is_missing = witness::is_missing(&this.view, wanted(volume));
            is_missing.then(|| placement::choose_witness(&placement::founding(volume, &this.replicas), context))?
        };
        if choose(self, volume).is_none() {
            return Ok(false);
        }
        self.confirm(volume, context).await?;
        let Some(pool) = choose(self, volume) else { return Ok(false) };
        repair::add_member(volumes, volume, &self.replicas, &pool, (Role::Witness, None), context).await?;
        Ok(true)
    }
}

fn wanted(volume: &CStorVolume) -> usize {
    usize::try_from(volume.spec.replication_factor).unwrap_or(1)
}

/// Like [`wanted`], but a damaged volume is not scaled down. Damage is reported only while no reachable
/// replica has a good copy, so the replica that would go may be the one that has it.
fn kept(volume: &CStorVolume, view: &View, context: &Context) -> usize {
    let stays = |replica: &&Replica| {
        let is_voter = view.group.as_ref().is_some_and(|group| group.is_voter(replica.id));
        is_voter && !replica.is_witness() && !replica.deleting
    };
    let voters = view.replicas.iter().filter(stays).count();
    let is_damaged = |replica: &Replica| {
        let status = volume_id(volume).ok().and_then(|id| context.observations.replica(&replica.pool, id));
        status.is_some_and(|status| status.damaged_blocks > 0)
    };
    if voters > wanted(volume) && view.replicas.iter().any(is_damaged) { voters } else { wanted(volume) }
}

/// Marks the replicas in draining or terminating pools. The same applies to a clone's replicas in
/// pools of another claim, where the clone had to start.
fn mark_displaced(volume: &CStorVolume, view: &mut View, context: &Context) {
    let is_clone = volume.annotations().contains_key(Origin::KEY);
    let foreign =
        |pool: &CStorPool| pool.labels().get(labels::STORAGE_POOL_CLAIM) != Some(&volume.spec.storage_pool_claim);
    for replica in &mut view.replicas {
        replica.deleting |=
            context.pool(&replica.pool).is_some_and(|pool| is_draining(&pool) || (is_clone && foreign(&pool)));
    }
}

/// When a healthy volume is scaled down, marks the replicas that its placement rules miss least.
/// The leader goes last.
fn mark_surplus(volume: &CStorVolume, replicas: &[CStorVolumeReplica], view: &mut View, context: &Context) {
    let Some(group) = view.group.as_ref().filter(|group| !group.changing) else { return };
    let data = || view.replicas.iter().filter(|replica| !replica.is_witness());
    let is_sound = |replica: &Replica| {
        replica.here() && !replica.deleting && group.is_voter(replica.id) && group.caught_up(replica.id)
    };
    let count = data().count().saturating_sub(kept(volume, view, context));
    if count == 0 || !data().all(is_sound) {
        return;
    }
    let mut ordered = replicas.to_vec();
    let id = |object: &CStorVolumeReplica| object.spec.replicaid.parse().unwrap_or(u64::MAX);
    ordered.sort_by_key(|object| (id(object) != group.leader, id(object)));
    let surplus = placement::surplus(&placement::founding(volume, &ordered), count, context);
    view.replicas.iter_mut().for_each(|replica| replica.deleting |= surplus.contains(&replica.pool));
}

/// Polls all responsive pools of the volume again. Fails if any poll fails: that pool's observation
/// is then outdated, and its current state is unknown.
async fn refresh_pools(view: &View, context: &Context) -> Result<(), Error> {
    let responsive = view.replicas.iter().filter(|replica| context.observations.fresh(&replica.pool).is_some());
    let polls = responsive.map(async |replica| {
        let endpoint = pool_calls::endpoint_of(context, &replica.pool)?;
        pool_calls::refresh_pool(context, &replica.pool, &endpoint).await.map_err(Error::from)
    });
    futures_util::future::try_join_all(polls).await.map(drop)
}
