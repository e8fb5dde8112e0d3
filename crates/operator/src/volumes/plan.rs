//! The next step towards the replicas that a volume shall have: a pure function of the volume as it is.
//!
//! One step at a time; each is safe to repeat, and the next look at the volume decides anew. The rules:
//!
//! * A replica leaves the voters only when enough others that are caught up stay: never fewer voters than wanted because
//!   of a repair, never a majority of members that do not answer. (The leader refuses the latter as well.)
//!   The exceptions are [`rebuild_in_place`] and [`witness::vacate`].
//! * A replica's object goes only after the replica has left the group.
//! * A replica id is used for one replica. One that has lost its data is replaced by one with a new id: under the old one it
//!   could vote a second time in a term (Raft, section 5.2), or miss entries that it has acknowledged.

use std::collections::BTreeSet;
use std::time::Duration;

use ballast_api::ReplicaId;
use ballast_api::health::ReplicaHealth;

use super::view::{Group, State, View};
use super::witness;

/// Something to do now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Write the object of another replica in a pool to be chosen.
    AddReplica,
    /// Make the replica in its pool, without members, and let the leader fill it.
    Join {
        /// Its Raft id.
        replica: u64,
    },
    /// Make these the voters.
    ChangeVoters {
        /// Raft ids.
        voters: Vec<u64>,
    },
    /// Take a member out that never voted.
    RemoveLearner {
        /// Its Raft id.
        replica: u64,
    },
    /// Delete the object of a replica that is in the group no more.
    Drop {
        /// Its Raft id.
        replica: u64,
    },
}

/// What the volume is doing, for its status.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The next step, if one can be taken.
    pub step: Option<Step>,
    /// What is waited for, for people.
    pub waiting: Option<String>,
}

fn step(step: Step) -> Plan {
    Plan { step: Some(step), waiting: None }
}

fn waiting(text: impl Into<String>) -> Plan {
    Plan { step: None, waiting: Some(text.into()) }
}

