//! What a pool records about damage to its replicas, and about the progress of other pools.

use std::collections::{BTreeMap, BTreeSet};

use ballast_api::PoolId;

use super::codec::{Reader, put_varint, seal, unseal};
use crate::types::LogMark;

/// The most damaged blocks that a replica remembers. A scrub counts all of them.
pub(crate) const MAX_DAMAGED: usize = 1024;
/// As `diverged_at`: the replica may hold writes that its group lacks. No maps are compared at index 0.
pub(crate) const FORKED: u64 = 0;
/// As `diverged_at`: lost blocks have replaced a damaged leaf, whose blocks other replicas may still have.
pub(crate) const LEAF_LOST: u64 = u64::MAX - 1;
/// The most pools whose stamps are remembered.
pub(crate) const MAX_STAMPS: usize = 1024;
pub(crate) const STAMPS_KEY: &[u8] = b"P";

/// The end of a log that recovery could not keep, and that the replica may have acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum LostTail {
    /// The log reached this entry. The hard state is intact.
    Upto(LogMark),
    /// Any later entries and hard states may have been lost.
    Unknown,
    /// Like `Unknown`, but no torn write explains it: a missing batch had been flushed.
    Flushed,
}

/// The part of a replica's record that describes its damage.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Integrity {
    pub(crate) lost_tail: Option<LostTail>,
    /// The log index at which its map differed from those of the majority, [`FORKED`] or [`LEAF_LOST`].
    pub(crate) diverged_at: Option<u64>,
    /// Address in the volume and CRC of the blocks that could not be repaired.
    pub(crate) damaged: BTreeSet<(u64, u32)>,
}

impl Integrity {
    /// Adds to an earlier loss. Marks with different tags cannot be ordered here.
    pub(crate) fn lose_tail(&mut self, lost: LostTail) {
        self.lost_tail = Some(match (self.lost_tail, lost) {
            (None, _) => lost,
            (Some(LostTail::Flushed), _) | (_, LostTail::Flushed) => LostTail::Flushed,
            (Some(LostTail::Upto(old)), LostTail::Upto(new)) if old.tag == new.tag => {
                LostTail::Upto(if old.index > new.index { old } else { new })
            }
            _ => LostTail::Unknown,
        });
    }

    pub(crate) fn note_damaged(&mut self, lba: u64, crc: u32) {
        if self.damaged.len() < MAX_DAMAGED {
            self.damaged.insert((lba, crc));
        }
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        match self.lost_tail {
            None => out.push(0),
            Some(LostTail::Upto(mark)) => {
                out.push(1);
                put_varint(out, mark.index);
                out.extend_from_slice(&mark.tag);
            }
            Some(LostTail::Unknown) => out.push(2),
            Some(LostTail::Flushed) => out.push(3),
        }
        put_varint(out, self.diverged_at.map_or(0, |index| index + 1));
        put_varint(out, self.damaged.len() as u64);
        for (lba, crc) in &self.damaged {
            put_varint(out, *lba);
            out.extend_from_slice(&crc.to_le_bytes());
        }
    }

    pub(crate) fn get(r: &mut Reader<'_>) -> Option<Self> {
        Some(Self {
            lost_tail: match r.u8()? {
                0 => None,
                1 => Some(LostTail::Upto(LogMark { index: r.varint()?, tag: r.array()? })),
                2 => Some(LostTail::Unknown),
                3 => Some(LostTail::Flushed),
                _ => return None,
            },
            diverged_at: r.varint()?.checked_sub(1),
            damaged: (0..r.varint()?).map(|_| Some((r.varint()?, r.u32()?))).collect::<Option<_>>()?,
        })
    }
}

/// The position of a pool's journal. Other pools store it, so that the pool can detect that its
/// disks were reverted to an earlier state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Stamp {
    /// A random number that changes each time the pool is opened.
    pub opening: u64,
    /// The last durable batch.
    pub batch: u64,
}

impl Stamp {
    /// A stamp that another pool has reported.
    pub fn new(opening: u64, batch: u64) -> Self {
        Self { opening, batch }
    }
}

pub(crate) fn encode_stamps(stamps: &BTreeMap<PoolId, Stamp>) -> Vec<u8> {
    let mut out = Vec::new();
    for (pool, stamp) in stamps {
        out.extend_from_slice(pool.as_bytes());
        out.extend_from_slice(&stamp.opening.to_le_bytes());
        put_varint(&mut out, stamp.batch);
    }
    seal(&mut out);
    out
}

pub(crate) fn decode_stamps(bytes: &[u8]) -> Option<BTreeMap<PoolId, Stamp>> {
    let (mut r, mut stamps) = (Reader::new(unseal(bytes)?), BTreeMap::new());
    while !r.is_empty() {
        stamps.insert(PoolId::from_bytes(r.array()?), Stamp::new(r.u64()?, r.varint()?));
    }
    Some(stamps)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn upto(index: u64, tag: u8) -> LostTail {
        LostTail::Upto(LogMark { index, tag: [tag; 16] })
    }

    #[test]
    fn a_second_loss_never_lowers_the_first() {
        let cases = [
            (upto(5, 1), upto(3, 1), upto(5, 1)),
            (upto(5, 1), upto(6, 1), upto(6, 1)),
            (upto(5, 1), upto(6, 2), LostTail::Unknown),
            (LostTail::Unknown, upto(6, 2), LostTail::Unknown),
            (LostTail::Flushed, LostTail::Unknown, LostTail::Flushed),
            (upto(5, 1), LostTail::Flushed, LostTail::Flushed),
        ];
        for (first, second, result) in cases {
            let mut integrity = Integrity::default();
            integrity.lose_tail(first);
            integrity.lose_tail(second);
            assert_eq!(integrity.lost_tail, Some(result));
        }
    }

    #[test]
    fn the_encodings_follow_the_format_page() {
        let integrity = Integrity { lost_tail: Some(upto(5, 9)), diverged_at: Some(6), damaged: [(130, 7)].into() };
        let mut bytes = Vec::new();
        integrity.put(&mut bytes);
        assert_eq!(bytes, [&[1, 5][..], &[9; 16], &[7, 1, 0x82, 1, 7, 0, 0, 0]].concat());
        assert_eq!(Integrity::get(&mut Reader::new(&bytes)), Some(integrity));
        let stamps = [(PoolId::from_bytes([1; 16]), Stamp::new(2, 3))].into();
        let bytes = encode_stamps(&stamps);
        assert_eq!(unseal(&bytes).unwrap(), [&[1; 16][..], &2_u64.to_le_bytes(), &[3]].concat());
        assert_eq!(decode_stamps(&bytes), Some(stamps));
    }

    proptest! {
        #[test]
        fn decoders_never_panic_or_exceed_their_input(mut bytes: Vec<u8>) {
            let damaged = Integrity::get(&mut Reader::new(&bytes)).map_or(0, |integrity| integrity.damaged.len());
            prop_assert!(damaged <= bytes.len());
            seal(&mut bytes);
            prop_assert!(decode_stamps(&bytes).map_or(0, |stamps| stamps.len()) <= bytes.len());
        }
    }
}
