//! The unit of compression: up to 1 MiB of data from one zone, and the holes found on the way.

use bytes::Bytes;

use crate::error::Result;
use crate::format::codec::Codec;
use crate::format::layout::Id;
use crate::format::pack::{Extent, FRAME_BLOCKS, frame_context};
use crate::volume::BLOCK;

const MAX_HOLES: usize = 1024;
static ZEROES: [u8; BLOCK as usize] = [0; BLOCK as usize];

#[derive(Debug, Default)]
pub(crate) struct Batch {
    pub(crate) zone: u32,
    pub(crate) data: Vec<Extent>,
    pub(crate) holes: Vec<Extent>,
    /// See `Index::resume`.
    pub(crate) resume: u64,
    blocks: u32,
}

/// A batch that is ready for a pack.
pub(crate) struct Encoded {
    pub(crate) batch: Batch,
    /// `None` if the batch has no data.
    pub(crate) frame: Option<Bytes>,
}

impl Batch {
    pub(crate) fn is_empty(&self) -> bool {
        self.data.is_empty() && self.holes.is_empty()
    }

    /// Whether at least one more block or hole of `zone` fits.
    pub(crate) fn accepts(&self, zone: u32) -> bool {
        self.is_empty() || (zone == self.zone && self.blocks < FRAME_BLOCKS && self.holes.len() < MAX_HOLES)
    }

    /// Adds as much of `extent` as fits, and returns that part.
    pub(crate) fn add_data(&mut self, zone: u32, extent: Extent) -> Extent {
        let taken = Extent { start: extent.start, blocks: extent.blocks.min(FRAME_BLOCKS - self.blocks) };
        self.zone = zone;
        self.blocks += taken.blocks;
        taken.append_to(&mut self.data);
        taken
    }

    pub(crate) fn add_hole(&mut self, zone: u32, extent: Extent) {
        self.zone = zone;
        extent.append_to(&mut self.holes);
    }

    /// Compresses `bytes`, the content of the data extents. All-zero blocks become holes. A run that
    /// has nothing below it needs no holes, and passes `keep_holes` as false.
    pub(crate) fn encode(mut self, codec: &Codec, run: Id, bytes: &[u8], keep_holes: bool) -> Result<Encoded> {
        let blocks = || bytes.chunks(BLOCK as usize);
        let mut rest = Vec::new();
        let mut content = bytes;
        if blocks().any(|block| block == ZEROES) {
            let extents = std::mem::take(&mut self.data);
            for (start, block) in extents.iter().flat_map(|extent| extent.start..extent.end()).zip(blocks()) {
                let extent = Extent { start, blocks: 1 };
                if block == ZEROES {
                    extent.append_to(&mut self.holes);
                } else {
                    extent.append_to(&mut self.data);
                    rest.extend_from_slice(block);
                }
            }
            content = &rest;
        }
        if !keep_holes {
            self.holes.clear();
        }
        let frame = match self.data.first() {
            Some(first) => Some(codec.encode(&frame_context(run, self.zone, *first), content)?.into()),
            None => None,
        };
        Ok(Encoded { batch: self, frame })
    }
}
