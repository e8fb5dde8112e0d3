//! Starts elections early when a leader's connection breaks.
//!
//! Followers would detect a dead leader by its silence. A broken connection is an earlier hint, so
//! they request votes as soon as the leader's lease ends. If the leader is alive, the others still
//! receive its heartbeats and refuse the *pre-vote*. That changes no term, so a wrong guess is
//! harmless. A quiet group has no lease, so its followers count from the last idle check instead.

use std::sync::Arc;
use std::time::Duration;

use ballast_api::PoolId;

use crate::group::member::Member;
use crate::group::members::Members;
use crate::model::settings::ELECTION_MAX_MS;

/// The interval between pre-votes, until the group has a leader or its election timer takes over.
const STEP: Duration = Duration::from_millis(60);

/// Triggers elections in the groups that `pool` led, until each has another leader or two leases
/// have passed.
pub async fn follow_up(members: &Members, pool: PoolId) {
    let mut led: Vec<Arc<Member>> =
        members.all().into_iter().filter(|member| member.leader_pool() == Some(pool)).collect();
    if led.is_empty() {
        return;
    }
    tracing::info!(%pool, groups = led.len(), "lost the connection from a pool that leads groups");
    let steps = Duration::from_millis(2 * ELECTION_MAX_MS).as_millis() / STEP.as_millis();
    for _ in 0..steps {
        led.retain(|member| member.leader_pool() == Some(pool));
        if led.is_empty() {
            return;
        }
        // Spread the pre-votes over the interval, so that hundreds of groups do not send them in
        // one burst.
        let pause = STEP / u32::try_from(led.len()).unwrap_or(u32::MAX);
        for member in &led {
            tokio::time::sleep(pause).await;
            if member.is_bound() || member.config().replica.is_witness() || !member.quiet().suspect_leader() {
                continue;
            }
            _ = member.raft().trigger().elect(true).await;
        }
    }
}
