//! Finds the pools in which a clone can start: those that hold its source snapshot.
//!
//! Once its group is formed, ordinary repair adds missing replicas and moves misplaced ones.

use std::time::Duration;

use ballast_api::ReplicaRole;
use ballast_api::k8s::records::Origin;
use futures_util::future::join_all;
use kube::ResourceExt as _;

use super::pool_calls::endpoint_of;
use crate::context::Context;
use crate::error::Error;

/// Followers apply a snapshot shortly after the leader. Waiting for them saves a full rebuild.
const ATTEMPTS: u32 = 5;
const PAUSE: Duration = Duration::from_millis(200);

/// Asks a pool whether it has the snapshot; `None` if it does not respond.
pub(super) async fn holds(pool: &str, origin: &Origin, context: &Context) -> Option<bool> {
    let replica = context.processes.replica_status(&endpoint_of(context, pool).ok()?, origin.volume).await.ok()?;
    let replica = replica.filter(|replica| !matches!(replica.role(), ReplicaRole::Failed | ReplicaRole::Forked));
    Some(
        replica.is_some_and(|replica| replica.snapshots.iter().any(|held| held.snapshot == origin.snapshot.to_bytes())),
    )
}

/// The pools that hold the snapshot; at least one.
pub(super) async fn holders(origin: &Origin, context: &Context) -> Result<Vec<String>, Error> {
    let mut pools: Vec<String> = context.pools.state().iter().map(|pool| pool.name_any()).collect();
    pools.retain(|pool| {
        context
            .observations
            .replica(pool, origin.volume)
            .is_some_and(|replica| !ballast_api::ReplicaId(replica.replica).is_witness())
    });
    let mut holders = Vec::new();
    for _ in 0..ATTEMPTS {
        let calls: Vec<_> = pools.iter().map(|pool| holds(pool, origin, context)).collect();
        let mut results = join_all(calls).await.into_iter();
        holders.extend(pools.extract_if(.., |_| results.next().flatten() == Some(true)));
        if pools.is_empty() {
            break;
        }
        tokio::time::sleep(PAUSE).await;
    }
    if holders.is_empty() {
        return Err(Error::NotYet(format!("no reachable pool holds the data of {}", origin.source)));
    }
    Ok(holders)
}
