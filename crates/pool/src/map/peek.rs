//! Entries of the map whose leaf stays where it is.
//!
//! When the map is much larger than the memory for it, a random read hardly ever comes back to its leaf. Taking that in would cost more
//! than the entry, and push out another one that may be of more use. So a leaf is taken in when it is missed for the second time in a
//! while; who reads on through it costs one look more.

use crate::format::leaf::{LEAF_BLOCKS, Leaf, MapEntry};
use crate::meta::MetaRead;
use crate::pool::Shared;

/// Leaves that were missed not long ago, each in the one place that it can be in.
#[derive(Debug)]
pub(crate) struct Missed(Box<[u64]>);

impl Missed {
    /// About as many as there is memory for leaves.
    pub(crate) fn new(map_memory: u64) -> Self {
        Self(vec![u64::MAX; (map_memory / size_of::<Leaf>() as u64).max(16) as usize].into())
    }

    /// Notes a leaf; `true` when it was noted before.
    fn again(&mut self, slot: u32, number: u64) -> bool {
        let key = (u64::from(slot) << 40) ^ number;
        let place = (key.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as usize % self.0.len();
        std::mem::replace(&mut self.0[place], key) == key
    }
}

impl Shared {
    /// Notes that these blocks' leaves were missed; `true`: it is one, and it stays where it is.
    pub(crate) fn stays(&self, slot: u32, lba: u64, count: u64) -> bool {
        lba % LEAF_BLOCKS + count <= LEAF_BLOCKS && !self.core().missed.again(slot, lba / LEAF_BLOCKS)
    }

    /// The entries of blocks of one leaf, from the store. `None`: it has changed meanwhile, cannot be read, or not without waiting for a device;
    /// that is busy with it then, while another thread is woken.
    pub(crate) fn peek(&self, slot: u32, lba: u64, count: u64, may_wait: bool) -> Option<Vec<MapEntry>> {
        let (number, first) = (lba / LEAF_BLOCKS, (lba % LEAF_BLOCKS) as usize);
        let generation = self.core().checkpoint.generation;
        let mut entries = None;
        let mut read = |meta: &dyn MetaRead| {
            entries = self.head_part(meta, slot, number, first..first + count as usize).ok();
        };
        if may_wait {
            read(&*self.meta);
        } else {
            self.meta.without_waiting(&mut read);
        }
        let (entries, core) = (entries?, self.core());
        // Changed meanwhile, or stored anew: then these may be old ones.
        let same = core.checkpoint.generation == generation && !core.replicas.get(&slot)?.leaves.contains_key(&number);
        same.then_some(entries)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leaf_is_taken_in_when_it_is_missed_again() {
        let mut missed = Missed::new(64 << 20);
        assert!((0..1000).all(|number| !missed.again(1, number)));
        assert!(!missed.again(2, 7), "of another replica");
        let kept = (0..1000).filter(|number| missed.again(1, *number)).count();
        assert!(kept > 900, "{kept}");
        assert!((0..1_000_000).all(|number| !missed.again(3, number)));
        assert!((0..1000).all(|number| !missed.again(1, number)), "long ago");
    }
}
