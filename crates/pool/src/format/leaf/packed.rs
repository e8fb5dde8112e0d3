//! How a map leaf is stored.
//!
//! ```text
//! | places: 0x0f all, 0x1f bitmap, 0x2f list | devices 1, n x device 1 | lowest block (var), bits of a block 1
//! | births (var), the first (var), n-1 x difference (var) | places: none; 64 bytes; or their number 1 and 2 bytes each
//! | n x (block - lowest, which device, which birth), without gaps between the bits | n x crc 4
//! | for each content hash, ascending: hash 4, count (var), count x distance to the previous entry (var) | crc |
//! ```
//! A leaf whose blocks are all over a pool of a TiB or two takes 3.9 KiB, so that it has one page of the metadata store and not two. That needs both:
//! fields of bits instead of bytes, and births that are hardly ever different ([`super::Births`]).

use super::{Births, Leaf, MAX48, MapEntry, Places, word_at};
use crate::format::checksum::NO_HASH;
use crate::format::codec::{Reader, put_varint, seal};
use crate::format::{pool_block, split_block};

/// The first byte of versions before was never one of these.
const ALL: u8 = 0x0f;
const BITMAP: u8 = 0x1f;
const LIST: u8 = 0x2f;
const WORD: usize = size_of::<u64>();
const CRC: usize = size_of::<u32>();
/// A block number of a device.
const BLOCK_BITS: u32 = 40;

pub(super) fn is_packed(first: u8) -> bool {
    matches!(first, ALL | BITMAP | LIST)
}

/// Bits that numbers up to this one need.
fn bits(most: u64) -> u32 {
    u64::BITS - most.leading_zeros()
}

/// Where a value is in a sorted list that has it.
fn place(sorted: &[u64], value: u64) -> u64 {
    // Neighbours are mostly alike, and the list short.
    if sorted.first() == Some(&value) { 0 } else { sorted.partition_point(|other| *other < value) as u64 }
}

fn sorted(values: impl Iterator<Item = u64>) -> Vec<u64> {
    let mut all: Vec<u64> = Vec::new();
    for value in values {
        if all.last() != Some(&value) {
            all.push(value);
        }
    }
    all.sort_unstable();
    all.dedup();
    all
}

pub(super) fn encode(leaf: &Leaf, births: &Births) -> Vec<u8> {
    let places = Places::of(leaf);
    let count = places.count();
    // Device, block and birth.
    let entries: Vec<(u64, u64, u64)> = leaf
        .present()
        .map(|(_, entry)| {
            let (device, block) = split_block(entry.addr());
            (device as u64, block, births.stored(entry.birth()))
        })
        .collect();
    let devices = sorted(entries.iter().map(|entry| entry.0));
    let births = sorted(entries.iter().map(|entry| entry.2));
    let lowest = entries.iter().map(|entry| entry.1).min().unwrap_or(0);
    let highest = entries.iter().map(|entry| entry.1).max().unwrap_or(0);
    let widths = Widths::new(bits(highest - lowest), devices.len(), births.len());

    let mut out = Vec::with_capacity(96 + devices.len() + 7 * births.len() + count * WORD + 3 * WORD);
    let kind = match count {
        super::ENTRIES => ALL,
        _ if count < super::LIST_BELOW => LIST,
        _ => BITMAP,
    };
    out.push(kind);
    // At most 256 of them; none counts as 256 would, and the places say which.
    out.push(devices.len() as u8);
    out.extend(devices.iter().map(|device| *device as u8));
    put_varint(&mut out, lowest);
    out.push(widths.block as u8);
    put_varint(&mut out, births.len() as u64);
    let before = std::iter::once(&0).chain(&births);
    births.iter().zip(before).for_each(|(birth, before)| put_varint(&mut out, birth - before));
    if kind != ALL {
        places.put(&mut out, kind == LIST);
    }

    let start = out.len();
    out.resize(start + widths.bytes(count) + WORD, 0);
    for (nth, (device, block, birth)) in entries.iter().enumerate() {
        let field = (block - lowest)
            | place(&devices, *device) << widths.block
            | place(&births, *birth) << (widths.block + widths.device);
        let bit = nth * widths.all() as usize;
        let bytes = &mut out[start + bit / 8..][..WORD];
        let word = word_at(bytes, 0) | field << (bit % 8);
        bytes.copy_from_slice(&word.to_le_bytes());
    }
    out.truncate(start + widths.bytes(count));
    leaf.present().for_each(|(_, entry)| out.extend_from_slice(&entry.crc.to_le_bytes()));
    put_hashes(&mut out, leaf);
    seal(&mut out);
    out
}

