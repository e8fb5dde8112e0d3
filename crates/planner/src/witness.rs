//! When a volume gets, keeps and gives up its witness, the third voter beside two replicas.

use std::collections::BTreeSet;
use std::time::Duration;

use ballast_api::ReplicaId;

use crate::gate;
use crate::view::{Group, Replica, View};

/// The replica count that needs a witness to survive a loss.
pub const REPLICAS: usize = 2;

/// Whether to add a witness now, if a pool is free and every pool involved supports witnesses.
pub fn is_missing(view: &View, wanted: usize) -> bool {
    let is_settled = |group: &Group| {
        !group.changing
            && group.voters().count() == REPLICAS
            && group.voters().all(|member| group.caught_up(member.replica))
    };
    wanted == REPLICAS
        && view.replicas.len() == REPLICAS
        && view.replicas.iter().all(|replica| replica.here() && !replica.deleting)
        && view.group.as_ref().is_some_and(is_settled)
}

/// For a volume that needs a replica and has no free pool: the witness whose pool could take it,
/// and the voters that remain. Replicas that are not current are removed too, because the remaining
/// voters have to form a quorum without the witness.
pub fn vacate(view: &View) -> Option<(&Replica, Vec<u64>)> {
    let group = view.group.as_ref().filter(|group| !group.changing)?;
    let witness = view.voters(group).find(|replica| replica.is_witness() && replica.here() && !replica.deleting)?;
    let intact = view.voters(group).filter(|replica| !replica.is_witness() && replica.is_intact(group));
    let remaining: Vec<u64> = intact.map(|replica| replica.id).collect();
    let is_safe = remaining.contains(&group.leader) && gate::removed_fork(view, group, &remaining).is_none();
    is_safe.then_some((witness, remaining))
}

/// The witness to keep. A witness that does not vote yet must not take a pool from a missing replica.
pub(crate) fn kept<'a>(view: &'a View, group: &Group, may_join: bool, grace: Duration) -> Option<&'a Replica> {
    let mut usable =
        view.replicas.iter().filter(|replica| replica.is_witness() && !replica.deleting && !replica.lost(grace));
    usable.find(|replica| may_join || group.is_voter(replica.id))
}

/// The witness that votes beside these replicas.
pub(crate) fn voter(group: &Group, replicas: &BTreeSet<u64>, kept: Option<u64>) -> Option<u64> {
    let current = group.voters().map(|member| member.replica).find(|id| ReplicaId(*id).is_witness());
    let is_needed = !replicas.iter().all(|id| group.caught_up(*id));
    let next = kept.filter(|id| current == Some(*id) || group.caught_up(*id));
    next.or(current.filter(|_| is_needed)).filter(|_| replicas.len() == REPLICAS)
}
