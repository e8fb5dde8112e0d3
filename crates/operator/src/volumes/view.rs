//! Builds the planner's [`View`] of a volume from its objects and the pools' status.

use ballast_api::control::ReplicaStatus;
use ballast_api::k8s::CStorVolumeReplica;
use ballast_api::{PoolId, VolumeId};
use ballast_planner::internal::salvage::generation;
use ballast_planner::view::is_led_by;
use kube::ResourceExt as _;

pub use crate::compat::view::*;
use crate::ids::is_witness;
use crate::observe::Observations;

/// Builds the view of a volume. `formed`: its Raft group was formed. `exists` tests whether a
/// CStorPool of that name exists.
pub fn view(
    id: VolumeId,
    formed: bool,
    replicas: &[CStorVolumeReplica],
    pools: &Observations,
    exists: &dyn Fn(&str) -> bool,
) -> View {
    let mut view = View::default();
    let mut best: Option<(u64, Group)> = None;
    let mut running = Vec::new();
    for object in replicas {
        let pool = pool_of(object);
        let pool_id: Option<PoolId> = object.spec.pool_id.parse().ok();
        let observation = pools.fresh(&pool);
        if observation.as_ref().is_some_and(|observation| observation.status.read_only) && !is_witness(object) {
            view.full.push(pool.clone());
        }
        let state = match (&observation, pool_id) {
            _ if !exists(&pool) => State::PoolGone,
            (Some(observation), Some(expected)) if observation.id != expected => State::PoolReplaced,
            (Some(_), _) => match pools.replica(&pool, id) {
                Some(status) => {
                    if status.is_leader() && best.as_ref().is_none_or(|(term, _)| *term < status.term) {
                        best = Some((status.term, Group::led_by(&status, pool.clone())));
                    }
                    // A replica that failed to start reports id 0.
                    if status.replica == 0 || object.spec.replicaid == status.replica.to_string() {
                        let state = State::from(&status);
                        running.push(status);
                        state
                    } else {
                        State::Absent // the pool holds a different replica of this volume
                    }
                }
                None => State::Absent,
            },
            (None, _) => match pools.outage(&pool) {
                Some((since, error)) => State::Silent { since, error },
                None => State::NotAsked,
            },
        };
        view.replicas.push(Replica {
            name: object.name_any(),
            pool,
            id: object.spec.replicaid.parse().unwrap_or(0),
            pool_id,
            founding: object.spec.founding,
            made: (formed && object.spec.founding) || object.status.as_ref().is_some_and(|status| status.made),
            deleting: object.metadata.deletion_timestamp.is_some(),
            state,
        });
    }
    view.replicas.sort_by_key(|replica| replica.id);
    let leaders = best.into_iter().chain(dropped_leader(id, &view, &running, pools));
    view.group = leaders.max_by_key(|(term, _)| *term).map(|(_, group)| group);
    view
}

/// The term and the group of a leader that has no CStorVolumeReplica, and that one of the `running` replicas follows.
fn dropped_leader(id: VolumeId, view: &View, running: &[ReplicaStatus], pools: &Observations) -> Option<(u64, Group)> {
    let newest = running.iter().map(generation).max()?;
    let is_dropped = |leader: u64| leader != 0 && view.replicas.iter().all(|replica| replica.id != leader);
    let followers = running.iter().filter(|status| generation(status) == newest && is_dropped(status.leader));
    let follower = followers.max_by_key(|status| status.term)?;
    let (pool, leader) = pools.replicas(id).into_iter().find(|(_, status)| is_led_by(follower, status))?;
    Some((leader.term, Group::led_by(&leader, pool)))
}
