//! Decides what a receiver can keep. No I/O.

use std::collections::HashSet;

use super::{Offer, Request, Segment};
use crate::types::History;

/// The next pass for a receiver whose contents are as of `segments`, and no later than `newest`.
/// `None`: the source cannot tell what differs, so the receiver has to start empty.
pub(super) fn next_pass(offer: &Offer, own: &History, segments: &[Segment], newest: u64) -> Option<Request> {
    // A rollback brings back old births, so they no longer show what changed.
    let related = own.base == offer.history.base && offer.rolled_back <= newest;
    let snapshots = &offer.history.snapshots;
    let held: HashSet<_> = own.snapshots.iter().map(|held| (held.mark.index, held.mark.tag)).collect();
    let view = snapshots.iter().take_while(|info| held.contains(&(info.mark.index, info.mark.tag))).count();
    let in_order = segments.iter().all(|segment| segment.is_origin() || segment.index <= offer.index_of(view));
    (related && in_order && is_tracked(segments, offer.exact_after, &offer.bookmarks))
        .then(|| Request { view, segments: segments.to_vec() })
}

/// Whether a source's births show what changed since each segment.
pub(super) fn is_tracked(segments: &[Segment], exact_after: u64, bookmarks: &[u64]) -> bool {
    segments.iter().all(|segment| segment.index >= exact_after || bookmarks.contains(&segment.index))
}

impl Offer {
    /// The log index that a pass over `view` reaches.
    pub(super) fn index_of(&self, view: usize) -> u64 {
        self.history.snapshots.get(view).map_or(self.applied.index, |info| info.mark.index)
    }
}
