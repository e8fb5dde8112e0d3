//! The snapshots of a continuous backup yield to a pool that refuses writes. The shipper may be dead or cut off from
//! its store, so the leader deletes them. The next checkpoint is then a full upload. A standby's older steps yield
//! too, but only its follower knows which it may delete.

use ballast_api::ReplicaId;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::timeout;

use super::member::Member;
use super::rewind::{STEP_TIMEOUT, commit_all};
use crate::model::volume::Command;

/// Whether the volume has such snapshots, and those may hold blocks now or after the next writes.
pub(super) fn may_hold_space(member: &Member, takes_writes: bool) -> bool {
    let holds_blocks = || member.store().usage().snapshots > 0;
    (!member.view().shipping_snapshots().is_empty() && (takes_writes || holds_blocks()))
        || (member.view().has_spare_steps() && holds_blocks())
}

/// Whether this member leads, and should call [`release_space`].
pub(super) fn must_yield(member: &Member) -> bool {
    !member.view().shipping_snapshots().is_empty()
        && member.store().usage().snapshots > 0
        && member.raft().metrics().borrow_watched().state.is_leader()
        && has_full_pool(member)
}

/// Whether the pool of any replica refuses writes.
pub(crate) fn has_full_pool(member: &Member) -> bool {
    let membership = member.raft().metrics().borrow_watched().membership_config.clone();
    let mut with_data = membership.nodes().filter(|(id, _)| !ReplicaId(**id).is_witness());
    with_data.any(|(_, node)| member.directory().space(node.pool).is_exhausted)
}

/// Deletes the snapshots, unless they all equal the volume. A full pool so keeps its continuous backups.
pub(super) async fn release_space(member: &Member) {
    let (leader, ids) = (member.leader_id(), member.view().shipping_snapshots());
    let Some(oldest) = ids.first() else { return };
    if !member.store().has_changed_since(*oldest).await.unwrap_or(true) {
        return;
    }
    tracing::warn!(volume = %member.volume(), "a pool is full; deleting the snapshots of the continuous backup");
    let delete = async {
        member.wake().await;
        commit_all(member, ids.into_iter().map(|id| Command::DropSnapshot { id }).collect(), leader).await
    };
    _ = timeout(STEP_TIMEOUT, delete).await;
}
