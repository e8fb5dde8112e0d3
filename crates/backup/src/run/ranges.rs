//! A set of byte ranges of bounded size.

use std::ops::Range;

/// Beyond its limit, the set grows to include the smallest gaps, so it never loses a byte.
#[derive(Clone, Debug)]
pub(crate) struct RangeSet {
    ranges: Vec<Range<u64>>,
    limit: usize,
}

impl RangeSet {
    pub(crate) fn new(limit: usize) -> Self {
        assert!(limit > 0);
        Self { ranges: Vec::new(), limit }
    }

    pub(crate) fn insert(&mut self, range: Range<u64>) {
        self.ranges.extend((!range.is_empty()).then_some(range));
        if self.ranges.len() > 2 * self.limit {
            self.normalize();
        }
    }

    /// Sorted, with a gap between any two.
    pub(crate) fn into_sorted(mut self) -> Vec<Range<u64>> {
        self.normalize();
        self.ranges
    }

    fn normalize(&mut self) {
        self.ranges.sort_by_key(|range| range.start);
        self.close_gaps(0, usize::MAX);
        if let Some(excess @ 1..) = self.ranges.len().checked_sub(self.limit) {
            let mut gaps: Vec<u64> = self.ranges.windows(2).map(|pair| pair[1].start - pair[0].end).collect();
            let widest = *gaps.select_nth_unstable(excess - 1).1;
            self.close_gaps(widest - 1, usize::MAX);
            self.close_gaps(widest, self.ranges.len() - self.limit);
        }
    }

    /// Closes the first `count` gaps of up to `widest` bytes.
    fn close_gaps(&mut self, widest: u64, mut count: usize) {
        self.ranges.dedup_by(|next, kept| {
            let joins = count > 0 && next.start.saturating_sub(kept.end) <= widest;
            if joins {
                (kept.end, count) = (kept.end.max(next.end), count - 1);
            }
            joins
        });
    }
}

impl Extend<Range<u64>> for RangeSet {
    fn extend<I: IntoIterator<Item = Range<u64>>>(&mut self, ranges: I) {
        ranges.into_iter().for_each(|range| self.insert(range));
    }
}
