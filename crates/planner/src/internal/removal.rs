//! Decides whether a replica of a volume that still exists may be deleted.

use ballast_api::control::{ReplicaStatus, RetireReplicaRequest, VolumeRef};
use ballast_api::{ReplicaId, ReplicaRole};

use crate::gate;
use crate::lineage::{self, generation};
use crate::view::Group;

/// Why a former member is not deleted by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Kept {
    /// See [`gate::may_vote`]. This passes.
    #[error("a replica is kept until its group has removed it")]
    MayVote,
    /// See [`predates_salvage`]. Only an administrator ends this.
    #[error("the replica is from before a salvage, and may hold writes that the volume has lost")]
    SinceSalvage,
    /// It is the only copy beside the one voter with data. This passes when the new replica votes.
    #[error("the replica is kept until the volume has a second copy again")]
    OnlySpare,
}

/// Why an administrator may not discard a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Needed {
    /// The volume cannot do without it.
    #[error("the volume has no quorum without this replica")]
    NoQuorum,
    /// It is a working member, which a drain or scaling removes after an audit.
    #[error("the replica is a working member of the volume")]
    Working,
}

/// Whether a salvage has left this replica behind with data. `all` are the volume's replicas in all pools.
pub fn predates_salvage<'a>(replica: &ReplicaStatus, mut all: impl Iterator<Item = &'a ReplicaStatus>) -> bool {
    let has_data = replica.last_index > 0 && !ReplicaId(replica.replica).is_witness();
    has_data && all.any(|other| generation(other) > generation(replica))
}

fn group_of<'a>(all: impl Iterator<Item = &'a ReplicaStatus> + Clone) -> Option<Group> {
    lineage::leader(all.map(|status| ((), status)), |_| true).map(|(_, leader)| Group::led_by(leader, String::new()))
}

/// Whether a former member is the only copy beside the group's one data voter, while another copy is coming: a learner
/// is being filled, or a former witness is about to free its pool. The old copy may lack writes, but it can be exported.
fn is_only_spare<'a>(held: &ReplicaStatus, group: &Group, mut all: impl Iterator<Item = &'a ReplicaStatus>) -> bool {
    let is_witness = |id: u64| ReplicaId(id).is_witness();
    let count = |is_voter| group.members.iter().filter(|it| it.voter == is_voter && !is_witness(it.replica)).count();
    let is_coming = count(false) > 0 || all.any(|it| is_witness(it.replica) && group.member(it.replica).is_none());
    held.applied_index > 0 && !is_witness(held.replica) && count(true) == 1 && is_coming
}

/// The request that deletes a former member after an audit. `all` are the volume's replicas in all pools.
pub fn retirement<'a>(
    replica: VolumeRef,
    all: impl Iterator<Item = &'a ReplicaStatus> + Clone,
) -> Result<RetireReplicaRequest, Kept> {
    if all.clone().any(|held| held.replica == replica.replica && predates_salvage(held, all.clone())) {
        return Err(Kept::SinceSalvage);
    }
    if gate::may_vote(replica.replica, all.clone()) {
        return Err(Kept::MayVote);
    }
    let (held, group) = (all.clone().find(|held| held.replica == replica.replica), group_of(all.clone()));
    if held.zip(group.as_ref()).is_some_and(|(held, group)| is_only_spare(held, group, all)) {
        return Err(Kept::OnlySpare);
    }
    Ok(gate::retirement(VolumeRef { unused: false, ..replica }, group.as_ref()))
}

