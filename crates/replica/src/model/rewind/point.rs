//! A *point* is a snapshot that the leader takes before the first write of a second. Only the pool
//! lists it, and its id describes it:
//!
//! ```text
//! second 4 | seconds covered 2 | 0x8b 1 | period 2 | written 2 | displaced 2 | term 1 | 0xa1 0x57
//! ```
//! Integers are big-endian. A random id differs in byte 6, which holds the version of a UUID.

use std::ops::Range;

use ballast_api::SnapshotId;

const MAGIC: [u8; 3] = [0x8b, 0xa1, 0x57];

/// A point that is this many seconds in the future comes from a wrong clock, or meets one.
pub(crate) const MAX_SKEW: u32 = 60;

/// A number of blocks, rounded down by at most 0.1%: a shift of 5 bits and a value of 11.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Count(u16);

impl Count {
    const VALUE_BITS: u32 = 11;

    pub(crate) fn new(blocks: u64) -> Self {
        let shift = (u64::BITS - blocks.leading_zeros()).saturating_sub(Self::VALUE_BITS);
        Self(u16::try_from(u64::from(shift) << Self::VALUE_BITS | blocks >> shift).unwrap_or(u16::MAX))
    }

    pub(crate) fn blocks(self) -> u64 {
        u64::from(self.0 % (1 << Self::VALUE_BITS)) << (self.0 >> Self::VALUE_BITS)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Point {
    /// When it was taken, in seconds since 1970.
    pub(crate) second: u32,
    /// The number of seconds, up to its own, at whose start the volume had this content.
    pub(crate) span: u16,
    /// See [`super::note::Policy::period`].
    pub(crate) period: u16,
    /// Blocks written since the previous point; 0 if its leader does not know.
    pub(crate) written: Count,
    /// Likewise, the blocks that left the volume and that only history holds.
    pub(crate) displaced: Count,
    /// The low bits of its leader's term, which keep ids unique if a clock goes back.
    pub(crate) term: u8,
}

impl Point {
    /// The point to take in `second`. `previous` is the second of the last point, if every write since
    /// was proposed in that second. `None` if no point is due.
    pub(crate) fn next(previous: Option<u32>, second: u32, period: u16, term: u64) -> Option<Self> {
        let span = match previous.filter(|previous| *previous <= second.saturating_add(MAX_SKEW)) {
            Some(previous) if previous >= second => return None,
            Some(previous) => u16::try_from(second - previous).unwrap_or(u16::MAX),
            None => 0,
        };
        Some(Self { second, span, period, written: Count(0), displaced: Count(0), term: term as u8 })
    }

    pub(crate) fn id(self) -> SnapshotId {
        let ([s0, s1, s2, s3], [n0, n1]) = (self.second.to_be_bytes(), self.span.to_be_bytes());
        let [[p0, p1], [w0, w1], [d0, d1]] = [self.period, self.written.0, self.displaced.0].map(u16::to_be_bytes);
        let [m0, m1, m2] = MAGIC;
        SnapshotId::from_bytes([s0, s1, s2, s3, n0, n1, m0, p0, p1, w0, w1, d0, d1, self.term, m1, m2])
    }

    /// `None` for any other snapshot's id.
    pub(crate) fn of(id: SnapshotId) -> Option<Self> {
        let [s0, s1, s2, s3, n0, n1, m0, p0, p1, w0, w1, d0, d1, term, m1, m2] = *id.as_bytes();
        ([m0, m1, m2] == MAGIC).then(|| Self {
            second: u32::from_be_bytes([s0, s1, s2, s3]),
            span: u16::from_be_bytes([n0, n1]),
            period: u16::from_be_bytes([p0, p1]),
            written: Count(u16::from_be_bytes([w0, w1])),
            displaced: Count(u16::from_be_bytes([d0, d1])),
            term,
        })
    }

    /// The seconds whose start it shows.
    pub(crate) fn seconds(self) -> Range<u64> {
        let end = u64::from(self.second) + 1;
        end.saturating_sub(self.span.into())..end
    }
}

#[cfg(test)]
mod tests {
    use ballast_test_support::Rng;

    use super::*;

    #[test]
    fn a_point_covers_the_seconds_since_the_previous_one() {
        let seconds = |previous| Point::next(previous, 1000, 1, 1).map(Point::seconds);
        assert_eq!(seconds(Some(997)), Some(998..1001));
        assert_eq!(seconds(Some(1000)), None);
        assert_eq!(seconds(Some(1000 + MAX_SKEW)), None);
        assert!(seconds(None).unwrap().is_empty());
        assert!(seconds(Some(1001 + MAX_SKEW)).unwrap().is_empty());
    }

    #[test]
    fn ids_read_back_and_random_ids_are_not_points() {
        let mut random = Rng::new(38);
        for _ in 0..1000 {
            let (a, b) = (random.next_u64(), random.next_u64());
            let (span, period) = ((a >> 32) as u16, (a >> 48) as u16);
            let blocks = b >> (22 + random.below(42));
            let (written, displaced) = (Count::new(blocks), Count(b as u16));
            assert!((blocks - blocks / 1000..=blocks).contains(&written.blocks()), "{blocks}");
            let point = Point { second: a as u32, span, period, written, displaced, term: (b >> 32) as u8 };
            assert_eq!(Point::of(point.id()), Some(point));
            assert_eq!(Point::of(SnapshotId::random()), None);
        }
    }
}
