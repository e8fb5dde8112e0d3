//! Starts and follows the moves of a volume's replicas, for rebalancing, locality and node drains.
//!
//! A move is recorded in one write: the CStorVolumeReplica of its destination names the source in
//! the annotation [`labels::REPLACES`]. The ordinary repair steps do the rest.

use ballast_api::k8s::{CStorVolume, CStorVolumeReplica, labels};
use ballast_planner::balance::Reason;
use ballast_planner::layout::{Availability, Pool, Purpose};
use ballast_planner::moves::{Move, Progress};
use ballast_planner::repair::Role;
use ballast_planner::view::{Replica, View};
use kube::{Api, ResourceExt as _};
use serde_json::json;
use tokio::time::Instant;

use super::{placement, repair, usage};
use crate::api;
use crate::context::{Context, allow_eviction_command, allows_eviction};
use crate::error::Error;
use crate::ids::replaces;

/// A recorded move whose source still exists.
#[derive(Clone, Copy, Debug)]
pub(super) struct Moving {
    pub(super) replicas: Move,
    pub(super) progress: Progress,
}

impl Moving {
    /// Finds the move, and marks the replica that has to leave in the view.
    pub(super) fn mark(
        volume: &CStorVolume,
        replicas: &[CStorVolumeReplica],
        view: &mut View,
        context: &Context,
    ) -> Option<Self> {
        let of_destination = |object: &CStorVolumeReplica| {
            let from = replaces(object).filter(|from| view.replicas.iter().any(|source| source.id == *from))?;
            Some(Move::new(from, object.spec.replicaid.parse().ok()?))
        };
        let found = replicas.iter().filter_map(of_destination).max_by_key(|found| found.to)?;
        let now = Instant::now().into_std();
        let progress = context.ledger().history(&volume.name_any()).record_progress(now, found.progress(view));
        found.mark(view, progress);
        Some(Self { replicas: found, progress })
    }

    /// The source and the destination, while the move is in flight.
    pub(super) fn ends(self, view: &View) -> Option<(&Replica, &Replica)> {
        let find = |id| view.replicas.iter().find(|replica| replica.id == id);
        let in_flight = matches!(self.progress, Progress::Running | Progress::Stuck);
        find(self.replicas.from).zip(find(self.replicas.to)).filter(|_| in_flight)
    }

    /// Records the end of a move that has failed, or whose source stays after all.
    pub(super) async fn conclude(self, volume: &CStorVolume, view: &View, context: &Context) -> Result<(), Error> {
        let Move { from, to, .. } = self.replicas;
        let Some(destination) = view.replicas.iter().find(|replica| replica.id == to) else { return Ok(()) };
        let objects: Api<CStorVolumeReplica> = api::namespaced(&context.client, &context.options.namespace);
        let both_vote = view.group.as_ref().is_some_and(|group| group.is_voter(from) && group.is_voter(to));
        match self.progress {
            // Without a leader it is unknown whether the destination votes by now.
            Progress::Failed if view.group.is_some() => {
                api::delete(&objects, &destination.name).await?;
                context.ledger().history(&volume.name_any()).record_failure(Instant::now().into_std());
                let note = format!(
                    "the move to pool {} is abandoned, because a replica has failed or the copy makes no progress",
                    destination.pool
                );
                context.publish_event(volume, true, "MoveAbandoned", &note).await;
            }
            Progress::Over if both_vote => {
                let patch = json!({ "metadata": { "annotations": { labels::REPLACES: null } } });
                api::merge(&objects, &destination.name, &patch).await?;
            }
            _ => {}
        }
        Ok(())
    }
}

/// Takes the move that rebalancing has proposed: the source pool, the destination pool and the goal.
pub(super) fn take_proposal(volume: &CStorVolume, context: &Context) -> Option<(String, String, Reason)> {
    let (mut ledger, name) = (context.ledger(), volume.name_any());
    let (from, reason) = ledger.reservations.get(&name)?.proposal.clone()?;
    Some((from, ledger.reservations.remove(&name)?.pools.pop()?, reason))
}

