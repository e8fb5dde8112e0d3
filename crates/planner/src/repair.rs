//! Combines a [`Step`] with the pools that are free.

use ballast_api::{ReplicaId, ReplicaRole};

use crate::step::Step;
use crate::view::{Group, Replica, State, View};
use crate::witness;

/// The kind of a new member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It stores the volume's data.
    Data,
    /// It only votes.
    Witness,
}

impl Role {
    /// The Raft id for a member of this kind, from a number that the volume has never used.
    pub fn replica_id(self, number: u64) -> ReplicaId {
        match self {
            Self::Data => ReplicaId(number),
            Self::Witness => ReplicaId::witness(number),
        }
    }
}

/// The result of [`resolve`]. `P` is the caller's name for a pool.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Action<P> {
    /// Add a member in this pool.
    Add(Role, P),
    /// Take this step, which is never [`Step::AddReplica`].
    Take(Step),
    /// A replica is missing, and no pool can take it.
    NoFreePool,
    /// Nothing can or needs to be done now.
    Wait,
}

/// Turns the `step` from [`crate::step::plan`] into an action, and adds a missing witness when
/// there is no step. `find_pool` returns a free pool for a new member. `can_hold_data` is passed to
/// [`free_a_pool`].
pub fn resolve<P>(
    view: &View,
    wanted: usize,
    step: Option<Step>,
    find_pool: impl FnOnce(Role) -> Option<P>,
    can_hold_data: impl FnOnce(&Replica) -> bool,
) -> Action<P> {
    let add = |role| find_pool(role).map(|pool| Action::Add(role, pool));
    match step {
        Some(Step::AddReplica) => add(Role::Data)
            .or_else(|| free_a_pool(view, can_hold_data).map(|voters| Action::Take(Step::ChangeVoters { voters })))
            .unwrap_or(Action::NoFreePool),
        Some(step) => Action::Take(step),
        None if witness::is_missing(view, wanted) => add(Role::Witness).unwrap_or(Action::Wait),
        None => Action::Wait,
    }
}

/// The Raft id of a current voter whose record was dropped on the report of a deposed leader. If no pool is free
/// for its replacement, the controller records it again, as a replica that was [made](Replica::made).
pub fn dropped_voter(view: &View) -> Option<u64> {
    let group = view.group.as_ref().filter(|group| !group.changing)?;
    let mut current = group.voters().map(|member| member.replica).filter(|id| group.caught_up(*id));
    current.find(|id| !ReplicaId(*id).is_witness() && view.replicas.iter().all(|replica| replica.id != *id))
}

/// The alternative to [`Step::AddReplica`] when no pool is free: the voters that remain after a
/// failed replica or the witness has given up its pool. `can_hold_data` receives the witness, and
/// returns whether its pool could take a data replica.
pub fn free_a_pool(view: &View, can_hold_data: impl FnOnce(&Replica) -> bool) -> Option<Vec<u64>> {
    if let Some(Step::ChangeVoters { voters }) = rebuild_in_place(view) {
        return Some(voters);
    }
    let (witness, voters) = witness::vacate(view)?;
    can_hold_data(witness).then_some(voters)
}

/// Removes a voter that has failed in a working pool, so that later steps drop it and rebuild it
/// there.
///
/// This deletes a copy before its replacement exists. So the other current voters must be a
/// majority of the group on their own.
pub fn rebuild_in_place(view: &View) -> Option<Step> {
    let has_witness = |group: &Group| group.voters().any(|member| ReplicaId(member.replica).is_witness());
    let group = view.group.as_ref().filter(|group| !group.changing && !has_witness(group))?;
    let failed = view.voters(group).filter(|replica| !replica.deleting).find(|replica| match &replica.state {
        State::Here { .. } => replica.role() == Some(ReplicaRole::Failed),
        State::Absent => replica.made && !group.caught_up(replica.id),
        _ => false,
    })?;
    let intact = view.voters(group).filter(|replica| replica.is_intact(group));
    let remaining = group.voters().map(|member| member.replica).filter(|id| *id != failed.id);
    (2 * intact.count() > group.voters().count()).then(|| Step::ChangeVoters { voters: remaining.collect() })
}
