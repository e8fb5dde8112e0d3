//! Rounds block births for storage.
//!
//! The exact log index that wrote a block matters only while the entry is in the log. Afterwards a
//! birth is only compared with those of snapshots, to find which of them contain the block
//! (`blockmap/lineage.rs`). For old blocks, a checkpoint therefore stores the lowest birth that
//! gives the same result in all these comparisons. All blocks between two snapshots then share one
//! birth, as do all blocks of a volume without snapshots.
//!
//! ```text
//! births:  1 ......... snapshot A ......... snapshot B ......... purged, applied ......
//! stored:  1           A + 1                B + 1                unchanged
//! ```
//! Invariant: `upto` is at most the last purged index and the last applied index. A snapshot that
//! is taken later, or again during replay, therefore includes every rounded birth, and the map
//! never refers to a log entry that did not write the block.

/// The rounding rule of one checkpoint.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Births {
    /// Later births are stored exactly.
    upto: u64,
    /// The newest birth in each snapshot, and any other value that births are compared with, in
    /// ascending order.
    bounds: Vec<u64>,
}

impl Births {
    pub(crate) fn new(upto: u64, mut bounds: Vec<u64>) -> Self {
        bounds.sort_unstable();
        Self { upto, bounds }
    }

    /// The rounded value to store for a birth.
    pub(super) fn stored(&self, birth: u64) -> u64 {
        if birth > self.upto {
            return birth;
        }
        let below = self.bounds.partition_point(|bound| *bound < birth);
        let lowest = if below > 0 { self.bounds[below - 1] + 1 } else { 1 };
        lowest.min(birth)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounding_preserves_every_comparison_with_a_bound() {
        let bounds = [0, 10, 11, 40, 90];
        let births = Births::new(70, bounds.to_vec());
        for birth in 0..100 {
            let stored = births.stored(birth);
            assert!(stored <= birth && births.stored(stored) == stored);
            assert!(bounds.iter().all(|bound| (birth <= *bound) == (stored <= *bound)), "{birth} as {stored}");
            assert!(birth <= 70 || stored == birth);
        }
        let mut all: Vec<u64> = (1..=70).map(|birth| births.stored(birth)).collect();
        all.dedup();
        assert_eq!(all, [1, 11, 12, 41]);
        assert_eq!(Births::default().stored(5), 5);
    }
}
