//! Validation of membership changes. No I/O: it takes the leader's view and returns a decision.
//!
//! Invariants:
//! * A change never depends on a voter that is unresponsive or far behind. A group that can
//!   acknowledge writes before a change can do so after it.
//! * A decision is valid only for the membership it was based on. The caller proposes it with that
//!   precondition, so one of two concurrent changes is refused.
//! * An interrupted change (its leader died between the two steps of joint consensus) is finished
//!   by requesting the same voters again, or the old ones. Until then no member is added or
//!   removed.

use std::collections::{BTreeMap, BTreeSet};

use ballast_api::{PoolId, ReplicaId};

/// The most entries that a replica may lack when it becomes a voter. A follower under full load is
/// hundreds of entries behind. Another thousand are sent within a second, and the log retains
/// several times as many.
pub const CAUGHT_UP: u64 = 1024;

/// One member, as the leader sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberView {
    /// The pool that holds the replica.
    pub pool: PoolId,
    /// Whether the member is in the old or the new set of voters.
    pub voter: bool,
    /// The last log index known to be stored on the member.
    pub matched: u64,
    /// Whether the member responded recently.
    pub in_contact: bool,
}

/// The group, as its leader sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupView {
    /// All members of the newest membership.
    pub members: BTreeMap<ReplicaId, MemberView>,
    /// The current voters, or the new voters of an unfinished change.
    pub voters: BTreeSet<ReplicaId>,
    /// Whether a change of voters is in its joint configuration.
    pub joint: bool,
    /// Whether the newest membership is committed.
    pub committed: bool,
    /// The leader's last entry.
    pub last: u64,
}

/// The action that a valid membership request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plan {
    /// The group already has this membership.
    Nothing,
    /// The change must be proposed.
    Propose,
}

/// Why a membership change is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The requested set of voters is empty.
    #[error("a group needs at least one voter")]
    NoVoters,
    /// Ids start at 1.
    #[error("invalid replica id 0; ids start at 1 and are never reused within a volume")]
    NoId,
    /// A requested voter is not a member of the group.
    #[error("the group has no member with id {0}: create replica {0} on its pool and add it with AddLearner first")]
    NotMember(ReplicaId),
    /// A new voter is too far behind the leader.
    #[error(
        "replica {replica} has not caught up: it has entry {matched} of {last}, at most {CAUGHT_UP} may be missing; \
         retry later"
    )]
    Behind {
        /// The replica that was requested.
        replica: ReplicaId,
        /// The replica's last entry.
        matched: u64,
        /// The leader's last entry.
        last: u64,
    },
    /// A new voter is unresponsive.
    #[error("replica {0} is not responding to the leader and cannot become a voter: check its pool, then retry")]
    Silent(ReplicaId),
    /// The group would lose its quorum.
    #[error(
        "only {in_contact} of the {wanted} requested voters respond to the leader, but a majority is required: restore their pools \
         or choose other voters"
    )]
    NoMajority {
        /// The number of requested voters that respond.
        in_contact: usize,
        /// The number of requested voters.
        wanted: usize,
    },
    /// A member on another pool already has the id.
    #[error(
        "replica {replica} is already a member of the group, on pool {pool}: give the new replica an id that was never used"
    )]
    OtherPool {
        /// The replica that was requested.
        replica: ReplicaId,
        /// The pool that holds the replica.
        pool: PoolId,
    },
    /// The pool already holds another replica of the volume.
    #[error("pool {pool} holds replica {replica} of the volume: choose another pool, or remove that replica first")]
    SamePool {
        /// The replica that the pool already holds.
        replica: ReplicaId,
        /// The pool that was requested.
        pool: PoolId,
    },
    /// The replica is a voter, which only a change of voters can remove.
    #[error("replica {0} is a voter: remove it with ChangeVoters")]
    Voter(ReplicaId),
    /// An earlier change of voters is unfinished.
    #[error("a change of the voters to {} is unfinished: finish it with ChangeVoters first", list(.0))]
    Unfinished(BTreeSet<ReplicaId>),
}

/// A set of voters with a quorum that holds no data, or a witness that adds nothing.
#[derive(Debug, thiserror::Error)]
#[error("a group can have only one witness, and only with at least two data replicas")]
pub(crate) struct InvalidVoters;

pub(crate) fn check_voters(voters: &BTreeSet<ReplicaId>) -> Result<(), InvalidVoters> {
    match voters.iter().filter(|id| id.is_witness()).count() {
        0 => Ok(()),
        1 if voters.len() >= 3 => Ok(()),
        _ => Err(InvalidVoters),
    }
}

