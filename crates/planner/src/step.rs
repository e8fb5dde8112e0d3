//! The next membership change that brings a volume closer to its replica count.
//!
//! A plan has at most one step, and every step is safe to repeat. These invariants hold:
//!
//! * A voter is removed only if enough current voters remain. A repair never leaves fewer voters
//!   than wanted, or a majority that does not respond; the leader also refuses the latter. The
//!   exceptions are [`crate::repair::free_a_pool`], and an interrupted change that can end in no other way.
//! * A replica's record is deleted only after the replica has left the group. Its data is deleted
//!   only through the [`gate`].
//! * A Raft id is never reused. A replica that has lost its data is replaced under a new id. Under
//!   the old one it could vote twice in a term (Raft, section 5.2), or lack entries that it has
//!   acknowledged.

use std::collections::BTreeSet;
use std::time::Duration;

use ballast_api::health::ReplicaHealth;
use ballast_api::{ReplicaId, ReplicaRole};

use crate::view::{Group, Replica, State, View};
use crate::{gate, witness};

/// One membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Choose a pool and record a new replica in it.
    AddReplica,
    /// Create a recorded replica in its pool, and add it to the group as a learner.
    Join {
        /// Its Raft id.
        replica: u64,
    },
    /// Replace the set of voters.
    ChangeVoters {
        /// The Raft ids of all new voters.
        voters: Vec<u64>,
    },
    /// Remove a member that has never voted.
    RemoveLearner {
        /// Its Raft id.
        replica: u64,
    },
    /// Delete a replica that is not a member, and its record.
    Drop {
        /// Its Raft id.
        replica: u64,
    },
}

/// The result of [`plan`]. The default means that the volume needs nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The next step, if one can be taken.
    pub step: Option<Step>,
    /// What the volume is waiting for, as text for its status.
    pub waiting: Option<String>,
}

fn step(step: Step) -> Plan {
    Plan { step: Some(step), waiting: None }
}

fn waiting(text: impl Into<String>) -> Plan {
    Plan { step: None, waiting: Some(text.into()) }
}

/// The next step towards `wanted` replicas, for a volume whose group has been formed. A replica
/// whose pool has not responded for `grace` is replaced.
pub fn plan(view: &View, wanted: usize, grace: Duration) -> Plan {
    let Some(group) = &view.group else { return waiting(why_no_leader(view)) };
    // A partitioned leader keeps its role for a while, and its report of the others may be stale.
    if !group.has_quorum() {
        return waiting("the leader cannot reach a majority of the replicas");
    }
    let membership = Membership::new(view, group, wanted, grace);
    let plan = membership
        .remove_unwanted()
        .or_else(|| membership.admit_recorded())
        .or_else(|| membership.change_voters())
        .or_else(|| membership.add_missing())
        .or_else(|| membership.remove_surplus_learner())
        .unwrap_or_else(|| membership.progress());
    membership.validate(&plan);
    plan
}

/// Membership cannot change until a majority of the voters has elected a leader.
pub(crate) fn why_no_leader(view: &View) -> String {
    let all = view.replicas.len();
    match view.replicas.iter().filter(|replica| !replica.here()).count() {
        0 => {
            String::from("no leader: an election takes seconds; if this persists, check the network between the pools")
        }
        1 if view.replicas.iter().any(|replica| replica.is_witness() && replica.here()) => String::from(
            "no leader: if this persists, the unavailable replica has writes that the other lacks; restore its pool",
        ),
        down if 2 * down < all => format!(
            "no leader: {down} of {all} replicas are not responding; if this persists, restore their pools, and check \
             the network between the others"
        ),
        down => format!("no quorum: {down} of {all} replicas are not responding; restore their pools"),
    }
}

/// A group that has a quorum, compared with the group that the volume should have.
struct Membership<'a> {
    view: &'a View,
    group: &'a Group,
    wanted: usize,
    /// The data replicas that are neither lost nor leaving.
    usable: Vec<u64>,
    voters: BTreeSet<u64>,
    /// The voters without the witness.
    data_voters: BTreeSet<u64>,
    /// The witness to keep.
    witness: Option<&'a Replica>,
}

