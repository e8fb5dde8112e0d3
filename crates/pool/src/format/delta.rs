//! An old version of a map leaf, stored as its differences from the next version.
//!
//! ```text
//! | unmapped blocks: count (var), 2 each | changed entries: a leaf (leaf/), with its crc | crc |
//! ```

use super::codec::{Reader, put_varint, seal, unseal};
use super::leaf::{LEAF_BLOCKS, Leaf, MapEntry};

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Delta {
    /// Blocks that only the next version maps, in ascending order.
    unmapped: Vec<u16>,
    /// Entries of this version that differ in the next, in ascending order.
    changed: Vec<(usize, MapEntry)>,
}

impl Delta {
    pub(crate) fn between(old: &Leaf, next: &Leaf) -> Self {
        let mut delta = Self::default();
        for (at, (old, next)) in old.entries.iter().zip(&next.entries).enumerate() {
            if old == next {
                continue;
            }
            if old.is_some() {
                delta.changed.push((at, *old));
            } else {
                delta.unmapped.push(at as u16);
            }
        }
        delta
    }

    /// Reconstructs the old version from the next one.
    pub(crate) fn before(&self, next: &Leaf) -> Leaf {
        let mut leaf = next.clone();
        self.undo(&mut leaf);
        leaf
    }

    /// Turns the next version into the old one.
    pub(crate) fn undo(&self, leaf: &mut Leaf) {
        self.unmapped.iter().for_each(|at| leaf.entries[usize::from(*at)] = MapEntry::default());
        self.changed.iter().for_each(|(at, entry)| leaf.entries[*at] = *entry);
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(&mut out, self.unmapped.len() as u64);
        self.unmapped.iter().for_each(|at| out.extend_from_slice(&at.to_le_bytes()));
        out.extend_from_slice(&Leaf::encode_sparse(&self.changed));
        seal(&mut out);
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut r = Reader::new(unseal(bytes)?);
        let count = r.varint().filter(|count| *count <= LEAF_BLOCKS)?;
        let unmapped: Vec<u16> = (0..count).map(|_| r.u16()).collect::<Option<_>>()?;
        let mut changed = Vec::new();
        Leaf::decode_each(r.rest(), |at, entry| changed.push((at, entry)))?;
        let is_changed = |at: u16| changed.binary_search_by_key(&usize::from(at), |(at, _)| *at).is_ok();
        let is_valid = unmapped.is_sorted_by(|a, b| a < b)
            && unmapped.iter().all(|at| u64::from(*at) < LEAF_BLOCKS && !is_changed(*at));
        is_valid.then_some(Self { unmapped, changed })
    }
}
