//! Decides which leaves stay in memory, for all maps of a pool.
//!
//! Clean leaves are evicted by the second-chance algorithm. A read brings a leaf in only on its second
//! recent miss: when the map is much larger than the cache, a random read rarely returns to its leaf,
//! and decoding all of it would cost more than reading one entry.

use std::collections::VecDeque;

use super::{BlockMap, Maps, Version};
use crate::format::leaf::Leaf;

/// Eviction candidates that one insertion considers. The pool's lock is held meanwhile.
const EVICTION_CANDIDATES: usize = 64;
/// Adjacent leaves that one log entry may need in memory at once.
const ENTRY_LEAVES: u64 = 4;

#[derive(Debug)]
pub(crate) struct LeafCache {
    /// Slot and leaf number, oldest first. It may name leaves that are gone.
    order: VecDeque<(u32, u64)>,
    count: u64,
    limit: u64,
    /// A direct-mapped table of recently missed leaves.
    misses: Box<[u64]>,
}

impl LeafCache {
    pub(crate) fn new(bytes: u64) -> Self {
        let limit = (bytes / size_of::<Leaf>() as u64).max(16);
        Self { order: VecDeque::new(), count: 0, limit, misses: vec![u64::MAX; limit as usize].into() }
    }

    /// The number of leaves above which clean ones are evicted.
    pub(crate) fn limit(&self) -> u64 {
        self.limit
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.count * size_of::<Leaf>() as u64
    }

    /// Dirty leaves may exceed the limit by half. This is the used fraction of that allowance.
    pub(crate) fn pressure(&self) -> f64 {
        self.count.saturating_sub(self.limit) as f64 / (self.limit / 2) as f64
    }

    /// Whether changes to more leaves must wait for a checkpoint.
    pub(crate) fn is_full(&self) -> bool {
        self.pressure() > 1.0
    }

    /// Records a miss. Returns whether the leaf was missed recently.
    pub(crate) fn missed_again(&mut self, slot: u32, number: u64) -> bool {
        let key = (u64::from(slot) << 40) ^ number;
        let place = (key.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as usize % self.misses.len();
        std::mem::replace(&mut self.misses[place], key) == key
    }

    /// Accounts for the leaves that a replay loaded.
    pub(crate) fn track(&mut self, map: &BlockMap) {
        self.count += map.leaves.len() as u64;
        self.order.extend(map.resident().map(|number| (map.slot, number)));
    }

    /// Adds a leaf unless it is in memory. Returns whether a checkpoint should clean some leaves.
    pub(crate) fn insert(&mut self, maps: &mut impl Maps, slot: u32, number: u64, version: Version) -> bool {
        let Some(map) = maps.map_mut(slot).filter(|map| !map.has_leaf(number)) else { return false };
        map.insert_untracked(number, version);
        self.count += 1;
        self.order.push_back((slot, number));
        // In a cache of dirty leaves, those that one entry needs would otherwise evict each other for ever.
        let is_needed = |of: u32, other: u64| of == slot && other.abs_diff(number) < ENTRY_LEAVES;
        self.evict(maps, self.order.len().min(EVICTION_CANDIDATES), is_needed)
    }

    /// Evicts as much as possible. Returns whether a checkpoint should clean some leaves.
    pub(crate) fn shrink(&mut self, maps: &mut impl Maps) -> bool {
        // The first pass may only clear the used bits.
        self.evict(maps, 2 * self.order.len(), |_, _| false)
    }

    pub(crate) fn remove(&mut self, map: &mut BlockMap, number: u64) {
        self.count -= u64::from(map.leaves.remove(&number).is_some());
    }

    fn evict(&mut self, maps: &mut impl Maps, mut candidates: usize, is_needed: impl Fn(u32, u64) -> bool) -> bool {
        while self.count > self.limit && candidates > 0 {
            candidates -= 1;
            let Some((slot, number)) = self.order.pop_front() else { break };
            let Some(map) = maps.map_mut(slot) else { continue };
            let Some(cached) = map.leaves.get_mut(&number) else { continue };
            if !cached.is_stored() || is_needed(slot, number) || std::mem::take(&mut cached.hot) {
                self.order.push_back((slot, number));
            } else {
                self.remove(map, number);
            }
        }
        self.count > self.limit + self.limit / 4
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leaf_is_cached_on_its_second_miss() {
        let mut cache = LeafCache::new(64 << 20);
        assert!((0..1000).all(|number| !cache.missed_again(1, number)));
        assert!(!cache.missed_again(2, 7), "the leaf belongs to another replica");
        let kept = (0..1000).filter(|number| cache.missed_again(1, *number)).count();
        assert!(kept > 900, "{kept}");
        assert!((0..1_000_000).all(|number| !cache.missed_again(3, number)));
        assert!((0..1000).all(|number| !cache.missed_again(1, number)), "old misses are forgotten");
    }
}