/// Starts a proposed move of a steady volume, if that is still possible.
pub(super) async fn rebalance(
    volumes: &Api<CStorVolume>,
    volume: &mut CStorVolume,
    (replicas, view): (&[CStorVolumeReplica], &View),
    (from, to, reason): (String, String, Reason),
    context: &Context,
) -> Result<(), Error> {
    let Some(source) = view.replicas.iter().find(|replica| replica.pool == from) else { return Ok(()) };
    let goal = match reason {
        Reason::Rules => "to keep the volume's placement rules",
        Reason::Locality => "on the node that uses the volume",
        Reason::Usage => "to even out the pools' usage",
        _ => "to even out the pools' replica counts",
    };
    let started = start(volumes, volume, (replicas, view), source, |pool| pool.name == to, goal, context).await?;
    if started.is_ok() && reason == Reason::Locality {
        // The new replica should lead without waiting for the back-off of an earlier transfer.
        context.transfers.forget(&volume.name_any());
    }
    Ok(())
}

/// Moves a replica off a cordoned node, if its pool is one of those `needed`. Returns a message
/// for the status if there is such a replica. `may_start`: the volume needs no other change.
pub(super) async fn evacuate(
    volumes: &Api<CStorVolume>,
    volume: &mut CStorVolume,
    (replicas, view): (&[CStorVolumeReplica], &View),
    needed: &[String],
    may_start: bool,
    context: &Context,
) -> Result<Option<String>, Error> {
    let blocks_drain = |replica: &&Replica| {
        let pool = context.pool(&replica.pool).filter(|_| needed.contains(&replica.pool) && replica.here());
        pool.is_some_and(|pool| !allows_eviction(&pool) && context.is_on_cordoned_node(&pool))
    };
    let Some(source) = view.replicas.iter().find(blocks_drain) else { return Ok(None) };
    let blocked =
        format!("pool {} is on a cordoned node, but cannot be evicted while this volume needs it", source.pool);
    let may_retry = context.ledger().history(&volume.name_any()).may_evacuate(Instant::now().into_std());
    if !may_start || !may_retry {
        return Ok(Some(blocked));
    }
    let is_staying = |pool: &Pool| pool.availability != Availability::Cordoned;
    let goal = "so that its node can be drained";
    let Err(shortage) = start(volumes, volume, (replicas, view), source, is_staying, goal, context).await? else {
        return Ok(Some(blocked));
    };
    let note = format!(
        "{blocked}, and its replica cannot move: {shortage}. Stop the application, or let its I/O hang with `{}`",
        allow_eviction_command(&source.pool)
    );
    context.publish_event(volume, true, "DrainBlocked", &note).await;
    Ok(Some(note))
}

/// The inner error says why the replica cannot move.
async fn start(
    volumes: &Api<CStorVolume>,
    volume: &mut CStorVolume,
    (replicas, view): (&[CStorVolumeReplica], &View),
    source: &Replica,
    eligible: impl Fn(&Pool) -> bool,
    goal: &str,
    context: &Context,
) -> Result<Result<(), String>, Error> {
    if usage::is_being_copied(volume, context).await? {
        return Ok(Err(String::from("a backup or restore is in progress")));
    }
    let mut subject = placement::observed(volume, replicas, view, context);
    subject.leaving.insert(&source.name);
    let chosen = match placement::choose(&subject, 1, Purpose::Data, eligible, context) {
        Ok(chosen) => chosen,
        Err(shortage) if shortage.obstacles.is_empty() => return Ok(Err(String::from("no other pool is free"))),
        Err(shortage) => return Ok(Err(placement::explain(&shortage))),
    };
    let Some(destination) = chosen.first() else { return Ok(Ok(())) };
    repair::add_member(volumes, volume, replicas, destination, (Role::Data, Some(source.id)), context).await?;
    let note = format!("moving the replica in pool {} to pool {}, {goal}", source.pool, destination.0.name_any());
    context.publish_event(volume, false, "MovingReplica", &note).await;
    Ok(Ok(()))
}
