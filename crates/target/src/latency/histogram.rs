//! A latency histogram with fixed bounds: four buckets per power of two, from 1 us to 134 s.
//!
//! ```text
//! 0 1 2 3 | 4 5 6 7 | 8 10 12 14 | 16 20 24 28 | ... | 2^26 .. | 2^27 and more      microseconds
//! ```
//! Recording costs two atomic additions and one atomic load, with no lock or allocation. Statistics
//! are computed from a [`Snapshot`]. An estimated percentile lies in the same bucket as the true
//! value, so its error is at most the bucket's width: a quarter of the lower bound, or 1 us below 4 us.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Buckets per power of two.
const SUB_BUCKETS: usize = 4;
const SUB_BUCKET_BITS: u32 = SUB_BUCKETS.ilog2();
/// The exponent at which the overflow bucket starts: 2^27 us is 134 s. I/O times out before that.
const OVERFLOW_EXPONENT: u32 = 27;
/// Four buckets for 0 to 3 us, four for each power of two from 4 us, and the overflow bucket.
const BUCKETS: usize = SUB_BUCKETS * (OVERFLOW_EXPONENT - SUB_BUCKET_BITS + 1) as usize + 1;

const NANOS_PER_MICRO: u64 = 1000;

/// The bucket index of a duration in microseconds.
const fn bucket_of(us: u64) -> usize {
    if us < SUB_BUCKETS as u64 {
        return us as usize;
    }
    let power = us.ilog2();
    if power >= OVERFLOW_EXPONENT {
        return BUCKETS - 1;
    }
    // The two bits below the highest set bit select the quarter.
    let sub_bucket = (us >> (power - SUB_BUCKET_BITS)) as usize % SUB_BUCKETS;
    SUB_BUCKETS * (power - SUB_BUCKET_BITS + 1) as usize + sub_bucket
}

/// The inclusive lower and exclusive upper bound of a bucket, in microseconds.
const fn bounds_of(bucket: usize) -> (u64, u64) {
    if bucket < SUB_BUCKETS {
        return (bucket as u64, bucket as u64 + 1);
    }
    if bucket == BUCKETS - 1 {
        return (1 << OVERFLOW_EXPONENT, u64::MAX);
    }
    let shift = (bucket / SUB_BUCKETS - 1) as u32;
    let from = ((SUB_BUCKETS + bucket % SUB_BUCKETS) as u64) << shift;
    (from, from + (1 << shift))
}

/// A histogram of durations that threads can update and read concurrently.
#[derive(Debug)]
pub struct Histogram {
    buckets: [AtomicU64; BUCKETS],
    sum_ns: AtomicU64,
    max_ns: AtomicU64,
}

impl Default for Histogram {
    fn default() -> Self {
        Self { buckets: [const { AtomicU64::new(0) }; BUCKETS], sum_ns: AtomicU64::new(0), max_ns: AtomicU64::new(0) }
    }
}

impl Histogram {
    /// Records one sample.
    pub fn record(&self, time: Duration) {
        let ns = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        self.buckets[bucket_of(ns / NANOS_PER_MICRO)].fetch_add(1, Ordering::Relaxed);
        self.sum_ns.fetch_add(ns, Ordering::Relaxed);
        // A new maximum is rare, and a load is cheaper than a read-modify-write.
        if ns > self.max_ns.load(Ordering::Relaxed) {
            self.max_ns.fetch_max(ns, Ordering::Relaxed);
        }
    }

    /// Copies the histogram. The copy is not atomic, so it may include only part of a concurrent
    /// sample.
    pub fn snapshot(&self) -> Snapshot {
        let counts = self.buckets.iter().map(|bucket| bucket.load(Ordering::Relaxed)).enumerate();
        let buckets = counts.filter(|(_, count)| *count > 0).map(|(bucket, count)| {
            let (from_us, to_us) = bounds_of(bucket);
            Bucket { from_us, to_us, count }
        });
        Snapshot {
            buckets: buckets.collect(),
            sum_ns: self.sum_ns.load(Ordering::Relaxed),
            max_ns: self.max_ns.load(Ordering::Relaxed),
        }
    }
}