/// The next step of a volume whose group was formed, towards `wanted` replicas. A replica that is away for `grace` is
/// replaced.
pub fn plan(view: &View, wanted: usize, grace: Duration) -> Plan {
    let stays = |replica: &&super::view::Replica| !replica.is_witness() && !replica.deleting && !replica.lost(grace);
    let good: Vec<u64> = view.replicas.iter().filter(stays).map(|replica| replica.id).collect();
    let Some(group) = &view.group else {
        // Without a leader nothing can be changed. It comes back with a majority of the voters.
        let away = view.replicas.iter().filter(|replica| !replica.here()).count();
        return match away {
            0 => waiting("leader election in progress"),
            1 if view.replicas.iter().any(|replica| replica.is_witness() && replica.here()) => waiting(
                "no leader: if this persists, the unavailable replica has writes that the other lacks; \
                 restore its pool",
            ),
            _ => waiting(format!(
                "no quorum: {away} of {} replicas are not responding; restore their pools",
                view.replicas.len()
            )),
        };
    };
    // One that was cut off leads on for a while, in its own eyes. What it says of the others may be long out of date.
    if !group.has_quorum() {
        return waiting("the leader cannot reach a majority of the replicas");
    }
    let is_member = |id: u64| group.member(id).is_some();
    let voters: BTreeSet<u64> =
        group.members.iter().filter(|member| member.voter).map(|member| member.replica).collect();

    let data_voters: BTreeSet<u64> = voters.iter().copied().filter(|id| !ReplicaId(*id).is_witness()).collect();
    let witness = witness::kept(
        view,
        group,
        wanted == witness::REPLICAS && good.len() >= wanted && data_voters.len() >= wanted,
        grace,
    );
    let is_kept = |id: u64| good.contains(&id) || witness.is_some_and(|witness| witness.id == id);
    // A copy in a silent pool is the last resort until its replacement votes.
    let is_spared = |replica: &super::view::Replica| {
        data_voters.len() < wanted
            && !replica.deleting
            && !replica.is_witness()
            && matches!(replica.state, State::Silent { .. })
    };

    // Objects of replicas that have left the group, or never came in and are not wanted. Not while a change of members is under way: one
    // that leaves may be needed to agree on that.
    // (Those that left because fewer are wanted are good ones: see below.)
    if let Some(gone) =
        view.replicas.iter().find(|replica| !is_member(replica.id) && !is_kept(replica.id) && !is_spared(replica))
        && !group.changing
    {
        return step(Step::Drop { replica: gone.id });
    }
    // Members that do not vote and are not wanted.
    let unwanted = group.members.iter().find(|member| !member.voter && !is_kept(member.replica));
    if let Some(member) = unwanted
        && !group.changing
    {
        return step(Step::RemoveLearner { replica: member.replica });
    }
    // The leader adds nobody while a change of voters is unfinished, so that change comes first.
    if let Some(new) = view.replicas.iter().rev().find(|replica| good.contains(&replica.id) && !is_member(replica.id))
        && (!group.changing || good.len() > wanted)
    {
        if good.len() > wanted {
            return match group.changing {
                true => step(Step::ChangeVoters { voters: voters.into_iter().collect() }),
                false => step(Step::Drop { replica: new.id }),
            };
        }
        return match new.state {
            State::Absent | State::Here { .. } => step(Step::Join { replica: new.id }),
            _ => waiting(format!("waiting for pool {} of a new replica to respond", new.pool)),
        };
    }

    // The voters there shall be: the good ones that are caught up, voters first, not more than wanted; the leader stays.
    let mut ready: Vec<u64> = good.iter().copied().filter(|id| group.caught_up(*id)).collect();
    ready.sort_by_key(|id| (*id != group.leader, !voters.contains(id), *id));
    let behind: Vec<u64> = good.iter().copied().filter(|id| !ready.contains(id)).collect();
    ready.truncate(wanted);
    let mut next: BTreeSet<u64> = ready.iter().copied().collect();
    // While too few are caught up, those that vote now keep their vote: good ones first, lost ones only while they must.
    // The leader stays as long as it can: it fills others.
    let rank = |id: &u64| (!good.contains(id), *id != group.leader, *id);
    let mut rest: Vec<u64> = data_voters.difference(&next).copied().collect();
    rest.sort_by_key(rank);
    for id in rest {
        if next.len() < wanted {
            next.insert(id);
        }
    }
    // Two cannot do without either of them, and one that is alone has lived so far: from one it goes to three, when there are three.
    if voters.len() == 1 && next.len() == 2 && wanted > 2 && good.len() >= wanted && next.is_superset(&voters) {
        next.clone_from(&voters);
    }
    next.extend(witness::voter(group, &next, witness.map(|witness| witness.id)));
    if next != voters || group.changing {
        return step(Step::ChangeVoters { voters: next.into_iter().collect() });
    }
    if good.len() < wanted {
        return step(Step::AddReplica);
    }
    if let Some(new) =
        witness.filter(|new| !is_member(new.id) && matches!(new.state, State::Absent | State::Here { .. }))
    {
        return step(Step::Join { replica: new.id });
    }
    // A voter that answers again and is behind, or stops again and again, makes nobody superfluous: what is being filled would begin anew.
    let works = |id: &u64| {
        let role = view.replicas.iter().find(|replica| replica.id == *id).map(|replica| &replica.state);
        group.caught_up(*id) && matches!(role, Some(State::Here { role, .. }) if role != "stopped" && role != "failed")
    };
    if good.len() > wanted && voters.iter().all(works) {
        // Learners beyond the wanted number; voters were cut above.
        if let Some(extra) = good.iter().rev().find(|id| !voters.contains(id)) {
            return step(Step::RemoveLearner { replica: *extra });
        }
    }
    match behind.first() {
        Some(id) => match group.member(*id).map(|member| group.health(member)) {
            Some(health @ (ReplicaHealth::Stalled(_) | ReplicaHealth::Unreachable)) => {
                waiting(format!("replica {id}: {health}"))
            }
            _ => waiting(format!("replica {id} is being rebuilt")),
        },
        None if witness.is_some_and(|witness| !group.caught_up(witness.id)) => {
            waiting("the witness is unavailable or behind")
        }
        None => Plan::default(),
    }
}

/// The alternative to [`Step::AddReplica`] when no pool is free: remove a voter that has failed in
/// a working pool, so that [`plan`] drops it and rebuilds it there.
///
/// This deletes a copy before its replacement exists. So the other current voters must be a
/// majority of the group on their own.
pub fn rebuild_in_place(view: &View) -> Option<Step> {
    let has_witness = |group: &Group| group.voters().any(|member| ReplicaId(member.replica).is_witness());
    let group = view.group.as_ref().filter(|group| !group.changing && !has_witness(group))?;
    let voters = || view.replicas.iter().filter(|replica| group.member(replica.id).is_some_and(|member| member.voter));
    let failed = voters().filter(|replica| !replica.deleting).find(|replica| match &replica.state {
        State::Here { role, .. } => role == "failed",
        State::Absent => replica.made && !group.caught_up(replica.id),
        _ => false,
    })?;
    let intact = voters().filter(|replica| {
        replica.here()
            && group.caught_up(replica.id)
            && matches!(&replica.state, State::Here { detail, .. } if detail.is_empty())
    });
    let rest = group.voters().map(|member| member.replica).filter(|id| *id != failed.id);
    (2 * intact.count() > group.voters().count()).then(|| Step::ChangeVoters { voters: rest.collect() })
}

#[cfg(test)]
mod tests;
