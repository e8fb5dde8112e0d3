//! Tracks which blocks of a zone a newer run has supplied already.

use crate::format::pack::{Extent, ZONE_BLOCKS};

/// One bit per block: 512 KiB.
pub(crate) struct Claims(Vec<u64>);

impl Claims {
    pub(crate) fn new() -> Self {
        Self(vec![0; ZONE_BLOCKS as usize / 64])
    }

    /// Claims `extent`, and passes the parts that were unclaimed to `won`, in order.
    pub(crate) fn claim(&mut self, extent: Extent, won: impl FnMut(Extent)) {
        self.unclaimed(extent, won);
        let (mut at, end) = (extent.start, extent.end());
        while at < end {
            let count = (64 - at % 64).min(end - at);
            self.0[at as usize / 64] |= (u64::MAX >> (64 - count)) << (at % 64);
            at += count;
        }
    }

    /// Passes the parts of `extent` that are unclaimed to `found`, in order.
    pub(crate) fn unclaimed(&self, extent: Extent, mut found: impl FnMut(Extent)) {
        let end = extent.end();
        let mut at = self.find(extent.start, end, false);
        while at < end {
            let stop = self.find(at, end, true);
            found(Extent { start: at, blocks: stop - at });
            at = self.find(stop, end, false);
        }
    }

    /// The first block in `from..end` whose bit equals `claimed`, or `end`.
    fn find(&self, mut from: u32, end: u32, claimed: bool) -> u32 {
        while from < end {
            let word = self.0[from as usize / 64];
            let matches = (if claimed { word } else { !word }) >> (from % 64);
            if matches != 0 {
                return end.min(from + matches.trailing_zeros());
            }
            from += 64 - from % 64;
        }
        end
    }
}