/// A non-empty bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bucket {
    /// The inclusive lower bound in microseconds.
    pub from_us: u64,
    /// The exclusive upper bound in microseconds; `u64::MAX` for the overflow bucket.
    pub to_us: u64,
    /// The number of samples.
    pub count: u64,
}

/// A copy of a histogram. It includes the bucket bounds, so snapshots from other versions are readable.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Snapshot {
    /// The non-empty buckets in ascending order.
    pub buckets: Vec<Bucket>,
    /// The sum of all samples in nanoseconds.
    pub sum_ns: u64,
    /// The largest sample in nanoseconds.
    pub max_ns: u64,
}

impl Snapshot {
    /// The number of samples.
    pub fn count(&self) -> u64 {
        self.buckets.iter().map(|bucket| bucket.count).sum()
    }

    /// The mean; `None` without samples.
    pub fn mean(&self) -> Option<Duration> {
        self.sum_ns.checked_div(self.count()).map(Duration::from_nanos)
    }

    /// The largest sample; `None` without samples.
    pub fn max(&self) -> Option<Duration> {
        (self.count() > 0).then(|| Duration::from_nanos(self.max_ns))
    }

    /// The quantile `q` (0.99 for p99), interpolated linearly within its bucket; `None` without
    /// samples.
    pub fn percentile(&self, q: f64) -> Option<Duration> {
        let rank = ((self.count() as f64 * q).ceil() as u64).max(1);
        let mut before = 0;
        for bucket in &self.buckets {
            if before + bucket.count >= rank {
                let from = bucket.from_us.saturating_mul(NANOS_PER_MICRO);
                // The maximum bounds the last bucket.
                let to = bucket.to_us.saturating_mul(NANOS_PER_MICRO).min(self.max_ns).max(from);
                let share = ((rank - before) as f64 - 0.5) / bucket.count as f64;
                return Some(Duration::from_nanos(from + ((to - from) as f64 * share) as u64));
            }
            before += bucket.count;
        }
        None
    }

    /// The number of samples below `us` microseconds; exact if `us` is a bucket bound.
    pub fn below(&self, us: u64) -> u64 {
        self.buckets.iter().take_while(|bucket| bucket.to_us <= us).map(|bucket| bucket.count).sum()
    }

    /// Adds the samples of `other`.
    pub fn merge(&mut self, other: &Self) {
        for new in &other.buckets {
            match self.buckets.binary_search_by_key(&new.from_us, |bucket| bucket.from_us) {
                Ok(at) => self.buckets[at].count += new.count,
                Err(at) => self.buckets.insert(at, *new),
            }
        }
        self.sum_ns = self.sum_ns.saturating_add(other.sum_ns);
        self.max_ns = self.max_ns.max(other.max_ns);
    }

