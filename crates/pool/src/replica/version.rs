//! Identifies a version of a block across replicas. No I/O.
//!
//! A CRC does not: versions may share one (`format/checksum.rs`). A birth does, but each replica
//! rounds old births in its own way. So a version also lists the log indices at which the volume
//! certainly showed it. Two versions of a block that were shown at the same index are the same.

use std::ops::RangeInclusive;

use ballast_api::Lba;
use bytes::Bytes;

use crate::blockmap::HEAD;
use crate::format::checksum::{self, NO_HASH};
use crate::format::codec::{Reader, put_varint};
use crate::format::leaf::MapEntry;
use crate::format::lineage::Visibility;
use crate::planted::PoolBug;
use crate::state::ReplicaState;

/// One index in common is enough, so further snapshots are left out.
const MAX_SPANS: usize = 16;

/// One version of a block, as another replica can recognise it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockVersion {
    lba: u64,
    crc: u32,
    hash: u32,
    /// The index of the entry that wrote it, if that is known exactly.
    written_by: Option<u64>,
    /// That entry's tag, while it is in the log.
    tag: Option<[u8; 16]>,
    /// An entry that is not applied may yet be replaced by another with the same index.
    is_applied: bool,
    shown: Vec<RangeInclusive<u64>>,
}

impl BlockVersion {
    /// The block's address in the volume.
    pub fn lba(&self) -> Lba {
        Lba(self.lba)
    }

    /// Whether `block` has this version's checksums.
    pub fn matches(&self, block: &[u8]) -> bool {
        checksum::matches(block, self.crc, if PoolBug::RepairByCrc.is_planted() { NO_HASH } else { self.hash })
    }

    /// Whether [`Self::matches`] is enough to tell this version from the others.
    pub fn has_hash(&self) -> bool {
        self.hash != NO_HASH
    }

    /// Whether the volume certainly showed this version at all of these log indices.
    pub fn was_shown_throughout(&self, indices: &RangeInclusive<u64>) -> bool {
        self.shown.iter().any(|span| span.contains(indices.start()) && span.contains(indices.end()))
    }

    /// Whether `source` is this version.
    pub(crate) fn is_held_by(&self, source: &Self) -> bool {
        // A replica that has left its group never learns whether its last entries were committed, and the tag is gone
        // once the log is purged. Another entry would need the same index, address and CRC. If that CRC is likely to be
        // shared, only the hash can decide.
        let is_recognised = self.tag.is_none() && !self.has_hash() && !checksum::is_shared_crc(self.crc);
        let same_entry = self.written_by.is_some()
            && self.written_by == source.written_by
            && (source.is_applied || self.tag == source.tag || is_recognised);
        let meet = |a: &RangeInclusive<u64>, b: &RangeInclusive<u64>| a.start() <= b.end() && b.start() <= a.end();
        (self.lba, self.crc) == (source.lba, source.crc)
            && (same_entry
                || PoolBug::RepairByCrc.is_planted()
                || self.shown.iter().any(|own| source.shown.iter().any(|other| meet(own, other))))
    }

    pub(crate) fn is_applied(&self) -> bool {
        self.is_applied
    }

    /// The CRC that the block should have.
    #[doc(hidden)]
    pub fn crc(&self) -> u32 {
        self.crc
    }

    /// The form in which it is sent to other replicas.
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        let written_by = self.written_by.map_or(0, |index| index + 1);
        let head = [self.lba, self.crc.into(), self.hash.into(), written_by, self.shown.len() as u64];
        let spans = self.shown.iter().flat_map(|span| [*span.start(), *span.end()]);
        head.into_iter().chain(spans).for_each(|field| put_varint(&mut out, field));
        out.push(u8::from(self.is_applied));
        out.extend(self.tag.iter().flatten());
        out.into()
    }

    /// The inverse of [`Self::encode`].
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut r = Reader::new(bytes);
        let version = Self {
            lba: r.varint()?,
            crc: r.varint()?.try_into().ok()?,
            hash: r.varint()?.try_into().ok()?,
            written_by: r.varint()?.checked_sub(1),
            shown: (0..r.varint().filter(|spans| *spans <= MAX_SPANS as u64)?)
                .map(|_| Some(r.varint()?..=r.varint()?))
                .collect::<Option<_>>()?,
            is_applied: r.u8()? == 1,
            tag: if r.is_empty() { None } else { Some(r.array()?) },
        };
        r.is_empty().then_some(version)
    }
}

/// A version and where this replica stores it.
#[derive(Debug)]
pub(crate) struct Place {
    pub(crate) addr: u64,
    pub(crate) version: BlockVersion,
    /// The generations of the views that show it. Empty if only the log has it.
    pub(crate) views: Vec<u32>,
}

/// The versions of block `lba` with this CRC. `views` has each view's generation and its entry.
pub(crate) fn places(
    rs: &ReplicaState,
    lba: u64,
    crc: u32,
    views: impl Iterator<Item = (u32, MapEntry)>,
) -> Vec<Place> {
    let (lineage, mut places) = (rs.map().lineage(), Vec::new());
    for (generation, entry) in views.filter(|(_, entry)| entry.is_some() && entry.crc == crc) {
        let place = place_of(&mut places, lba, entry);
        let written_by = lineage.index_of(entry.birth()).filter(|index| *index > rs.changes().exact_after);
        place.version.written_by = place.version.written_by.or(written_by);
        place.version.is_applied = true;
        place.views.push(generation);
        if place.version.shown.len() < MAX_SPANS {
            place.version.shown.extend(span(rs, generation, lba, entry));
        }
    }
    for logged in rs.log().entries() {
        let Some(entry) = logged.block_at(lba, lineage.base).filter(|entry| entry.crc == crc) else { continue };
        // A truncated entry has left the log, but one that is not written yet has no block to read.
        if rs.log().durable() < Some(logged.index()) {
            continue;
        }
        let (version, mark) = (&mut place_of(&mut places, lba, entry).version, logged.stored().mark);
        (version.written_by, version.tag) = (Some(mark.index), Some(mark.tag));
        version.is_applied |= Some(mark.index) <= rs.applied_index();
    }
    places
}

