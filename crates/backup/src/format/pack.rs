//! Packs: a header, an index, and frames of volume data.

use std::ops::Range;

use bytes::{Buf, BufMut};

use super::Malformed;
use super::codec::{Codec, max_blob};
use super::layout::Id;
use crate::error::Result;
use crate::volume::{BLOCK, MAX_IO};

const MAGIC: [u8; 4] = *b"BLP1";
/// The magic number and the length of the index.
pub(crate) const HEADER: usize = 8;

/// A pack describes blocks of one 16 GiB zone. Readers work zone by zone, which bounds their memory.
pub(crate) const ZONE_BLOCKS: u32 = 1 << 22;
pub(crate) const ZONE_BYTES: u64 = ZONE_BLOCKS as u64 * BLOCK;
pub(crate) const MAX_VOLUME: u64 = 1 << 52;
pub(crate) const FRAME_BLOCKS: u32 = (MAX_IO / BLOCK) as u32;
pub(crate) const MAX_FRAMES: usize = 1024;
/// Counts data extents and holes.
pub(crate) const MAX_EXTENTS: usize = 16384;
const MAX_INDEX: usize = 20 + 8 * MAX_FRAMES + 8 * MAX_EXTENTS;

/// Blocks, counted from the start of their zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Extent {
    pub(crate) start: u32,
    pub(crate) blocks: u32,
}

impl Extent {
    pub(crate) fn end(self) -> u32 {
        self.start + self.blocks
    }

    pub(crate) fn byte_len(self) -> usize {
        self.blocks as usize * BLOCK as usize
    }

    /// Its bytes in the volume.
    pub(crate) fn range(self, zone: u32) -> Range<u64> {
        let start = u64::from(zone) * ZONE_BYTES + u64::from(self.start) * BLOCK;
        start..start + self.byte_len() as u64
    }

    /// Appends to a list, extending its last extent if possible.
    pub(crate) fn append_to(self, list: &mut Vec<Self>) {
        match list.last_mut() {
            Some(last) if last.end() == self.start => last.blocks += self.blocks,
            _ => list.push(self),
        }
    }
}

pub(crate) fn count_blocks(extents: &[Extent]) -> u64 {
    extents.iter().map(|extent| u64::from(extent.blocks)).sum()
}

/// One blob, which holds the data of its extents in their order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Frame {
    pub(crate) stored: u32,
    /// Never empty.
    pub(crate) extents: Vec<Extent>,
}

/// A block occurs once in a run, so the first one identifies a frame.
pub(crate) fn frame_context(run: Id, zone: u32, first: Extent) -> String {
    format!("{run}@{}", first.range(zone).start)
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Index {
    pub(crate) zone: u32,
    /// This pack and those before it hold all of the run's changes below this offset. It is zero in
    /// compacted runs, which are never resumed.
    pub(crate) resume: u64,
    /// In the order in which they follow the index.
    pub(crate) frames: Vec<Frame>,
    /// Blocks that read as zeroes.
    pub(crate) holes: Vec<Extent>,
}

impl Index {
    pub(crate) fn data_blocks(&self) -> u64 {
        self.frames.iter().map(|frame| count_blocks(&frame.extents)).sum()
    }

    pub(crate) fn frame_bytes(&self) -> u64 {
        self.frames.iter().map(|frame| u64::from(frame.stored)).sum()
    }

    /// The bytes of the volume for which it has data or a hole, in any order.
    pub(crate) fn ranges(&self) -> impl Iterator<Item = Range<u64>> {
        self.frames.iter().flat_map(|frame| &frame.extents).chain(&self.holes).map(|extent| extent.range(self.zone))
    }

    /// The offset in the volume at which its last data block ends.
    pub(crate) fn data_end(&self) -> u64 {
        let extents = self.frames.iter().flat_map(|frame| &frame.extents);
        extents.map(|extent| extent.range(self.zone).end).max().unwrap_or(0)
    }

    /// Everything in the pack at `path` that precedes the frames.
    pub(crate) fn encode(&self, codec: &Codec, path: &str) -> Result<Vec<u8>> {
        let blob = codec.encode(path, &self.to_bytes())?;
        Ok([&MAGIC[..], &(blob.len() as u32).to_le_bytes(), &blob].concat())
    }

    /// `head` has the length that [`head_len`] returned.
    pub(crate) fn decode(codec: &Codec, path: &str, head: &[u8]) -> Result<Self, Malformed> {
        let bytes = codec.decode(path, head.get(HEADER..).unwrap_or_default(), MAX_INDEX)?;
        Self::from_bytes(&bytes).ok_or(Malformed("invalid index"))
    }

    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_u32_le(self.zone);
        out.put_u64_le(self.resume);
        out.put_u32_le(self.frames.len() as u32);
        for frame in &self.frames {
            out.put_u32_le(frame.stored);
            put_extents(&mut out, &frame.extents);
        }
        put_extents(&mut out, &self.holes);
        out
    }

    pub(crate) fn from_bytes(mut bytes: &[u8]) -> Option<Self> {
        let zone = bytes.try_get_u32_le().ok().filter(|zone| u64::from(*zone) < MAX_VOLUME / ZONE_BYTES)?;
        let resume = bytes.try_get_u64_le().ok().filter(|resume| resume.is_multiple_of(BLOCK))?;
        let count = bytes.try_get_u32_le().ok().filter(|count| *count as usize <= MAX_FRAMES)?;
        let mut frames = Vec::new();
        for _ in 0..count {
            let stored = bytes.try_get_u32_le().ok()?;
            let extents = get_extents(&mut bytes)?;
            let blocks = count_blocks(&extents);
            if !(1..=u64::from(FRAME_BLOCKS)).contains(&blocks)
                || !(1..=max_blob((blocks * BLOCK) as usize)).contains(&(stored as usize))
            {
                return None;
            }
            frames.push(Frame { stored, extents });
        }
        let index = Self { zone, resume, frames, holes: get_extents(&mut bytes)? };
        let fits = index.data_blocks() + count_blocks(&index.holes) <= u64::from(ZONE_BLOCKS);
        (fits && bytes.is_empty()).then_some(index)
    }
}

/// The length of the header and the index, from the first bytes of a pack.
pub(crate) fn head_len(start: &[u8]) -> Result<usize, Malformed> {
    let length = start.strip_prefix(&MAGIC[..]).and_then(|mut rest| rest.try_get_u32_le().ok());
    match length {
        Some(length) if length as usize <= max_blob(MAX_INDEX) => Ok(HEADER + length as usize),
        _ => Err(Malformed("invalid header")),
    }
}

fn put_extents(out: &mut Vec<u8>, extents: &[Extent]) {
    out.put_u32_le(extents.len() as u32);
    for extent in extents {
        out.put_u32_le(extent.start);
        out.put_u32_le(extent.blocks);
    }
}

fn get_extents(bytes: &mut &[u8]) -> Option<Vec<Extent>> {
    let count = bytes.try_get_u32_le().ok()?;
    let mut extents = Vec::new();
    for _ in 0..count {
        let (start, blocks) = (bytes.try_get_u32_le().ok()?, bytes.try_get_u32_le().ok()?);
        if blocks == 0 || start.checked_add(blocks)? > ZONE_BLOCKS {
            return None;
        }
        extents.push(Extent { start, blocks });
    }
    Some(extents)
}
