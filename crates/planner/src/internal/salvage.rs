//! Decides whether a volume may be restarted from one replica.

use ballast_api::control::ReplicaStatus;
use ballast_api::{ReplicaId, ReplicaRole};

use crate::lineage::{generation, is_superseded};
use crate::view::Group;

/// Why a volume is not salvaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Its members can continue without a loss.
    HasMajority,
    /// The chosen pool runs no replica with its data.
    NoReplica,
}

/// Checks a salvage from `survivor`, the replica in the chosen pool, and returns the generation that it starts.
/// `found` are the volume's replicas in all pools that respond. `recorded` is the last generation that the
/// controller knows of.
pub fn assess(found: &[&ReplicaStatus], survivor: Option<&ReplicaStatus>, recorded: u32) -> Result<u32, Refusal> {
    // A replica that failed to start reports id 0.
    let counts = |replica: &&ReplicaStatus| replica.replica != 0 && !is_superseded(replica, found.iter().copied());
    let running: Vec<&ReplicaStatus> = found.iter().copied().filter(counts).collect();
    let newest = running.iter().map(|replica| generation(replica)).fold(recorded, u32::max);
    if majority_forbids(&running, newest) {
        return Err(Refusal::HasMajority);
    }
    match survivor {
        Some(replica) if replica.replica != 0 && !ReplicaId(replica.replica).is_witness() => {
            Ok(newest.saturating_add(1))
        }
        _ => Err(Refusal::NoReplica),
    }
}

/// Whether the `running` replicas can continue without a loss. `newest` is the volume's current generation.
fn majority_forbids(running: &[&ReplicaStatus], newest: u32) -> bool {
    // After a fork, a majority may be the side that has lost writes.
    let is_forked =
        running.iter().any(|replica| replica.role() == ReplicaRole::Forked && generation(replica) == newest);
    !is_forked && has_majority(running, newest)
}

/// Whether enough voters of the generation `newest` run to elect a leader.
fn has_majority(running: &[&ReplicaStatus], newest: u32) -> bool {
    let eligible = || running.iter().filter(|replica| generation(replica) == newest);
    let Some(latest) = eligible().max_by_key(|replica| replica.applied_index) else { return false };
    // During a change of voters a majority of each set is needed, and only a leader knows whether it has one.
    if latest.changing {
        return eligible().any(|replica| replica.is_leader() && Group::led_by(replica, String::new()).has_quorum());
    }
    let voters = latest.members.iter().filter(|member| member.voter);
    let present = voters.clone().filter(|voter| eligible().any(|replica| replica.replica == voter.replica));
    // A witness that is ahead of the only replica does not vote for it.
    let (witnesses, replicas): (Vec<&&ReplicaStatus>, Vec<_>) =
        eligible().partition(|replica| ReplicaId(replica.replica).is_witness());
    let needs_witness = !witnesses.is_empty() && replicas.len() < 2;
    let is_recovering = eligible().any(|replica| replica.recovering);
    present.count() > voters.count() / 2
        && (!(needs_witness || is_recovering) || eligible().any(|replica| replica.is_leader()))
}

#[cfg(test)]
mod tests {
    use ballast_api::control::MemberStatus;

    use super::*;

    #[test]
    fn a_recovering_replica_makes_no_majority_without_a_leader() {
        let voter = |replica| MemberStatus { replica, voter: true, ..MemberStatus::default() };
        let follower = |replica, recovering| ReplicaStatus {
            replica,
            recovering,
            role: "follower".to_owned(),
            members: (1..=3).map(voter).collect(),
            ..ReplicaStatus::default()
        };
        assert!(has_majority(&[&follower(1, false), &follower(2, false)], 0));
        assert!(!has_majority(&[&follower(1, false), &follower(2, true)], 0));
    }

    #[test]
    fn a_fork_permits_a_salvage_beside_a_majority() {
        let voter = |replica| MemberStatus { replica, voter: true, ..MemberStatus::default() };
        let status = |replica, role: &str| ReplicaStatus {
            replica,
            role: role.to_owned(),
            members: (1..=3).map(voter).collect(),
            ..ReplicaStatus::default()
        };
        let (leader, follower) = (status(1, "leader"), status(2, "follower"));
        assert!(majority_forbids(&[&leader, &follower, &status(3, "follower")], 0));
        assert!(!majority_forbids(&[&leader, &follower, &status(3, "forked")], 0));
    }

    #[test]
    fn during_a_change_of_voters_only_a_leader_shows_a_majority() {
        let voter =
            |replica| MemberStatus { replica, voter: true, in_contact: Some(replica <= 2), ..MemberStatus::default() };
        let status = |replica, role: &str| ReplicaStatus {
            replica,
            role: role.to_owned(),
            changing: true,
            members: (1..=4).map(voter).collect(),
            ..ReplicaStatus::default()
        };
        assert!(has_majority(&[&status(1, "leader"), &status(2, "follower")], 0));
        assert!(!has_majority(&[&status(1, "candidate"), &status(2, "follower"), &status(3, "follower")], 0));
    }
}
