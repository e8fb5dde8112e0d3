//! Warns about a thin volume that could never be filled.

use ballast_api::k8s::{CStorPool, quantity};
use ballast_api::size::short;

/// A warning if fewer than `replicas` of the pools are as large as the volume.
pub(crate) fn warning(bytes: u64, replicas: u32, pools: &[CStorPool]) -> Option<String> {
    // A pool's status has powers of 1024 with a single letter.
    let size = |pool: &CStorPool| quantity::parse_bytes(&format!("{}i", pool.status.as_ref()?.capacity.total)).ok();
    let mut sizes: Vec<u64> = pools.iter().filter_map(size).collect();
    sizes.sort_unstable();
    let limit = sizes.into_iter().nth_back((replicas as usize).checked_sub(1)?).filter(|limit| *limit < bytes)?;
    Some(format!(
        "the claim asks for {}, but its pools hold only {} per replica; writes fail when a pool is full",
        short(bytes),
        short(limit)
    ))
}

#[cfg(test)]
mod tests {
    use ballast_api::k8s::pool::CStorPoolSpec;

    use super::*;

    #[test]
    fn every_replica_needs_a_pool_that_is_large_enough() {
        let pools = ["9.94G", "1T", ""].map(|total| {
            let mut pool = CStorPool::new("p", CStorPoolSpec::default());
            pool.status.get_or_insert_default().capacity.total = total.into();
            pool
        });
        assert_eq!(warning(20 << 30, 1, &pools), None);
        assert_eq!(warning(9 << 30, 2, &pools), None);
        assert!(warning(20 << 30, 2, &pools).unwrap().contains("20G, but its pools hold only 9.94G"));
    }
}