/// The blocks that entry `index` writes, as versions that the volume has not shown yet.
pub(crate) fn logged(rs: &ReplicaState, index: u64) -> Vec<Place> {
    let Some(stored) = rs.entry(index).map(|entry| entry.stored()) else { return Vec::new() };
    let place = |(lba, block): (u64, MapEntry)| {
        let (written_by, tag, shown) = (Some(index), Some(stored.mark.tag), Vec::new());
        let version = BlockVersion { lba, crc: block.crc, hash: block.hash, written_by, tag, is_applied: false, shown };
        Place { addr: block.addr(), version, views: Vec::new() }
    };
    stored.op.blocks(0).map(place).collect()
}

fn place_of(places: &mut Vec<Place>, lba: u64, entry: MapEntry) -> &mut Place {
    let at = places.iter().position(|place| place.addr == entry.addr()).unwrap_or_else(|| {
        let (crc, shown) = (entry.crc, Vec::new());
        let version = BlockVersion { lba, crc, hash: NO_HASH, written_by: None, tag: None, is_applied: false, shown };
        places.push(Place { addr: entry.addr(), version, views: Vec::new() });
        places.len() - 1
    });
    let place = &mut places[at];
    place.version.hash = place.version.hash.max(entry.hash);
    place
}

/// The log indices at which the volume certainly showed a view's entry.
fn span(rs: &ReplicaState, generation: u32, lba: u64, entry: MapEntry) -> Option<RangeInclusive<u64>> {
    let (lineage, changes) = (rs.map().lineage(), rs.changes());
    // A rounded birth stands for any index up to `exact_after`. A clone has its origin's blocks from the start.
    let written = lineage.index_of(entry.birth()).map_or(0, |index| index.max(changes.exact_after));
    // A rollback may have brought the block back.
    let since = written.max(changes.rolled_back);
    if generation != HEAD {
        let snapshot =
            lineage.snapshots.iter().find(|s| s.generation == generation && s.visibility != Visibility::Held)?;
        return Some(since.min(snapshot.mark.index)..=snapshot.mark.index);
    }
    let complete = match &changes.rebuild {
        Some(segments) => segments.iter().find(|segment| lba < segment.end).filter(|it| !it.is_origin())?.index,
        None => rs.applied_index().unwrap_or(0),
    };
    // Otherwise a rebuild has brought the block from beyond that index.
    (since <= complete).then_some(since..=complete)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn version(written_by: Option<u64>, tag: Option<u8>, is_applied: bool, shown: &[(u64, u64)]) -> BlockVersion {
        let (tag, shown) = (tag.map(|byte| [byte; 16]), shown.iter().map(|(from, to)| *from..=*to).collect());
        BlockVersion { lba: 1, crc: 2, hash: NO_HASH, written_by, tag, is_applied, shown }
    }

    #[test]
    fn rounded_versions_are_the_same_only_if_they_were_shown_at_the_same_index() {
        let wanted = version(None, None, true, &[(10, 20)]);
        assert!(wanted.is_held_by(&version(None, None, true, &[(3, 4), (20, 30)])));
        assert!(!wanted.is_held_by(&version(None, None, true, &[(3, 9), (21, 30)])));
        assert!(!wanted.is_held_by(&version(Some(15), Some(1), true, &[])), "the entry may have had no effect");
    }

    #[test]
    fn an_unapplied_entry_with_another_tag_is_no_source() {
        let wanted = version(Some(7), Some(1), true, &[]);
        assert!(wanted.is_held_by(&version(Some(7), None, true, &[])));
        assert!(wanted.is_held_by(&version(Some(7), Some(1), false, &[])));
        assert!(!wanted.is_held_by(&version(Some(7), Some(2), false, &[])));
        assert!(!wanted.is_held_by(&version(Some(6), Some(1), true, &[])));
    }

    #[test]
    fn after_a_purge_an_unapplied_entry_is_a_source_unless_its_crc_may_be_shared() {
        let (wanted, source) = (version(Some(7), None, true, &[(7, 9)]), version(Some(7), Some(1), false, &[]));
        assert!(wanted.is_held_by(&source));
        assert!(!wanted.is_held_by(&version(Some(6), Some(1), false, &[])));
        assert!(!version(None, None, true, &[(7, 9)]).is_held_by(&source), "its birth was rounded");
        assert!(!BlockVersion { hash: 5, ..wanted.clone() }.is_held_by(&source));
        // Blocks from before format 7 have no hash, even if they end in their own CRC-32.
        let crc = 0x2144_df1c;
        assert!(!BlockVersion { crc, ..wanted }.is_held_by(&BlockVersion { crc, ..source }));
    }

    proptest! {
        #[test]
        fn encoding_round_trips(index in any::<Option<u32>>(), tag: Option<u8>, is_applied: bool, span: (u64, u64)) {
            let sent = version(index.map(u64::from), tag, is_applied, &[span]);
            prop_assert_eq!(BlockVersion::decode(&sent.encode()), Some(sent));
        }

        #[test]
        fn decoding_never_panics(bytes: Vec<u8>) {
            if let Some(decoded) = BlockVersion::decode(&bytes) {
                prop_assert!(decoded.shown.len() <= MAX_SPANS);
            }
        }
    }
}
