//! How much a pool can take, and how much a replica needs.

use ballast_api::Cause;
use ballast_api::control::{PoolStatus, ReplicaStatus};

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

/// The space of a new copy of this replica. A rebuilt clone shares no blocks with its origin.
pub fn copy_bytes(replica: &ReplicaStatus) -> u64 {
    replica.allocated_bytes.saturating_add(replica.shared_bytes)
}

/// [`copy_bytes`] without the rewind history, which yields to a new replica.
pub fn essential_bytes(leader: &ReplicaStatus) -> u64 {
    copy_bytes(leader).saturating_sub(history_bytes(leader))
}

/// Counts what a rebuild of `copy_bytes` has yet to write into a pool, which holds `arrived` so far.
pub fn add_rebuild(pool: &mut Pool, copy_bytes: u64, arrived: Option<&ReplicaStatus>) {
    let missing = copy_bytes.saturating_sub(arrived.map_or(0, |replica| replica.allocated_bytes));
    pool.used_bytes = pool.used_bytes.saturating_add(missing);
    pool.writable_bytes = pool.writable_bytes.saturating_sub(missing);
}

#[cfg(test)]
mod tests {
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
}
