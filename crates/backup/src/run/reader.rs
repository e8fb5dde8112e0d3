//! Reads and checks the indexes and frames of packs.

use std::ops::Range;

use bytes::Bytes;

use super::Packs;
use crate::error::{Error, Result};
use crate::format::layout::Id;
use crate::format::pack::{Extent, Frame, Index, count_blocks, frame_context, head_len};
use crate::store::blocking;
use crate::volume::BLOCK;

/// Enough for the index of most packs.
const FIRST_READ: u64 = 16 << 10;
/// The most that one request reads.
const SPAN_BYTES: u64 = 4 << 20;
/// Unwanted frames up to this size are read and dropped, which saves a request.
const GAP_BYTES: u64 = 64 << 10;

/// A pack whose index and size have been checked.
pub(crate) struct Pack {
    pub(crate) path: String,
    pub(crate) run: Id,
    pub(crate) index: Index,
    pub(crate) size: u64,
}

/// Blocks that are wanted from a frame.
#[derive(Clone, Copy)]
pub(crate) struct Part {
    pub(crate) extent: Extent,
    /// Where they start in the frame's content.
    pub(crate) offset: usize,
}

/// A frame to read.
pub(crate) struct Wanted {
    /// Its bytes in the pack.
    range: Range<u64>,
    context: String,
    content_len: usize,
    pub(crate) parts: Vec<Part>,
}

/// Frames that one request reads.
pub(crate) struct Span {
    path: String,
    range: Range<u64>,
    pub(crate) zone: u32,
    pub(crate) frames: Vec<Wanted>,
}

impl Wanted {
    pub(crate) fn live_bytes(&self) -> u64 {
        self.parts.iter().map(|part| part.extent.byte_len() as u64).sum()
    }
}

impl Span {
    pub(crate) fn byte_len(&self) -> u64 {
        self.range.end - self.range.start
    }
}

impl Pack {
    /// Groups the frames for which `select` returns parts.
    pub(crate) fn spans(&self, mut select: impl FnMut(&Frame) -> Option<Vec<Part>>) -> Vec<Span> {
        let zone = self.index.zone;
        let mut spans: Vec<Span> = Vec::new();
        let mut at = self.size - self.index.frame_bytes();
        for frame in &self.index.frames {
            let range = at..at + u64::from(frame.stored);
            at = range.end;
            let Some(parts) = select(frame) else { continue };
            let wanted = Wanted {
                range: range.clone(),
                context: frame_context(self.run, zone, frame.extents[0]),
                content_len: (count_blocks(&frame.extents) * BLOCK) as usize,
                parts,
            };
            match spans.last_mut() {
                Some(span)
                    if range.start - span.range.end <= GAP_BYTES && range.end - span.range.start <= SPAN_BYTES =>
                {
                    span.range.end = range.end;
                    span.frames.push(wanted);
                }
                _ => spans.push(Span { path: self.path.clone(), range, zone, frames: vec![wanted] }),
            }
        }
        spans
    }

    /// Refuses data beyond the end of the volume.
    pub(crate) fn check_within(&self, volume_size: u64) -> Result<()> {
        match self.index.data_end() <= volume_size {
            true => Ok(()),
            false => Err(Error::corrupt(&self.path, "data beyond the end of the volume")),
        }
    }

    /// Refuses a pack that is out of order in its run.
    pub(crate) fn check_follows(&self, zone: u32) -> Result<()> {
        match self.index.zone >= zone {
            true => Ok(()),
            false => Err(Error::corrupt(&self.path, "zone out of order")),
        }
    }
}

impl Packs {
    pub(crate) async fn open(&self, run: Id, number: u32) -> Result<Pack> {
        let path = self.path(run, number);
        let (mut head, size) = self.store.get_range(&path, 0..FIRST_READ).await?;
        let len = head_len(&head).map_err(|reason| Error::corrupt(&path, reason))?;
        if len > head.len() {
            head = self.read_exactly(&path, 0..len as u64).await?;
        }
        let index = Index::decode(&self.codec, &path, &head[..len]).map_err(|reason| Error::corrupt(&path, reason))?;
        let expected = len as u64 + index.frame_bytes();
        if size != expected {
            return Err(Error::corrupt(&path, format!("{size} bytes instead of {expected}")));
        }
        Ok(Pack { path, run, index, size })
    }

    pub(crate) async fn fetch(&self, span: &Span) -> Result<Bytes> {
        self.read_exactly(&span.path, span.range.clone()).await
    }

    /// The content of one frame of `span`, whose bytes are `fetched`.
    pub(crate) async fn decode(&self, span: &Span, fetched: &Bytes, frame: &Wanted) -> Result<Bytes> {
        let start = span.range.start;
        let blob = fetched.slice((frame.range.start - start) as usize..(frame.range.end - start) as usize);
        let (codec, context, len) = (self.codec.clone(), frame.context.clone(), frame.content_len);
        let reason = match blocking(move || Ok(codec.decode(&context, &blob, len))).await? {
            Ok(content) if content.len() == len => return Ok(content.into()),
            Ok(_) => "wrong length",
            Err(malformed) => malformed.0,
        };
        Err(Error::corrupt(&span.path, format!("{reason} in the frame at byte {}", frame.range.start)))
    }

    async fn read_exactly(&self, path: &str, range: Range<u64>) -> Result<Bytes> {
        let (bytes, _) = self.store.get_range(path, range.clone()).await?;
        match bytes.len() as u64 == range.end - range.start {
            true => Ok(bytes),
            false => Err(Error::corrupt(path, "truncated")),
        }
    }
}