fn list(ids: &BTreeSet<ReplicaId>) -> String {
    ids.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

impl GroupView {
    /// The witness's last log index. The witness refuses its vote to a replica with a shorter log.
    pub(crate) fn witness_matched(&self) -> u64 {
        self.members.iter().filter(|(id, _)| id.is_witness()).map(|(_, member)| member.matched).max().unwrap_or(0)
    }

    pub(crate) fn reaches_majority_of(&self, voters: &BTreeSet<u64>) -> bool {
        let members = voters.iter().filter_map(|id| self.members.get(&ReplicaId(*id)));
        2 * members.filter(|member| member.in_contact).count() > voters.len()
    }

    /// Whether the other voters that are responsive and caught up form a majority.
    pub fn can_do_without(&self, replica: ReplicaId) -> bool {
        // A new leader knows nothing about a member's log until that has matched an entry.
        let least = self.last.saturating_sub(CAUGHT_UP).max(self.witness_matched()).max(1);
        let is_fit = |member: &&MemberView| member.in_contact && member.matched >= least;
        let others = self.voters.iter().filter(|id| **id != replica).filter_map(|id| self.members.get(id));
        !self.joint && 2 * others.filter(is_fit).count() > self.voters.len()
    }

    /// Plans a change that makes `wanted` the only voters.
    pub fn change_voters(&self, wanted: &BTreeSet<ReplicaId>) -> Result<Plan, Refusal> {
        if wanted.is_empty() {
            return Err(Refusal::NoVoters);
        }
        if !self.joint && self.committed && *wanted == self.voters {
            return Ok(Plan::Nothing);
        }
        let mut in_contact = 0;
        for id in wanted {
            let member = self.members.get(id).ok_or(Refusal::NotMember(*id))?;
            in_contact += usize::from(member.in_contact);
            if member.voter {
                continue;
            }
            if !member.in_contact {
                return Err(Refusal::Silent(*id));
            }
            // 0 means that the member's progress is unknown, and even a short log may hold much
            // data.
            if member.matched == 0 || member.matched.saturating_add(CAUGHT_UP) < self.last {
                return Err(Refusal::Behind { replica: *id, matched: member.matched, last: self.last });
            }
        }
        if in_contact * 2 <= wanted.len() {
            return Err(Refusal::NoMajority { in_contact, wanted: wanted.len() });
        }
        Ok(Plan::Propose)
    }

    /// Plans the addition of a learner.
    pub fn add_learner(&self, replica: ReplicaId, pool: PoolId) -> Result<Plan, Refusal> {
        if replica.0 == 0 {
            return Err(Refusal::NoId);
        }
        match self.members.get(&replica) {
            Some(member) if member.pool == pool => {
                return Ok(if self.committed { Plan::Nothing } else { Plan::Propose });
            }
            Some(member) => return Err(Refusal::OtherPool { replica, pool: member.pool }),
            None => {}
        }
        if let Some((replica, _)) = self.members.iter().find(|(_, member)| member.pool == pool) {
            return Err(Refusal::SamePool { replica: *replica, pool });
        }
        self.propose_unless_joint()
    }

    /// Plans the removal of a learner.
    pub fn remove_learner(&self, replica: ReplicaId) -> Result<Plan, Refusal> {
        match self.members.get(&replica) {
            None if self.committed => Ok(Plan::Nothing),
            None => Ok(Plan::Propose),
            Some(member) if member.voter => Err(Refusal::Voter(replica)),
            Some(_) => self.propose_unless_joint(),
        }
    }

    /// Refuses other changes during a joint configuration. openraft would finish both together, and
    /// keep the outgoing voters as members.
    fn propose_unless_joint(&self) -> Result<Plan, Refusal> {
        if self.joint { Err(Refusal::Unfinished(self.voters.clone())) } else { Ok(Plan::Propose) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAST: u64 = 10_000;

    fn ids<const N: usize>(ids: [u64; N]) -> BTreeSet<ReplicaId> {
        ids.map(ReplicaId).into()
    }

    fn pool(id: u64) -> PoolId {
        PoolId::from_bytes([id as u8; 16])
    }

    /// Voters 1, 2 and 3 and learner 4, all healthy.
    fn group() -> GroupView {
        let member =
            |id: u64| MemberView { pool: pool(id), voter: id < 4, matched: LAST - CAUGHT_UP / 2, in_contact: true };
        GroupView {
            members: (1..=4).map(|id| (ReplicaId(id), member(id))).collect(),
            voters: ids([1, 2, 3]),
            joint: false,
            committed: true,
            last: LAST,
        }
    }

    fn silence(group: &mut GroupView, ids: &[u64]) {
        for id in ids {
            group.members.get_mut(&ReplicaId(*id)).unwrap().in_contact = false;
        }
    }

    #[test]
    fn a_committed_membership_is_not_proposed_again() {
        let mut group = group();
        assert_eq!(group.change_voters(&ids([1, 2, 3])), Ok(Plan::Nothing));
        assert_eq!(group.add_learner(ReplicaId(4), pool(4)), Ok(Plan::Nothing));
        assert_eq!(group.add_learner(ReplicaId(2), pool(2)), Ok(Plan::Nothing));
        assert_eq!(group.remove_learner(ReplicaId(9)), Ok(Plan::Nothing));
        // An uncommitted membership may still be lost with its leader.
        group.committed = false;
        assert_eq!(group.change_voters(&ids([1, 2, 3])), Ok(Plan::Propose));
        assert_eq!(group.add_learner(ReplicaId(4), pool(4)), Ok(Plan::Propose));
        assert_eq!(group.remove_learner(ReplicaId(9)), Ok(Plan::Propose));
    }

    #[test]
    fn a_new_voter_must_be_a_responsive_member_that_has_caught_up() {
        let mut group = group();
        assert_eq!(group.change_voters(&ids([1, 2, 4])), Ok(Plan::Propose));
        assert_eq!(group.change_voters(&ids([1, 2, 5])), Err(Refusal::NotMember(ReplicaId(5))));
        let four = ReplicaId(4);
        group.members.get_mut(&four).unwrap().matched = LAST - CAUGHT_UP - 1;
        let behind = Refusal::Behind { replica: four, matched: LAST - CAUGHT_UP - 1, last: LAST };
        assert_eq!(group.change_voters(&ids([1, 2, 4])), Err(behind));
        // The lag of an existing voter is not checked, because it already counts toward the quorum.
        group.members.get_mut(&ReplicaId(2)).unwrap().matched = 0;
        assert_eq!(group.change_voters(&ids([1, 2])), Ok(Plan::Propose));
        silence(&mut group, &[4]);
        assert_eq!(group.change_voters(&ids([1, 2, 4])), Err(Refusal::Silent(four)));
    }

    #[test]
    fn voters_without_a_responsive_majority_are_refused() {
        let mut group = group();
        assert_eq!(group.change_voters(&ids([])), Err(Refusal::NoVoters));
        silence(&mut group, &[3]);
        assert_eq!(group.change_voters(&ids([1, 2, 4])), Ok(Plan::Propose), "a dead voter is replaced");
        assert_eq!(group.change_voters(&ids([1, 3])), Err(Refusal::NoMajority { in_contact: 1, wanted: 2 }));
        assert_eq!(group.change_voters(&ids([3])), Err(Refusal::NoMajority { in_contact: 0, wanted: 1 }));
        assert_eq!(group.change_voters(&ids([1, 3, 4])), Ok(Plan::Propose));
    }

    #[test]
    fn a_joint_configuration_blocks_learner_changes_until_finished_or_reverted() {
        let mut group = group();
        group.joint = true;
        group.members.get_mut(&ReplicaId(4)).unwrap().voter = true;
        group.voters = ids([2, 3, 4]);
        assert_eq!(group.change_voters(&ids([2, 3, 4])), Ok(Plan::Propose));
        assert_eq!(group.change_voters(&ids([1, 2, 3])), Ok(Plan::Propose));
        let unfinished = Refusal::Unfinished(ids([2, 3, 4]));
        assert!(unfinished.to_string().contains("2, 3, 4"));
        assert_eq!(group.add_learner(ReplicaId(5), pool(5)), Err(unfinished.clone()));
        group.members.get_mut(&ReplicaId(4)).unwrap().voter = false;
        assert_eq!(group.remove_learner(ReplicaId(4)), Err(unfinished));
    }

    #[test]
    fn members_cannot_share_an_id_or_a_pool() {
        let group = group();
        let taken = Refusal::OtherPool { replica: ReplicaId(4), pool: pool(4) };
        assert_eq!(group.add_learner(ReplicaId(4), pool(5)), Err(taken));
        let taken = Refusal::SamePool { replica: ReplicaId(4), pool: pool(4) };
        assert_eq!(group.add_learner(ReplicaId(5), pool(4)), Err(taken));
        assert_eq!(group.add_learner(ReplicaId(0), pool(5)), Err(Refusal::NoId));
        assert_eq!(group.add_learner(ReplicaId(5), pool(5)), Ok(Plan::Propose));
        assert_eq!(group.remove_learner(ReplicaId(4)), Ok(Plan::Propose));
        assert_eq!(group.remove_learner(ReplicaId(3)), Err(Refusal::Voter(ReplicaId(3))));
    }
}
