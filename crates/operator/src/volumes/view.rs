//! Builds the planner's [`View`] of a volume from its objects and the pools' status.

use ballast_api::control::ReplicaStatus;
use ballast_api::k8s::CStorVolumeReplica;
use ballast_api::{PoolId, VolumeId};
use ballast_planner::internal::lineage;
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
                    // A replica that failed to start reports id 0.
                    if status.replica == 0 || object.spec.replicaid == status.replica.to_string() {
                        let state = State::from(&status);
                        running.push((pool.clone(), status));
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
    let is_recorded = |status: &ReplicaStatus| view.replicas.iter().any(|replica| replica.id == status.replica);
    let lead = |found: &[(String, ReplicaStatus)]| {
        let leader = lineage::leader(found.iter().map(|(pool, status)| (pool, status)), is_recorded);
        leader.map(|(pool, leader)| Group::led_by(leader, pool.clone()))
    };
    // The leader's object may have been dropped. Looking into all pools costs more, so it is done only then.
    let follows_another = |(_, status): &(String, ReplicaStatus)| {
        status.leader != 0 && view.replicas.iter().all(|replica| replica.id != status.leader)
    };
    view.group = if running.iter().any(follows_another) { lead(&pools.replicas(id)) } else { lead(&running) };
    view
}
