//! How much a pool can take, and how much a replica needs.

use ballast_api::control::{PoolStatus, ReplicaStatus};
use ballast_api::health::ReplicaHealth;
use ballast_api::{Cause, ReplicaId, ReplicaRole};

use crate::layout::{Availability, Pool, history_bytes};

/// A pool that responds, and refuses new writes above `threshold_percent`. Rebuilds in flight are not counted yet.
pub fn describe(status: &PoolStatus, threshold_percent: u64) -> Pool {
    let below_threshold = (status.capacity_bytes / 100 * threshold_percent).saturating_sub(status.allocated_bytes);
    // A full pool must stay in play, as the source of moves.
    let is_impaired = Cause::of_pool(status).iter().any(|cause| !matches!(cause, Cause::PoolFull | Cause::Filling));
    Pool {
        name: status.name.clone(),
        capacity_bytes: status.capacity_bytes,
        used_bytes: status.allocated_bytes.saturating_sub(status.deleted_bytes),
        writable_bytes: if status.read_only { 0 } else { below_threshold.min(status.free_bytes) },
        availability: if is_impaired { Availability::Unsettled } else { Availability::Open },
        ..Pool::default()
    }
}

/// The space of a new copy of this replica, in a pool that lacks its origin.
pub fn copy_bytes(replica: &ReplicaStatus) -> u64 {
    replica.allocated_bytes.saturating_add(replica.shared_bytes)
}

/// [`copy_bytes`] without the rewind history, which yields to a new replica.
pub fn essential_bytes(leader: &ReplicaStatus) -> u64 {
    copy_bytes(leader).saturating_sub(history_bytes(leader))
}

/// The part of [`copy_bytes`] that a new replica of this leader's volume would share with its origin in `pool`.
pub fn shared_bytes(leader: &ReplicaStatus, pool: &PoolStatus) -> u64 {
    let Some(origin) = &leader.origin else { return 0 };
    // A status may list only a volume's newest snapshot, so a replica that has applied its log is taken to have them all.
    let has_origin = |replica: &ReplicaStatus| {
        let is_voter = matches!(replica.role(), ReplicaRole::Leader | ReplicaRole::Follower | ReplicaRole::Candidate);
        let is_filled = is_voter || (replica.role() == ReplicaRole::Learner && replica.applied_index > 0);
        let is_origin = replica.volume == origin.volume && is_filled && !ReplicaId(replica.replica).is_witness();
        is_origin || replica.origin.as_ref() == Some(origin)
    };
    if pool.replicas.iter().any(has_origin) { leader.shared_bytes } else { 0 }
}

/// Whether the leader of a clone's origin is filling a new replica. The clone's own new replica waits for that, because
/// it can then share those blocks, and would take as long to copy them. A learner that is current may never be
/// promoted, as when an audit finds damage.
pub fn is_origin_arriving(origin_leader: &ReplicaStatus) -> bool {
    let learners =
        origin_leader.members.iter().filter(|member| !member.voter && !ReplicaId(member.replica).is_witness());
    let mut healths =
        learners.map(|learner| ReplicaHealth::of(learner, origin_leader.replica, origin_leader.last_index));
    healths.any(|health| {
        !matches!(health, ReplicaHealth::Current | ReplicaHealth::Unreachable | ReplicaHealth::Stalled(_))
    })
}

/// The status of a clone that waits because of [`is_origin_arriving`].
pub const AWAITS_ORIGIN: &str = "waiting for the repair of its origin, whose blocks the new replica will share";

/// Counts what a rebuild of `copy_bytes` has yet to write into a pool, which holds `arrived` so far.
pub fn add_rebuild(pool: &mut Pool, copy_bytes: u64, arrived: Option<&ReplicaStatus>) {
    let missing = copy_bytes.saturating_sub(arrived.map_or(0, self::copy_bytes));
    pool.used_bytes = pool.used_bytes.saturating_add(missing);
    pool.writable_bytes = pool.writable_bytes.saturating_sub(missing);
}

#[cfg(test)]
mod tests {
    use ballast_api::control::{MemberStatus, SnapshotRef};

    use super::*;

    #[test]
    fn the_threshold_and_the_shared_blocks_of_a_rebuilding_clone_count() {
        let status = PoolStatus { capacity_bytes: 1000, allocated_bytes: 300, free_bytes: 700, ..Default::default() };
        let mut pool = describe(&status, 85);
        assert_eq!(pool.writable_bytes, 550);
        let clone = ReplicaStatus { allocated_bytes: 10, shared_bytes: 490, ..ReplicaStatus::default() };
        let arrived = ReplicaStatus { allocated_bytes: 100, ..ReplicaStatus::default() };
        add_rebuild(&mut pool, copy_bytes(&clone), Some(&arrived));
        assert_eq!((pool.used_bytes, pool.writable_bytes), (700, 150));
    }

    #[test]
    fn a_clone_shares_blocks_beside_a_complete_replica_of_its_origin_or_beside_a_sibling() {
        let origin = SnapshotRef { volume: vec![1; 16].into(), snapshot: vec![2; 16].into() };
        let clone = ReplicaStatus { shared_bytes: 490, origin: Some(origin.clone()), ..ReplicaStatus::default() };
        let of_origin = |replica: ReplicaId, role: &str| ReplicaStatus {
            volume: origin.volume.clone(),
            replica: replica.0,
            role: role.to_owned(),
            ..ReplicaStatus::default()
        };
        let beside = |replica| shared_bytes(&clone, &PoolStatus { replicas: vec![replica], ..PoolStatus::default() });
        let (voter, learner) = (of_origin(ReplicaId(1), "follower"), of_origin(ReplicaId(1), "learner"));
        let witness = of_origin(ReplicaId::witness(1), "follower");
        let filled = ReplicaStatus { applied_index: 7, ..learner.clone() };
        assert_eq!([voter, clone.clone(), filled, learner, witness].map(beside), [490, 490, 490, 0, 0]);
    }

    #[test]
    fn a_clone_does_not_wait_for_the_promotion_of_its_origins_learner() {
        let with_learner_at = |index| {
            let learner =
                MemberStatus { replica: 2, in_contact: Some(true), matched_index: Some(index), ..Default::default() };
            ReplicaStatus { replica: 1, last_index: 5000, members: vec![learner], ..ReplicaStatus::default() }
        };
        assert_eq!([0, 7, 5000].map(|index| is_origin_arriving(&with_learner_at(index))), [true, true, false]);
    }
}