    /// The samples recorded since `earlier`. Returns `None` if a count or the sum has decreased,
    /// which means that `earlier` is not an older copy of this histogram.
    ///
    /// The maximum is exact only if it has grown. Otherwise it is estimated from the bucket bounds.
    pub fn since(&self, earlier: &Self) -> Option<Self> {
        let mut buckets = Vec::with_capacity(self.buckets.len());
        let mut old = earlier.buckets.iter().peekable();
        for now in &self.buckets {
            let before = old.next_if(|old| old.from_us == now.from_us).map_or(0, |old| old.count);
            let count = now.count.checked_sub(before)?;
            if count > 0 {
                buckets.push(Bucket { count, ..*now });
            }
        }
        if old.next().is_some() {
            return None;
        }
        let max_ns = match buckets.last() {
            Some(last) if self.max_ns == earlier.max_ns => last.to_us.saturating_mul(NANOS_PER_MICRO).min(self.max_ns),
            Some(_) => self.max_ns,
            None => 0,
        };
        Some(Self { buckets, sum_ns: self.sum_ns.checked_sub(earlier.sum_ns)?, max_ns })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn snapshot_of(times: &[u64]) -> Snapshot {
        let histogram = Histogram::default();
        times.iter().for_each(|us| histogram.record(Duration::from_micros(*us)));
        histogram.snapshot()
    }

    #[test]
    fn buckets_are_contiguous() {
        for bucket in 0..BUCKETS - 1 {
            let (from, to) = bounds_of(bucket);
            assert_eq!((bucket_of(from), bucket_of(to - 1)), (bucket, bucket));
            assert_eq!(bounds_of(bucket + 1).0, to);
            assert!(to - from == 1 || (to - from) * SUB_BUCKETS as u64 <= from, "{from} {to}");
        }
        assert_eq!((bucket_of(u64::MAX), bucket_of((1 << OVERFLOW_EXPONENT) - 1)), (BUCKETS - 1, BUCKETS - 2));
    }

    #[test]
    fn empty_histogram_has_no_statistics() {
        let empty = snapshot_of(&[]);
        assert_eq!((empty.count(), empty.mean(), empty.max(), empty.percentile(0.5)), (0, None, None, None));
    }

    #[test]
    fn samples_beyond_the_last_bound_are_counted_without_overflow() {
        let histogram = Histogram::default();
        histogram.record(Duration::MAX);
        histogram.record(Duration::from_secs(200));
        histogram.record(Duration::from_nanos(1));
        let snapshot = histogram.snapshot();
        assert_eq!((snapshot.count(), snapshot.max_ns), (3, u64::MAX));
        assert!(snapshot.percentile(0.999).unwrap() > Duration::from_secs(134));
        assert!(snapshot.percentile(0.1).unwrap() < Duration::from_micros(1));
        let single = snapshot_of(&[300_000_000]);
        assert!(single.percentile(0.99).unwrap() <= single.max().unwrap());
    }

    #[test]
    fn since_returns_new_samples_and_detects_a_reset() {
        let histogram = Histogram::default();
        histogram.record(Duration::from_micros(900));
        let first = histogram.snapshot();
        histogram.record(Duration::from_micros(100));
        let second = histogram.snapshot();
        let new = second.since(&first).unwrap();
        assert_eq!((new.count(), new.sum_ns), (1, 100_000));
        assert!((100_000..=112_000).contains(&new.max_ns), "the maximum must lie within the bucket: {new:?}");
        histogram.record(Duration::from_micros(950));
        assert_eq!(histogram.snapshot().since(&second).unwrap().max_ns, 950_000);
        assert_eq!(second.since(&second).unwrap(), Snapshot::default());
        assert_eq!(first.since(&second), None);
        assert_eq!(snapshot_of(&[100]).since(&first), None);
    }

    #[test]
    fn counts_below_a_power_of_two_are_exact() {
        let snapshot = snapshot_of(&[0, 15, 16, 17, 63, 64, 1 << 30]);
        assert_eq!([16, 64, 1 << 20, u64::MAX].map(|us| snapshot.below(us)), [2, 5, 6, 7]);
    }

    proptest! {
        #[test]
        fn a_percentile_is_off_by_a_quarter_at_most(
            mut times in prop::collection::vec(prop_oneof![0u64..100, 0u64..10_000, 0u64..100_000_000], 1..300),
            q in 0.0f64..1.0,
        ) {
            let estimate = snapshot_of(&times).percentile(q).unwrap().as_nanos() as f64 / 1000.0;
            times.sort_unstable();
            let rank = ((times.len() as f64 * q).ceil() as usize).max(1);
            let exact = times[rank - 1] as f64;
            prop_assert!((estimate - exact).abs() <= (exact / 4.0).max(1.0), "{} for {}", estimate, exact);
        }

        #[test]
        fn merged_snapshots_equal_the_snapshot_of_all_samples(
            a in prop::collection::vec(0u64..1 << 40, 0..50), b in prop::collection::vec(0u64..1 << 40, 0..50),
        ) {
            let mut merged = snapshot_of(&a);
            merged.merge(&snapshot_of(&b));
            let all = snapshot_of(&[&a[..], &b[..]].concat());
            prop_assert_eq!(&merged, &all);
            let rest = all.since(&snapshot_of(&a)).unwrap();
            prop_assert_eq!(rest.buckets, snapshot_of(&b).buckets);
        }
    }
}