impl<'a> Membership<'a> {
    fn new(view: &'a View, group: &'a Group, wanted: usize, grace: Duration) -> Self {
        let is_usable = |replica: &&Replica| !replica.is_witness() && !replica.deleting && !replica.lost(grace);
        let usable: Vec<u64> = view.replicas.iter().filter(is_usable).map(|replica| replica.id).collect();
        let voters: BTreeSet<u64> = group.voters().map(|member| member.replica).collect();
        let data_voters: BTreeSet<u64> = voters.iter().copied().filter(|id| !ReplicaId(*id).is_witness()).collect();
        let witness_may_join = wanted == witness::REPLICAS && usable.len() >= wanted && data_voters.len() >= wanted;
        let witness = witness::kept(view, group, witness_may_join, grace);
        Self { view, group, wanted, usable, voters, data_voters, witness }
    }

    fn validate(&self, plan: &Plan) {
        match &plan.step {
            Some(Step::Drop { replica }) => assert!(!self.is_member(*replica), "a member is never dropped"),
            Some(Step::RemoveLearner { replica }) => assert!(!self.voters.contains(replica), "a voter is no learner"),
            Some(Step::Join { replica }) => assert!(!self.is_member(*replica), "a member joins only once"),
            Some(Step::ChangeVoters { .. } | Step::AddReplica) | None => {}
        }
    }

    fn is_member(&self, id: u64) -> bool {
        self.group.member(id).is_some()
    }

    fn is_kept(&self, id: u64) -> bool {
        self.usable.contains(&id) || self.witness.is_some_and(|witness| witness.id == id)
    }

    /// A copy in an unresponsive pool is the last resort until its replacement votes.
    fn is_last_resort(&self, replica: &Replica) -> bool {
        self.data_voters.len() < self.wanted
            && !replica.deleting
            && !replica.is_witness()
            && matches!(replica.state, State::Silent { .. })
    }

    /// Drops the non-members that are lost or leaving, and then removes such learners.
    fn remove_unwanted(&self) -> Option<Plan> {
        // A replica that is leaving may be needed to commit the change.
        if self.group.changing {
            return None;
        }
        let is_obsolete = |replica: &&Replica| {
            !self.is_member(replica.id) && !self.is_kept(replica.id) && !self.is_last_resort(replica)
        };
        if let Some(obsolete) = self.view.replicas.iter().find(is_obsolete) {
            return Some(step(Step::Drop { replica: obsolete.id }));
        }
        let learner = self.group.members.iter().find(|member| !member.voter && !self.is_kept(member.replica))?;
        Some(step(Step::RemoveLearner { replica: learner.replica }))
    }

    /// Joins a usable replica that is not a member, or drops it if there are enough without it.
    fn admit_recorded(&self) -> Option<Plan> {
        let is_outside = |replica: &&Replica| self.usable.contains(&replica.id) && !self.is_member(replica.id);
        let outside = self.view.replicas.iter().rev().find(is_outside)?;
        let is_surplus = self.usable.len() > self.wanted;
        Some(match (is_surplus, self.group.changing) {
            (true, true) => self.finish_change(self.voters.clone()),
            (true, false) => step(Step::Drop { replica: outside.id }),
            // The leader adds no member while a change of voters is unfinished.
            (false, true) => return None,
            (false, false) => match outside.state {
                State::Absent | State::Here { .. } => step(Step::Join { replica: outside.id }),
                _ => waiting(format!("waiting for pool {} of a new replica to respond", outside.pool)),
            },
        })
    }

    fn change_voters(&self) -> Option<Plan> {
        let next = self.next_voters();
        if self.group.changing {
            return Some(self.finish_change(next));
        }
        if next == self.voters {
            return None;
        }
        let voters = Vec::from_iter(next);
        Some(match gate::removed_fork(self.view, self.group, &voters) {
            Some(forked) => waiting(format!("the forked replica in pool {} is kept", forked.pool)),
            None => step(Step::ChangeVoters { voters }),
        })
    }

