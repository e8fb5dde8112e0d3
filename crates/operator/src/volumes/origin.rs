//! Finds the pools in which a clone can start: those that hold its source snapshot.
//!
//! Once its group is formed, ordinary repair adds missing replicas and moves misplaced ones.

use std::time::Duration;

use ballast_api::ReplicaRole;
use ballast_api::k8s::records::Origin;
use kube::ResourceExt as _;

use crate::context::Context;
use crate::error::Error;

/// Followers apply a snapshot shortly after the leader. Waiting for them saves a full rebuild.
const ATTEMPTS: u32 = 5;
const PAUSE: Duration = Duration::from_millis(200);

/// Whether the pool has recently reported the snapshot.
pub(super) fn holds(pool: &str, origin: &Origin, context: &Context) -> bool {
    let replica = context
        .observations
        .replica(pool, origin.volume)
        .filter(|replica| !matches!(replica.role(), ReplicaRole::Failed | ReplicaRole::Forked));
    replica.is_some_and(|replica| replica.snapshots.iter().any(|held| held.snapshot == origin.snapshot.to_bytes()))
}

/// The pools that hold the snapshot; at least one. `refresh` updates the observation of a pool.
pub(super) async fn holders<F: Future<Output = ()>>(
    origin: &Origin,
    context: &Context,
    refresh: impl Fn(String) -> F,
) -> Result<Vec<String>, Error> {
    let mut pools: Vec<String> = context.pools.state().iter().map(|pool| pool.name_any()).collect();
    pools.retain(|pool| {
        context
            .observations
            .replica(pool, origin.volume)
            .is_some_and(|replica| !ballast_api::ReplicaId(replica.replica).is_witness())
    });
    for _ in 0..ATTEMPTS {
        futures_util::future::join_all(pools.clone().into_iter().map(&refresh)).await;
        if pools.iter().all(|pool| holds(pool, origin, context)) {
            break;
        }
        tokio::time::sleep(PAUSE).await;
    }
    pools.retain(|pool| holds(pool, origin, context));
    if pools.is_empty() {
        return Err(Error::NotYet(format!("no reachable pool holds the data of {}", origin.source)));
    }
    Ok(pools)
}
