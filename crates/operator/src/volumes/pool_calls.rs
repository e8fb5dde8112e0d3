//! Finds, polls and introduces the pools of a volume.

use ballast_api::PoolId;
use ballast_api::control::Member;
use ballast_planner::view::{Group, View};
use bytes::Bytes;
use tokio::time::Instant;

use crate::context::Context;
use crate::error::Error;
use crate::processes::CallError;

/// Asks a pool again at once, so that what was just made there is known.
pub(crate) async fn ask_again(context: &Context, pool: &str, endpoint: &str) -> Result<(), CallError> {
    let asked = Instant::now();
    let status = context.processes.pool_status(endpoint).await?;
    if let Ok(id) = PoolId::from_slice(&status.pool) {
        context.observations.answered(pool, id, status, asked);
    }
    Ok(())
}

/// Where a replica's pool listens.
pub(crate) fn endpoint_of(context: &Context, pool: &str) -> Result<String, Error> {
    let endpoint = context.pool(pool).and_then(|pool| pool.status.as_ref()?.endpoint.clone());
    endpoint.ok_or_else(|| Error::NotYet(format!("pool {pool} has no address yet")))
}

/// Tells a pool where the others are, unless it knows.
pub(crate) async fn introduce(context: &Context, pool: &str, endpoint: &str, group: &[Member]) -> Result<(), Error> {
    let known = context.observations.fresh(pool);
    let knows = |member: &Member| {
        known.as_ref().is_some_and(|heard| heard.status.peers.iter().any(|peer| peer.pool == member.pool))
    };
    if !group.iter().all(knows) {
        context.processes.set_peers(endpoint, context.peers()).await?;
    }
    Ok(())
}

/// Address and identity of the pool that leads.
pub(super) fn leader(seen: &View, context: &Context) -> Result<(String, Bytes), Error> {
    let group: &Group = seen.group.as_ref().ok_or_else(|| Error::NotYet(String::from("the volume has no leader")))?;
    let pool = seen.replicas.iter().find(|replica| replica.id == group.leader).and_then(|replica| replica.pool_id);
    Ok((endpoint_of(context, &group.pool)?, pool.map(|id| id.to_bytes()).unwrap_or_default()))
}
