//! A map leaf: 512 blocks (2 MiB) of a volume's address space.
//!
//! Each entry takes 20 bytes in memory. `packed.rs` has the current encoding, and `bytes.rs` that
//! of earlier versions.

mod births;
pub(super) mod bytes;
mod packed;

pub(crate) use births::Births;

use std::ops::Range;

use super::checksum::{self, NO_HASH};
use super::codec::{Reader, unseal};

/// Blocks in a leaf.
pub(crate) const LEAF_BLOCKS: u64 = 512;
const ENTRIES: usize = LEAF_BLOCKS as usize;
const MAX48: u64 = (1 << 48) - 1;
/// With fewer entries than this, a list of positions is shorter than the bitmap.
const LIST_BELOW: usize = 32;

/// The location, birth and checksums of a volume's block.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct MapEntry {
    addr_low: u32,
    addr_high: u16,
    birth_high: u16,
    birth_low: u32,
    pub(crate) crc: u32,
    /// See [`checksum`]; [`NO_HASH`] if only the CRC is known.
    pub(crate) hash: u32,
}

impl MapEntry {
    pub(crate) fn new(addr: u64, birth: u64, crc: u32) -> Self {
        let (addr_high, birth_high) = ((addr >> 32) as u16, (birth >> 32) as u16);
        Self { addr_low: addr as u32, addr_high, birth_high, birth_low: birth as u32, crc, hash: NO_HASH }
    }

    pub(crate) fn with_hash(self, hash: u32) -> Self {
        Self { hash, ..self }
    }

    /// Drops the hash unless the CRC is ambiguous. `neighbours` are of the same write.
    pub(crate) fn for_map(self, replaced: Self, neighbours: [Option<Self>; 2]) -> Self {
        let neighbours = neighbours.into_iter().flatten().filter(|other| other.hash != self.hash);
        let others = Some(replaced).filter(Self::is_some).into_iter().chain(neighbours).map(|other| other.crc);
        if checksum::is_ambiguous(self.crc, self.hash, others) { self } else { self.with_hash(NO_HASH) }
    }

    /// Whether it stands for a block whose checksums were lost with a damaged leaf.
    pub(crate) fn is_lost(&self) -> bool {
        self.is_some() && self.crc == checksum::UNKNOWN_CRC && [checksum::UNKNOWN_HASH, NO_HASH].contains(&self.hash)
    }

    /// Whether `block` has the contents that this entry describes.
    pub(crate) fn matches(&self, block: &[u8]) -> bool {
        checksum::matches(block, self.crc, self.hash)
    }

    /// Unlike `==`, this tells a block from a later one with the same address and CRC. It is also
    /// `false` if only one of the births was rounded.
    pub(crate) fn is_identical(&self, other: &Self) -> bool {
        self == other && self.birth() == other.birth()
    }

    pub(crate) fn addr(&self) -> u64 {
        u64::from(self.addr_high) << 32 | u64::from(self.addr_low)
    }

    /// The log index that wrote the block plus the volume's birth offset, possibly rounded
    /// ([`Births`]).
    pub(crate) fn birth(&self) -> u64 {
        u64::from(self.birth_high) << 32 | u64::from(self.birth_low)
    }

    pub(crate) fn is_some(&self) -> bool {
        self.addr() != 0
    }
}

/// Compares addresses and CRCs, because a birth may have been rounded ([`Births`]). That identifies a
/// block only while both entries are in use: a freed address can return with the same CRC.
impl PartialEq for MapEntry {
    fn eq(&self, other: &Self) -> bool {
        self.addr() == other.addr() && self.crc == other.crc
    }
}

impl Eq for MapEntry {}

/// 512 entries.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Leaf {
    pub(crate) entries: [MapEntry; ENTRIES],
}

impl Default for Leaf {
    fn default() -> Self {
        Self { entries: [MapEntry::default(); ENTRIES] }
    }
}

impl Leaf {
    pub(crate) fn is_empty(&self) -> bool {
        !self.entries.iter().any(MapEntry::is_some)
    }

    pub(crate) fn present(&self) -> impl Iterator<Item = (usize, &MapEntry)> {
        self.entries.iter().enumerate().filter(|(_, entry)| entry.is_some())
    }

    /// Encodes the leaf, with births rounded by `births`.
    pub(crate) fn encode(&self, births: &Births) -> Vec<u8> {
        let mut mapped = Vec::with_capacity(ENTRIES);
        mapped.extend(self.present().map(|(at, entry)| (at, *entry)));
        packed::encode(&mapped, births)
    }