/// Entries are grouped by hash, so that a leaf of identical blocks costs one byte for each.
fn put_hashes(out: &mut Vec<u8>, leaf: &Leaf) {
    let hashes = leaf.present().zip(0..).map(|((_, entry), nth)| (entry.hash, nth));
    let mut hashes: Vec<(u32, u64)> = hashes.filter(|(hash, _)| *hash != NO_HASH).collect();
    hashes.sort_unstable();
    for group in hashes.chunk_by(|a, b| a.0 == b.0) {
        out.extend_from_slice(&group[0].0.to_le_bytes());
        put_varint(out, group.len() as u64);
        let mut previous = 0;
        group.iter().for_each(|(_, nth)| put_varint(out, nth - std::mem::replace(&mut previous, *nth)));
    }
}

/// The hash of each of `count` entries; empty if none has one.
fn get_hashes(r: &mut Reader<'_>, count: usize) -> Option<Vec<u32>> {
    let mut hashes = Vec::new();
    while !r.is_empty() {
        hashes.resize(count, NO_HASH);
        let (hash, mut nth) = (r.u32().filter(|hash| *hash != NO_HASH)?, 0_usize);
        for _ in 0..r.varint().filter(|entries| *entries > 0)? {
            nth = nth.checked_add(usize::try_from(r.varint()?).ok()?)?;
            *hashes.get_mut(nth).filter(|known| **known == NO_HASH)? = hash;
        }
    }
    Some(hashes)
}

/// Bits of the fields of an entry: together at most 57, so that they fit into a word wherever in a byte they begin.
#[derive(Clone, Copy)]
struct Widths {
    block: u32,
    device: u32,
    birth: u32,
}

impl Widths {
    fn new(block: u32, devices: usize, births: usize) -> Self {
        let of = |count: usize| bits(count.saturating_sub(1) as u64);
        Self { block, device: of(devices), birth: of(births) }
    }

    fn all(self) -> u32 {
        self.block + self.device + self.birth
    }

    fn bytes(self, entries: usize) -> usize {
        (entries * self.all() as usize).div_ceil(8)
    }
}

/// Such a leaf.
pub(super) struct Stored<'a> {
    pub(super) places: Places,
    devices: &'a [u8],
    births: Vec<u64>,
    lowest: u64,
    widths: Widths,
    fields: &'a [u8],
    crcs: &'a [u8],
    hashes: Vec<u32>,
}

impl<'a> Stored<'a> {
    /// Of all but the checksum.
    pub(super) fn of(mut r: Reader<'a>) -> Option<Self> {
        let kind = r.u8()?;
        let mut devices = usize::from(r.u8()?);
        if devices == 0 && kind != LIST {
            devices = 1 << u8::BITS;
        }
        let devices = r.take(devices)?;
        let (lowest, block) = (r.varint()?, u32::from(r.u8()?));
        let count = r.varint().filter(|count| *count <= super::LEAF_BLOCKS)?;
        let mut birth = 0_u64;
        let births = (0..count).map(|_| {
            birth = birth.checked_add(r.varint()?).filter(|birth| *birth <= MAX48)?;
            Some(birth)
        });
        let births: Vec<u64> = births.collect::<Option<_>>()?;
        let places = match kind {
            ALL => Places::all(),
            BITMAP => Places::bitmap(&mut r)?,
            LIST => Places::list(&mut r)?,
            _ => return None,
        };
        let widths = Widths::new(block, devices.len(), births.len());
        let count = places.count();
        let is_sound = block <= BLOCK_BITS && (count == 0 || !devices.is_empty() && !births.is_empty());
        let fields = if is_sound { r.take(widths.bytes(count))? } else { return None };
        let (crcs, hashes) = (r.take(count * CRC)?, get_hashes(&mut r, count)?);
        Some(Self { places, devices, births, lowest, widths, fields, crcs, hashes })
    }

    /// The entry that is stored in this place.
    pub(super) fn entry(&self, nth: usize) -> Option<MapEntry> {
        let Widths { block, device, birth } = self.widths;
        let bit = nth * self.widths.all() as usize;
        let field = word_at(self.fields, bit / 8) >> (bit % 8);
        let part = |from: u32, width: u32| (field >> from) & ((1 << width) - 1);
        let number = self.lowest.checked_add(part(0, block)).filter(|number| *number < 1 << BLOCK_BITS)?;
        let device = *self.devices.get(part(block, device) as usize)?;
        let birth = *self.births.get(part(block + self.widths.device, birth) as usize)?;
        let addr = pool_block(usize::from(device), number);
        let (crc, hash) = (word_at(self.crcs, nth * CRC) as u32, self.hashes.get(nth).copied().unwrap_or(NO_HASH));
        (addr != 0).then(|| MapEntry::new(addr, birth, crc).with_hash(hash))
    }
}
