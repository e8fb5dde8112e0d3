//! What the probes of a group's voters say about reverted disks.

use ballast_api::{PoolId, protocol};
use openraft::async_runtime::watch::WatchReceiver;

use super::member::Member;

fn voter_pools(member: &Member) -> Vec<PoolId> {
    let stored = member.raft().metrics().borrow_watched().membership_config.clone();
    stored.voter_ids().filter_map(|id| Some(stored.membership().get_node(&id)?.pool)).collect()
}

/// Whether [`is_majority_reverted`] can be trusted, because each voter's pool has responded to a probe or
/// failed to.
pub(crate) fn has_probed_voters(member: &Member) -> bool {
    let others = voter_pools(member).into_iter().filter(|pool| *pool != member.store().pool().id());
    others.filter_map(|pool| member.directory().link(pool).ok()).all(|link| {
        let health = link.health();
        health.is_silent()
            || health.report().is_some()
            || link.protocol().is_some_and(|version| version < protocol::INTEGRITY)
    })
}

/// Whether a majority of the voters, without this one, has recently found its disks reverted. Raft's
/// guarantees then do not hold.
pub(crate) fn is_majority_reverted(member: &Member) -> bool {
    let (directory, pools) = (member.directory(), voter_pools(member));
    let reverted = pools.iter().filter(|pool| directory.condition(**pool).was_reverted).count();
    2 * reverted > pools.len() && !directory.prober().was_reverted()
}

/// Whether this is a member whose pool has not recently found its disks reverted.
pub(crate) fn is_intact(member: &Member, id: u64) -> bool {
    let (directory, stored) = (member.directory(), member.raft().metrics().borrow_watched().membership_config.clone());
    match stored.membership().get_node(&id) {
        Some(node) if node.pool == member.store().pool().id() => !directory.prober().was_reverted(),
        Some(node) => !directory.condition(node.pool).was_reverted,
        None => false,
    }
}
