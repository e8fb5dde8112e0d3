//! The part of a replica's record that delta rebuilds need (`rebuild/`). All numbers except segment
//! ends are log indices.

use super::codec::{Reader, put_varint};

/// Beyond this, deleting the snapshot that a receiver has reached makes it start over.
const MAX_BOOKMARKS: usize = 256;

/// A block range that has every change up to a log index. It starts where the previous one ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Segment {
    /// The first block after the range.
    pub end: u64,
    /// Blocks in the range are as of this entry or a later one.
    pub index: u64,
}

impl Segment {
    /// All that a clone has before its first pass: the blocks of its origin. No source offers this index, so a
    /// version that does not know it starts empty.
    pub(crate) const ORIGIN: Self = Self { end: u64::MAX, index: u64::MAX };

    pub(crate) fn is_origin(&self) -> bool {
        self.index == Self::ORIGIN.index
    }

    /// The latest birth that the range has, in a map with this base.
    pub(crate) fn birth(&self, base: u64) -> Option<u64> {
        if self.is_origin() { base.checked_sub(1) } else { Some(base + self.index) }
    }
}

/// A deleted snapshot that another replica may still be rebuilding from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Bookmark {
    pub(crate) taken: u64,
    pub(crate) deleted: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Changes {
    /// Later births are exact. Earlier ones may be rounded down to a snapshot or bookmark.
    pub(crate) exact_after: u64,
    /// Births after this must stay exact. `None` if change tracking was not requested.
    pub(crate) keep_after: Option<u64>,
    /// No later entry has rolled the volume back.
    pub(crate) rolled_back: u64,
    /// A rebuild may have brought the effects of entries up to here, even beyond the applied one.
    pub(crate) newest: u64,
    pub(crate) bookmarks: Vec<Bookmark>,
    /// The progress of an unfinished rebuild. Blocks after the last segment must all be copied.
    pub(crate) rebuild: Option<Vec<Segment>>,
}

impl Changes {
    /// For a map whose history up to `applied` was not recorded.
    pub(crate) fn unknown_until(applied: u64) -> Self {
        Self { exact_after: applied, rolled_back: applied, ..Self::default() }
    }

    /// Returns the index up to which a checkpoint may round births, at most `settled`. Running out
    /// of metadata stops writes, so a pool that is short of it gives up tracking.
    pub(crate) fn round_upto(&mut self, settled: u64, short_of_metadata: bool) -> u64 {
        let upto = self.keep_after.filter(|_| !short_of_metadata).map_or(settled, |index| index.min(settled));
        self.exact_after = self.exact_after.max(upto);
        upto
    }

    pub(crate) fn snapshot_deleted(&mut self, taken: u64, deleted: u64) {
        if self.keep_after.is_some() && self.bookmarks.len() < MAX_BOOKMARKS {
            self.bookmarks.push(Bookmark { taken, deleted });
        }
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        let keep_after = self.keep_after.map_or(0, |index| index + 1);
        let mut fields = vec![self.exact_after, keep_after, self.rolled_back, self.newest, self.bookmarks.len() as u64];
        fields.extend(self.bookmarks.iter().flat_map(|bookmark| [bookmark.taken, bookmark.deleted]));
        fields.push(self.rebuild.as_ref().map_or(0, |segments| segments.len() as u64 + 1));
        fields.extend(self.rebuild.iter().flatten().flat_map(|segment| [segment.end, segment.index]));
        fields.into_iter().for_each(|field| put_varint(out, field));
    }

    pub(crate) fn get(r: &mut Reader<'_>) -> Option<Self> {
        Some(Self {
            exact_after: r.varint()?,
            keep_after: r.varint()?.checked_sub(1),
            rolled_back: r.varint()?,
            newest: r.varint()?,
            bookmarks: (0..r.varint()?)
                .map(|_| Some(Bookmark { taken: r.varint()?, deleted: r.varint()? }))
                .collect::<Option<_>>()?,
            rebuild: match r.varint()? {
                0 => None,
                count => Some(
                    (1..count)
                        .map(|_| Some(Segment { end: r.varint()?, index: r.varint()? }))
                        .collect::<Option<_>>()?,
                ),
            },
        })
    }
}