/// Checks an administrator's request to delete the `held` replica of the pool with this id, without an audit.
pub fn check_discard(held: &ReplicaStatus, pool: &[u8], group: Option<&Group>) -> Result<(), Needed> {
    let group = group.filter(|group| group.has_quorum()).ok_or(Needed::NoQuorum)?;
    // A replica that cannot start reports id 0.
    let is_member = group.members.iter().any(|one| one.pool == pool && [0, one.replica].contains(&held.replica));
    // A restored replica recovers for ever if it knows none of the present voters.
    let is_working = !held.recovering && !matches!(held.role(), ReplicaRole::Forked | ReplicaRole::Failed);
    if (is_member || group.changing) && is_working {
        return Err(Needed::Working);
    }
    // A failed replica may still vote.
    let others = group.voters().filter(|voter| voter.pool != pool && group.caught_up(voter.replica));
    if 2 * others.count() > group.voters().count() { Ok(()) } else { Err(Needed::NoQuorum) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{SALVAGED, status};

    fn keepers(replica: u64, all: &[ReplicaStatus]) -> Result<Vec<u64>, Kept> {
        let request = retirement(VolumeRef { replica, ..VolumeRef::default() }, all.iter())?;
        Ok(request.keepers.iter().map(|keeper| keeper.replica).collect())
    }

    #[test]
    fn a_salvage_keeps_every_other_replica_with_data() {
        let witness = ReplicaId::witness(3).0;
        let blank = ReplicaStatus { last_index: 0, ..status(4, "learner", 0, &[]) };
        let all = [
            status(1, "leader", SALVAGED, &[1]),
            status(2, "follower", 5, &[1, 2, witness]),
            status(witness, "follower", 5, &[1, 2, witness]),
            blank,
        ];
        assert_eq!([2, witness, 4].map(|id| keepers(id, &all)), [Err(Kept::SinceSalvage), Ok(vec![1]), Ok(vec![1])]);
    }

    #[test]
    fn the_only_spare_copy_stays_while_another_is_coming() {
        let former = ReplicaStatus { applied_index: 5, ..status(2, "follower", 1, &[1, 2]) };
        let (alone, witness) = (status(1, "leader", 1, &[1]), ReplicaId::witness(3).0);
        let filling = |voters: &[u64]| {
            let mut leader = status(1, "leader", 1, voters);
            leader.members.push(ballast_api::control::MemberStatus { replica: 4, ..Default::default() });
            leader
        };
        assert_eq!(keepers(2, &[filling(&[1]), former.clone()]), Err(Kept::OnlySpare));
        assert_eq!(keepers(2, &[filling(&[1, 5]), former.clone()]), Ok(vec![1, 5]));
        let vacating = [alone.clone(), former.clone(), status(witness, "follower", 1, &[1, 2])];
        assert_eq!([2, witness].map(|id| keepers(id, &vacating)), [Err(Kept::OnlySpare), Ok(vec![1])]);
        assert_eq!(keepers(2, &[alone, former]), Ok(vec![1]), "its pool may be the only one for a new copy");
    }

    #[test]
    fn a_restored_former_member_never_vouches_for_the_real_replica() {
        let all = [status(1, "leader", 50, &[1]), status(9, "leader", 2, &[9])];
        assert_eq!([keepers(9, &all), keepers(1, &all)], [Err(Kept::MayVote), Ok(vec![9])]);
    }

    #[test]
    fn only_a_replica_that_the_volume_can_do_without_is_discarded() {
        let mut leader = status(1, "leader", 1, &[1, 2, 3]);
        leader.members.iter_mut().for_each(|member| member.pool = vec![member.replica as u8].into());
        let mut group = Group::led_by(&leader, String::new());
        let check = |id: u64, role, group: Option<&Group>| check_discard(&status(id, role, 1, &[]), &[id as u8], group);
        assert_eq!(check(2, "follower", Some(&group)), Err(Needed::Working));
        assert_eq!((check(2, "forked", Some(&group)), check(4, "follower", Some(&group))), (Ok(()), Ok(())));
        assert_eq!(check(4, "follower", None), Err(Needed::NoQuorum));
        let restored = ReplicaStatus { recovering: true, ..status(2, "candidate", 1, &[2]) };
        assert_eq!(check_discard(&restored, &[2], Some(&group)), Ok(()));
        group.members[2].in_contact = Some(false);
        assert_eq!(check(2, "failed", Some(&group)), Err(Needed::NoQuorum));
    }
}