    /// Ends an unfinished change, with the `preferred` voters unless the leader would refuse them. No repair can
    /// start before that.
    fn finish_change(&self, preferred: BTreeSet<u64>) -> Plan {
        let reached = preferred.iter().filter(|id| self.group.reaches(**id)).count();
        let witnesses = preferred.iter().filter(|id| ReplicaId(**id).is_witness()).count();
        let is_accepted = 2 * reached > preferred.len() && witnesses <= 1;
        let voters = if is_accepted { preferred } else { self.voters_with_a_quorum() };
        step(Step::ChangeVoters { voters: Vec::from_iter(voters) })
    }

    /// The voters that respond, and as many of the others as they outnumber.
    fn voters_with_a_quorum(&self) -> BTreeSet<u64> {
        let (mut kept, mut unreached): (Vec<u64>, Vec<u64>) =
            self.data_voters.iter().partition(|id| self.group.reaches(**id));
        if kept.len() == 1 && !unreached.is_empty() {
            kept.extend(self.voters.difference(&self.data_voters).find(|id| self.group.reaches(**id)));
        }
        unreached.sort_by_key(|id| !self.usable.contains(id));
        unreached.truncate(kept.len().saturating_sub(1));
        kept.into_iter().chain(unreached).collect()
    }

    fn next_voters(&self) -> BTreeSet<u64> {
        let Self { group, wanted, usable, voters, .. } = self;
        // Of the current replicas, the leader comes first, and voters come before learners.
        let mut current: Vec<u64> = usable.iter().copied().filter(|id| group.caught_up(*id)).collect();
        current.sort_by_key(|id| (*id != group.leader, !voters.contains(id), *id));
        let mut next: BTreeSet<u64> = current.into_iter().take(*wanted).collect();
        // While too few are current, other voters keep their vote: usable ones first, and then the
        // leader, because it is the source of the rebuilds.
        let mut others: Vec<u64> = self.data_voters.difference(&next).copied().collect();
        others.sort_by_key(|id| (!usable.contains(id), *id != group.leader, *id));
        others.truncate(wanted - next.len());
        next.extend(others);
        // Two voters stop if either fails, so a single voter goes straight to three if it can.
        if voters.len() == 1 && next.len() == 2 && *wanted > 2 && usable.len() >= *wanted && next.is_superset(voters) {
            next.clone_from(voters);
        }
        next.extend(witness::voter(group, &next, self.witness.map(|witness| witness.id)));
        next
    }

    fn add_missing(&self) -> Option<Plan> {
        if self.usable.len() < self.wanted {
            return Some(step(Step::AddReplica));
        }
        let witness = self.witness.filter(|witness| !self.is_member(witness.id))?;
        matches!(witness.state, State::Absent | State::Here { .. }).then(|| step(Step::Join { replica: witness.id }))
    }

    /// Cancels a rebuild that is no longer needed. A voter that has returned but lags or keeps
    /// stopping does not count, because the rebuild would have to start again.
    fn remove_surplus_learner(&self) -> Option<Plan> {
        let is_working = |id: &u64| {
            let role = self.view.replicas.iter().find(|replica| replica.id == *id).and_then(Replica::role);
            self.group.caught_up(*id) && !matches!(role, None | Some(ReplicaRole::Stopped | ReplicaRole::Failed))
        };
        if self.usable.len() <= self.wanted || !self.voters.iter().all(is_working) {
            return None;
        }
        let learner = self.usable.iter().rev().find(|id| !self.voters.contains(id))?;
        Some(step(Step::RemoveLearner { replica: *learner }))
    }

    /// What the volume waits for when there is no step to take.
    fn progress(&self) -> Plan {
        let group = self.group;
        let is_behind = |replica: &&Replica| self.usable.contains(&replica.id) && !group.caught_up(replica.id);
        match self.view.replicas.iter().find(is_behind) {
            Some(Replica { id, pool, .. }) => match group.member(*id).map(|member| group.health(member)) {
                Some(health @ (ReplicaHealth::Stalled(_) | ReplicaHealth::Unreachable)) => {
                    waiting(format!("the replica in pool {pool}: {health}"))
                }
                _ => waiting(format!("the replica in pool {pool} is being rebuilt")),
            },
            None if self.witness.is_some_and(|witness| !group.caught_up(witness.id)) => {
                waiting("the witness is unavailable or behind")
            }
            None => Plan::default(),
        }
    }
}

#[cfg(test)]
mod tests;