    /// Encodes a leaf that maps only these entries, which are in ascending order.
    pub(super) fn encode_sparse(mapped: &[(usize, MapEntry)]) -> Vec<u8> {
        packed::encode(mapped, &Births::default())
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut leaf = Self::default();
        Self::decode_each(bytes, |at, entry| leaf.entries[at] = entry)?;
        Some(leaf)
    }

    /// Visits the mapped entries in order, in time that is proportional to their number.
    pub(super) fn decode_each(bytes: &[u8], mut visit: impl FnMut(usize, MapEntry)) -> Option<()> {
        let stored = Stored::parse(bytes)?;
        let mut nth = 0;
        for (index, mut word) in stored.positions().0.into_iter().enumerate() {
            while word != 0 {
                visit(index * 64 + word.trailing_zeros() as usize, stored.entry(nth)?);
                word &= word - 1;
                nth += 1;
            }
        }
        Some(())
    }

    /// Decodes a range of entries. The checksum of the whole leaf is verified.
    pub(crate) fn decode_part(bytes: &[u8], part: Range<usize>) -> Option<Vec<MapEntry>> {
        let stored = Stored::parse(bytes)?;
        let positions = stored.positions();
        let entry = |at| if positions.has(at) { stored.entry(positions.before(at)) } else { Some(MapEntry::default()) };
        part.map(entry).collect()
    }
}

/// An encoded leaf whose checksum has been verified.
enum Stored<'a> {
    Packed(packed::Stored<'a>),
    Bytes(bytes::Stored<'a>),
}

impl<'a> Stored<'a> {
    fn parse(bytes: &'a [u8]) -> Option<Self> {
        let body = unseal(bytes)?;
        let reader = Reader::new(body);
        if packed::is_packed(*body.first()?) {
            packed::Stored::parse(reader).map(Self::Packed)
        } else {
            bytes::Stored::parse(reader).map(Self::Bytes)
        }
    }

    fn positions(&self) -> &Positions {
        match self {
            Self::Packed(stored) => &stored.positions,
            Self::Bytes(stored) => &stored.positions,
        }
    }

    fn entry(&self, nth: usize) -> Option<MapEntry> {
        match self {
            Self::Packed(stored) => stored.entry(nth),
            Self::Bytes(stored) => stored.entry(nth),
        }
    }
}

/// Which blocks of a leaf are mapped: a bit for each.
struct Positions([u64; ENTRIES / 64]);

impl Positions {
    fn of(mapped: impl Iterator<Item = usize>) -> Self {
        let mut positions = Self([0; ENTRIES / 64]);
        mapped.for_each(|at| positions.0[at / 64] |= 1 << (at % 64));
        positions
    }

    fn all() -> Self {
        Self([u64::MAX; ENTRIES / 64])
    }

    fn bitmap(r: &mut Reader<'_>) -> Option<Self> {
        let mut positions = [0; ENTRIES / 64];
        for word in &mut positions {
            *word = r.u64()?;
        }
        Some(Self(positions))
    }

    fn list(r: &mut Reader<'_>) -> Option<Self> {
        let mut positions = [0; ENTRIES / 64];
        for _ in 0..r.u8()? {
            let at = r.u16()?;
            *positions.get_mut(usize::from(at / 64))? |= 1 << (at % 64);
        }
        Some(Self(positions))
    }

    fn put(&self, out: &mut Vec<u8>, is_list: bool) {
        if is_list {
            out.push(self.count() as u8);
            let positions = (0..ENTRIES).filter(|at| self.has(*at));
            positions.for_each(|at| out.extend_from_slice(&(at as u16).to_le_bytes()));
        } else {
            self.0.iter().for_each(|word| out.extend_from_slice(&word.to_le_bytes()));
        }
    }

    fn count(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    fn has(&self, at: usize) -> bool {
        self.0[at / 64] & (1 << (at % 64)) != 0
    }

    /// The number of mapped blocks before position `at`.
    fn before(&self, at: usize) -> usize {
        let whole: u32 = self.0[..at / 64].iter().map(|word| word.count_ones()).sum();
        (whole + (self.0[at / 64] & ((1 << (at % 64)) - 1)).count_ones()) as usize
    }
}

/// Reads a little-endian word at `at`, padded with zeroes past the end.
fn word_at(bytes: &[u8], at: usize) -> u64 {
    match bytes.get(at..at + size_of::<u64>()) {
        Some(word) => u64::from_le_bytes(word.try_into().unwrap_or_default()),
        None => bytes[at.min(bytes.len())..].iter().rev().fold(0, |word, byte| (word << 8) | u64::from(*byte)),
    }
}
