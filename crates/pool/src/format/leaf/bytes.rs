//! The map leaf encoding of format versions 1 to 3, which is read but no longer written.
//!
//! ```text
//! | widths: addr 4 bits, birth 3 bits, list 1 bit | base addr (var) | base birth (var) | positions | n x (addr-base, birth-base, crc 4) | crc |
//! positions: a bitmap of 64 bytes, or (list) a count of 1 byte and 2 bytes for each
//! ```

use super::{MAX48, MapEntry, Positions, word_at};
use crate::format::codec::Reader;

const LIST: u8 = 0x80;

/// A parsed leaf in this encoding.
pub(super) struct Stored<'a> {
    /// The widths of an address and a birth, in bytes.
    widths: (usize, usize),
    addr_min: u64,
    birth_min: u64,
    pub(super) positions: Positions,
    entries: &'a [u8],
}

impl<'a> Stored<'a> {
    /// Parses a leaf without its trailing checksum.
    pub(super) fn parse(mut r: Reader<'a>) -> Option<Self> {
        let widths = r.u8()?;
        let (wa, wb) = (usize::from(widths & 15), usize::from((widths & !LIST) >> 4));
        let (addr_min, birth_min) = (r.varint()?, r.varint()?);
        let positions = if widths & LIST != 0 { Positions::list(&mut r)? } else { Positions::bitmap(&mut r)? };
        let entries = r.rest();
        let is_valid = wa <= size_of::<u64>() && entries.len() == positions.count() * (wa + wb + 4);
        is_valid.then_some(Self { widths: (wa, wb), addr_min, birth_min, positions, entries })
    }

    fn field(&self, at: usize, width: usize) -> u64 {
        if width == 0 { 0 } else { word_at(self.entries, at) & (u64::MAX >> (64 - 8 * width)) }
    }

    /// Decodes the `nth` stored entry.
    pub(super) fn entry(&self, nth: usize) -> Option<MapEntry> {
        let (wa, wb) = self.widths;
        let at = nth * (wa + wb + 4);
        let addr = self.addr_min.checked_add(self.field(at, wa))?;
        let birth = self.birth_min.checked_add(self.field(at + wa, wb))?;
        let is_valid = addr != 0 && addr <= MAX48 && birth <= MAX48;
        is_valid.then(|| MapEntry::new(addr, birth, self.field(at + wa + wb, 4) as u32))
    }
}

/// The encoder of those versions.
#[cfg(test)]
pub(in crate::format) fn encode(leaf: &super::Leaf) -> Vec<u8> {
    use crate::format::codec::{put_varint, seal};

    let width = |value: u64| (64 - value.leading_zeros() as usize).div_ceil(8);
    let entries: Vec<(usize, &MapEntry)> = leaf.present().collect();
    let range = |field: fn(&MapEntry) -> u64| {
        let fields = || entries.iter().map(|(_, entry)| field(entry));
        (fields().min().unwrap_or(0), fields().max().unwrap_or(0))
    };
    let (addrs, births) = (range(MapEntry::addr), range(MapEntry::birth));
    let (wa, wb) = (width(addrs.1 - addrs.0), width(births.1 - births.0));
    let list = entries.len() < super::LIST_BELOW;
    let mut out = vec![(wa | (wb << 4)) as u8 | if list { LIST } else { 0 }];
    put_varint(&mut out, addrs.0);
    put_varint(&mut out, births.0);
    Positions::of(leaf.present().map(|(at, _)| at)).put(&mut out, list);
    for (_, entry) in entries {
        out.extend_from_slice(&(entry.addr() - addrs.0).to_le_bytes()[..wa]);
        out.extend_from_slice(&(entry.birth() - births.0).to_le_bytes()[..wb]);
        out.extend_from_slice(&entry.crc.to_le_bytes());
    }
    seal(&mut out);
    out
}
