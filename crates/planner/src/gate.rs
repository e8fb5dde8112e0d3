//! The planner's part of the gate before a replica is deleted.
//!
//! The proof takes I/O, so the pools provide it: `ChangeVoters` and `RetireReplica` succeed only after a
//! replica that stays has read all its blocks. A controller must carry out every drop with [`retirement`],
//! and not while the replica [`may_vote`].

use ballast_api::ReplicaRole;
use ballast_api::control::{Member, ReplicaStatus, RetireReplicaRequest, VolumeRef};

use crate::lineage;
use crate::view::{Group, Replica, View};

/// The request that deletes a former member of `group`. Without a group, it deletes only a replica that
/// has no data.
pub fn retirement(replica: VolumeRef, group: Option<&Group>) -> RetireReplicaRequest {
    let voters = group.into_iter().flat_map(Group::voters);
    let mut request = RetireReplicaRequest::default();
    request.replica = Some(replica);
    request.keepers = voters.map(|voter| Member { replica: voter.replica, pool: voter.pool.clone() }).collect();
    request
}

/// Whether a quorum may still depend on a dropped replica, given the volume's `statuses` from all pools.
///
/// A drop can rest on the report of a deposed leader, whose successor has made the replica a voter. An audit does
/// not notice that, because it compares only data.
pub fn may_vote<'a>(replica: u64, mut statuses: impl Iterator<Item = &'a ReplicaStatus> + Clone) -> bool {
    let Some(((), leader)) = lineage::leader(statuses.clone().map(|status| ((), status)), |_| true) else {
        return true;
    };
    let is_deposed = statuses.any(|status| {
        let takes_part = matches!(status.role(), ReplicaRole::Follower | ReplicaRole::Candidate);
        status.term > leader.term && takes_part && lists_voter(leader, status.replica)
    });
    is_deposed || leader.changing || lists_voter(leader, replica)
}

fn lists_voter(status: &ReplicaStatus, replica: u64) -> bool {
    status.members.iter().any(|member| member.replica == replica && member.voter)
}

/// A forked replica that a change to `voters` would remove. It has to stay until an administrator decides.
pub(crate) fn removed_fork<'a>(view: &'a View, group: &'a Group, voters: &[u64]) -> Option<&'a Replica> {
    view.voters(group).find(|replica| replica.role() == Some(ReplicaRole::Forked) && !voters.contains(&replica.id))
}

#[cfg(test)]
mod tests {
    use ballast_api::control::MemberStatus;

    use super::*;

    fn status(replica: u64, role: &str, term: u64, voters: &[u64]) -> ReplicaStatus {
        let voter = |id: &u64| MemberStatus { replica: *id, voter: true, ..MemberStatus::default() };
        let members = voters.iter().map(voter).collect();
        ReplicaStatus { replica, role: role.to_owned(), term, members, ..ReplicaStatus::default() }
    }

    #[test]
    fn a_dropped_replica_stays_until_the_current_leader_has_removed_it() {
        let old = || status(1, "leader", 1, &[1, 2, 3]);
        assert!(!may_vote(4, [old(), status(2, "follower", 1, &[1, 2, 3])].iter()));
        assert!(may_vote(4, [old(), status(2, "leader", 2, &[2, 4])].iter()));
        assert!(may_vote(4, [old(), status(3, "follower", 2, &[1, 2, 3])].iter()));
        assert!(may_vote(4, [ReplicaStatus { changing: true, ..old() }].iter()));
        assert!(may_vote(4, [old(), status(2, "candidate", 2, &[2, 4])].iter()));
        assert!(may_vote(4, [status(4, "follower", 2, &[2, 4])].iter()), "no leader has responded");
    }

    #[test]
    fn the_terms_of_former_and_forked_members_keep_no_replica() {
        let former = status(4, "follower", 9, &[1, 2, 4]);
        assert!(!may_vote(4, [status(1, "leader", 1, &[1, 2, 3]), status(3, "forked", 9, &[]), former].iter()));
    }
}
