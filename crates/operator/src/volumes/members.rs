//! Observes the replicas of a volume, and plans and makes the next change to them.

use std::sync::Arc;

use ballast_api::k8s::records::{Origin, Record as _};
use ballast_api::k8s::{CStorPool, CStorVolume, CStorVolumeReplica, labels};
use ballast_kubeutil::finalizer;
use ballast_planner::internal::membership::{Action, Goal, is_damaged};
use ballast_planner::repair::Role;
use ballast_planner::step::{Plan, Step};
use ballast_planner::view::{Replica, View};
use kube::api::ListParams;
use kube::{Api, ResourceExt as _};
use tokio::time::Instant;

use super::moves::{self, Moving};
use super::view::view;
use super::{adopt, kept, placement, pool_calls, repair, usage};
use crate::context::{Context, is_draining};
use crate::error::Error;
use crate::ids::volume_id;
use crate::{api, lost};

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
        let stays = self.replicas.iter().all(|replica| replica.metadata.deletion_timestamp.is_none());
        if self.moving.is_none() && stays && (is_healthy || next.step.is_none()) && self.matches_group() {
            return Ok(next);
        }
        self.confirm(volume, context).await?;
        self.release_lost_objects(context).await?;
        if !self.matches_group() && adopt::record_missing_members(volume, &self.view, context).await? {
            *self = Self::observe(volume, list_replicas(volume, context).await?, false, context)?;
        }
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

    /// Carries out the plan. If there is nothing to repair, it adds a missing witness, expands the volume or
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
        let mut action = self.resolve(volume, next.step.clone(), context);
        if self.is_cached && matches!(action.0, Action::Add(Role::Witness, _)) {
            self.confirm(volume, context).await?;
            action = self.resolve(volume, None, context);
        }
        let added_witness = matches!(action.0, Action::Add(Role::Witness, _));
        match repair::execute(volumes, volume, &self.view, &self.replicas, &action.0, context).await {
            // A free pool may take long to appear, and must not block an expansion meanwhile.
            Ok(()) if matches!(action.0, Action::NoFreePool) => next = Plan { step: None, waiting: action.1 },
            Ok(()) => {}
            Err(error @ Error::Api(_)) => return Err(error),
            Err(error) => next.waiting = Some(error.to_string()),
        }
        let proposal = moves::take_proposal(volume, context);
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
        self.goal(volume, context).plan(&self.view)
    }

    fn goal(&self, volume: &CStorVolume, context: &Context) -> Goal {
        goal(volume, &self.view, context).with_move(self.moving.map(|moving| moving.replicas))
    }

    /// The action for `step`, and why no pool can take a new replica.
    fn resolve(&self, volume: &CStorVolume, step: Option<Step>, context: &Context) -> (repair::Action, Option<String>) {
        let mut pools = repair::FreePools::new(volume, &self.replicas, &self.view, context);
        (self.goal(volume, context).resolve(&self.view, step, &mut pools), pools.shortage)
    }

    /// Lets the objects go that are only being deleted with their CRD. They are recorded again once that is back.
    async fn release_lost_objects(&self, context: &Context) -> Result<(), Error> {
        let terminating: Vec<_> =
            self.replicas.iter().filter(|one| one.metadata.deletion_timestamp.is_some()).collect();
        if terminating.is_empty() || !lost::is_kind_terminating::<CStorVolumeReplica>(context).await? {
            return Ok(());
        }
        for replica in terminating {
            finalizer::remove(&context.own(), replica, labels::REPLICA_FINALIZER).await?;
        }
        Err(Error::NotYet(String::from("the CRD of CStorVolumeReplicas is being deleted")))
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
}

/// The number of data replicas that the volume should have.
pub(super) fn wanted(volume: &CStorVolume) -> usize {
    let configured = usize::try_from(volume.spec.replication_factor).unwrap_or(1);
    configured.saturating_sub(kept::yielded(volume).len()).max(configured.min(1))
}

fn goal(volume: &CStorVolume, view: &View, context: &Context) -> Goal {
    let status = |replica: &Replica| context.observations.replica(&replica.pool, volume_id(volume).ok()?);
    // Damage matters only to a volume that has a replica too many.
    let members = view.replicas.iter().filter(|_| view.replicas.len() > wanted(volume));
    let statuses: Vec<_> = members.filter_map(status).collect();
    Goal::new(view, wanted(volume), is_damaged(statuses.iter()), context.options.replica_grace_period)
}

/// Marks the replicas in draining or terminating pools. The same applies to a clone's replicas in
/// pools of another claim, where the clone had to start, and to those that a kept volume has yielded.
fn mark_displaced(volume: &CStorVolume, view: &mut View, context: &Context) {
    let is_clone = volume.annotations().contains_key(Origin::KEY);
    let foreign =
        |pool: &CStorPool| pool.labels().get(labels::STORAGE_POOL_CLAIM) != Some(&volume.spec.storage_pool_claim);
    let yielded = kept::yielded(volume);
    for replica in &mut view.replicas {
        replica.deleting |= yielded.contains(&replica.pool) && !replica.is_witness();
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
    let count = data().count().saturating_sub(goal(volume, view, context).replicas);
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
