//! The bit-packed encoding of a map leaf.
//!
//! ```text
//! | positions: 0x0f all, 0x1f bitmap, 0x2f list | devices 1, n x device 1 | lowest block (var), bits of a block 1
//! | births (var), the first (var), n-1 x difference (var) | positions: none; 64 bytes; or count 1 and 2 bytes each
//! | n x (block - lowest, which device, which birth), without gaps between the bits | n x crc 4
//! | for each content hash, ascending: hash 4, count (var), count x distance to the previous entry (var) | crc |
//! ```
//! A leaf whose blocks are spread over a pool of one or two TiB takes 3.9 KiB, so it needs one
//! metadata page instead of two. That requires both bit fields and few distinct births
//! ([`super::Births`]).

use super::{Births, MAX48, MapEntry, Positions, word_at};
use crate::format::checksum::NO_HASH;
use crate::format::codec::{Reader, put_varint, seal};
use crate::format::{pool_block, split_block};

/// The encoding of earlier versions never starts with one of these bytes.
const ALL: u8 = 0x0f;
const BITMAP: u8 = 0x1f;
const LIST: u8 = 0x2f;
const WORD: usize = size_of::<u64>();
const CRC: usize = size_of::<u32>();
/// The width of a block number within a device.
const BLOCK_BITS: u32 = 40;

pub(super) fn is_packed(first: u8) -> bool {
    matches!(first, ALL | BITMAP | LIST)
}

/// The bits needed for values up to `max`.
fn bits(max: u64) -> u32 {
    u64::BITS - max.leading_zeros()
}

/// The index of `value` in a sorted list that contains it.
fn index_of(sorted: &[u64], value: u64) -> u64 {
    // Neighbouring entries usually have the same value, and the list is short.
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

/// `mapped` are the entries and their positions, in ascending order.
pub(super) fn encode(mapped: &[(usize, MapEntry)], births: &Births) -> Vec<u8> {
    let positions = Positions::of(mapped.iter().map(|(at, _)| *at));
    let count = mapped.len();
    // Device, block and birth. Rounding searches all snapshots, so neighbours of one birth share it.
    let mut entries: Vec<(u64, u64, u64)> = Vec::with_capacity(count);
    for run in mapped.chunk_by(|a, b| a.1.birth() == b.1.birth()) {
        let birth = births.stored(run[0].1.birth());
        let places = run.iter().map(|(_, entry)| split_block(entry.addr()));
        entries.extend(places.map(|(device, block)| (device as u64, block, birth)));
    }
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
    // There are at most 256 devices. Both 0 and 256 are stored as 0, and `kind` distinguishes them.
    out.push(devices.len() as u8);
    out.extend(devices.iter().map(|device| *device as u8));
    put_varint(&mut out, lowest);
    out.push(widths.block as u8);
    put_varint(&mut out, births.len() as u64);
    let before = std::iter::once(&0).chain(&births);
    births.iter().zip(before).for_each(|(birth, before)| put_varint(&mut out, birth - before));
    if kind != ALL {
        positions.put(&mut out, kind == LIST);
    }

    let start = out.len();
    out.resize(start + widths.bytes(count) + WORD, 0);
    for (nth, (device, block, birth)) in entries.iter().enumerate() {
        let field = (block - lowest)
            | index_of(&devices, *device) << widths.block
            | index_of(&births, *birth) << (widths.block + widths.device);
        let bit = nth * widths.all() as usize;
        let bytes = &mut out[start + bit / 8..][..WORD];
        let word = word_at(bytes, 0) | field << (bit % 8);
        bytes.copy_from_slice(&word.to_le_bytes());
    }
    out.truncate(start + widths.bytes(count));
    mapped.iter().for_each(|(_, entry)| out.extend_from_slice(&entry.crc.to_le_bytes()));
    put_hashes(&mut out, mapped);
    seal(&mut out);
    out
}

/// Entries are grouped by hash, so that a leaf of identical blocks costs one byte for each.
fn put_hashes(out: &mut Vec<u8>, mapped: &[(usize, MapEntry)]) {
    let hashes = mapped.iter().zip(0..).map(|((_, entry), nth)| (entry.hash, nth));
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

/// The bit widths of an entry's fields. They total at most 57, so an entry fits in a word at any
/// bit offset.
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

/// A parsed leaf in this encoding.
pub(super) struct Stored<'a> {
    pub(super) positions: Positions,
    devices: &'a [u8],
    births: Vec<u64>,
    lowest: u64,
    widths: Widths,
    fields: &'a [u8],
    crcs: &'a [u8],
    hashes: Vec<u32>,
}

impl<'a> Stored<'a> {
    /// Parses a leaf without its trailing checksum.
    pub(super) fn parse(mut r: Reader<'a>) -> Option<Self> {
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
        let positions = match kind {
            ALL => Positions::all(),
            BITMAP => Positions::bitmap(&mut r)?,
            LIST => Positions::list(&mut r)?,
            _ => return None,
        };
        let widths = Widths::new(block, devices.len(), births.len());
        let count = positions.count();
        let is_valid = block <= BLOCK_BITS && (count == 0 || !devices.is_empty() && !births.is_empty());
        let fields = if is_valid { r.take(widths.bytes(count))? } else { return None };
        let (crcs, hashes) = (r.take(count * CRC)?, get_hashes(&mut r, count)?);
        Some(Self { positions, devices, births, lowest, widths, fields, crcs, hashes })
    }

    /// Decodes the `nth` stored entry.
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
