//! Tells the volume from its former replicas, which a restored disk or a salvage can bring back to life.
//!
//! Such a replica may elect itself repeatedly, so neither its term nor its log index shows that it is old.
//! Raft ids do: they only grow, and an id that has left its group never returns.

use ballast_api::ReplicaId;
use ballast_api::control::ReplicaStatus;

use crate::view::is_led_by;

/// The number of times that the replica's group was salvaged: the upper 32 bits of its term.
pub fn generation(replica: &ReplicaStatus) -> u32 {
    (replica.term >> 32) as u32
}

/// The members of a group at one time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Roster {
    /// See [`generation`].
    pub generation: u32,
    /// Their Raft ids.
    pub ids: Vec<u64>,
}

impl Roster {
    /// The voters that a replica knows.
    pub fn voters(replica: &ReplicaStatus) -> Self {
        Self::of(replica, false)
    }

    fn of(replica: &ReplicaStatus, with_learners: bool) -> Self {
        let members = replica.members.iter().filter(|member| member.voter || with_learners);
        Self { generation: generation(replica), ids: members.map(|member| member.replica).collect() }
    }

    /// Whether all of `other` had left the group by the time of this roster. Had they joined it later, their ids
    /// would be higher than any of this one.
    pub fn supersedes(&self, other: &Self) -> bool {
        let highest = |roster: &Self| roster.ids.iter().map(|id| ReplicaId(*id).number()).max();
        let is_disjoint = !other.ids.is_empty() && other.ids.iter().all(|id| !self.ids.contains(id));
        match self.generation.cmp(&other.generation) {
            std::cmp::Ordering::Equal => is_disjoint && highest(self) > highest(other),
            order => order.is_gt(),
        }
    }
}

/// Whether one of `all` shows that the voters which `replica` knows have been replaced.
pub fn is_superseded<'a>(replica: &ReplicaStatus, mut all: impl Iterator<Item = &'a ReplicaStatus>) -> bool {
    let voters = Roster::voters(replica);
    all.any(|other| Roster::of(other, true).supersedes(&voters))
}

/// The replica whose list of members is the most recent.
pub fn newest<'a>(all: impl Iterator<Item = &'a ReplicaStatus> + Clone) -> Option<&'a ReplicaStatus> {
    let current = all.clone().filter(|replica| !is_superseded(replica, all.clone()));
    current.max_by_key(|replica| (generation(replica), replica.applied_index))
}

/// The volume's leader among the replicas that were `found`, each with its pool.
///
/// A replica for which `is_recorded` holds must be that leader or follow it; see [`is_led_by`].
pub fn leader<'a, P>(
    found: impl Iterator<Item = (P, &'a ReplicaStatus)> + Clone,
    is_recorded: impl Fn(&ReplicaStatus) -> bool,
) -> Option<(P, &'a ReplicaStatus)> {
    let all = || found.clone().map(|(_, status)| status);
    let counts = |leader: &ReplicaStatus| {
        all().any(|replica| is_led_by(replica, leader) && is_recorded(replica)) && !is_superseded(leader, all())
    };
    found.clone().filter(|(_, status)| counts(status)).max_by_key(|(_, status)| status.term)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{SALVAGED, status};

    fn leader_of(all: &[ReplicaStatus], recorded: &[u64]) -> Option<u64> {
        let found = all.iter().map(|status| ((), status));
        leader(found, |status| recorded.contains(&status.replica)).map(|(_, status)| status.replica)
    }

    #[test]
    fn a_restored_former_member_does_not_lead_whatever_its_term_and_the_record() {
        let (stale, real) = (status(1, "leader", 50, &[1]), status(9, "leader", 2, &[9]));
        for recorded in [&[9][..], &[1, 9]] {
            assert_eq!(leader_of(&[stale.clone(), real.clone()], recorded), Some(9));
        }
        assert_eq!(leader_of(&[stale.clone(), real], &[1]), None, "the record is out of date");
        assert_eq!(leader_of(&[stale], &[9]), None, "the real replica's pool is down");
    }

    #[test]
    fn a_former_member_that_was_restored_during_its_move_does_not_lead() {
        let mut stale = status(1, "leader", 50, &[1, 9]);
        stale.members[1].voter = false;
        assert_eq!(leader_of(&[stale, status(9, "leader", 2, &[9])], &[1, 9]), Some(9));
    }

    #[test]
    fn a_group_from_before_a_salvage_does_not_lead() {
        let all = [status(1, "leader", 7, &[1, 2, 3]), status(3, "candidate", SALVAGED, &[3])];
        assert_eq!(leader_of(&all, &[1, 2, 3]), None);
    }

    #[test]
    fn a_removed_member_with_a_higher_id_does_not_displace_the_leader() {
        let all = [status(1, "leader", 3, &[1]), status(4, "follower", 2, &[1, 2, 4])];
        assert_eq!(leader_of(&all, &[1]), Some(1));
    }

    #[test]
    fn a_leader_without_a_record_counts_if_a_recorded_replica_follows_it() {
        let follower = ReplicaStatus { leader: 2, ..status(1, "follower", 3, &[1, 2]) };
        assert_eq!(leader_of(&[follower, status(2, "leader", 3, &[1, 2])], &[1]), Some(2));
    }
}
