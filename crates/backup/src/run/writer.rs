//! Collects frames into packs and uploads them.

use bytes::Bytes;
use object_store::PutPayload;
use tokio::task::JoinSet;

use super::Packs;
use super::batch::Encoded;
use crate::error::{Error, Result};
use crate::format::layout::Id;
use crate::format::pack::{Frame, Index, MAX_EXTENTS, MAX_FRAMES};
use crate::format::records::Run;

/// With the pack that is being filled, this bounds the writer's memory.
const UPLOADS: usize = 3;

/// Dropping it cancels its uploads.
pub(crate) struct RunWriter {
    packs: Packs,
    pack_bytes: usize,
    run: Run,
    index: Index,
    frames: Vec<Bytes>,
    frame_bytes: usize,
    extents: usize,
    uploads: JoinSet<Result<u64>>,
    uploaded: u64,
}

impl RunWriter {
    pub(crate) fn new(packs: Packs, id: Id, pack_bytes: usize) -> Self {
        Self {
            packs,
            pack_bytes,
            run: Run::empty(id),
            index: Index::default(),
            frames: Vec::new(),
            frame_bytes: 0,
            extents: 0,
            uploads: JoinSet::new(),
            uploaded: 0,
        }
    }

    /// The bytes that the store has acknowledged.
    pub(crate) fn uploaded(&self) -> u64 {
        self.uploaded
    }

    /// Waits until [`Self::push`] may be called once. It is safe to cancel.
    pub(crate) async fn ready(&mut self) -> Result<()> {
        while let Some(result) = self.uploads.try_join_next() {
            self.uploaded += result.map_err(Error::internal)??;
        }
        self.wait_for_uploads(UPLOADS - 1).await
    }

    /// Batches must come in the order of their zones.
    pub(crate) fn push(&mut self, Encoded { batch, frame }: Encoded) -> Result<()> {
        if batch.is_empty() {
            return Ok(());
        }
        let extents = batch.data.len() + batch.holes.len();
        let bytes = frame.as_ref().map_or(0, Bytes::len);
        if batch.zone != self.index.zone
            || self.frame_bytes + bytes > self.pack_bytes
            || self.frames.len() == MAX_FRAMES
            || self.extents + extents > MAX_EXTENTS
        {
            self.close_pack()?;
        }
        self.index.zone = batch.zone;
        self.index.resume = batch.resume;
        self.index.holes.extend(batch.holes);
        self.extents += extents;
        if let Some(frame) = frame {
            self.index.frames.push(Frame { stored: bytes as u32, extents: batch.data });
            self.frames.push(frame);
            self.frame_bytes += bytes;
        }
        Ok(())
    }

    /// Returns once every pack is durable.
    pub(crate) async fn finish(mut self) -> Result<Run> {
        self.close_pack()?;
        self.wait_for_uploads(0).await?;
        Ok(self.run)
    }

    fn close_pack(&mut self) -> Result<()> {
        if self.extents == 0 {
            return Ok(());
        }
        let index = std::mem::take(&mut self.index);
        let path = self.packs.path(self.run.id, self.run.packs);
        let head = Bytes::from(index.encode(&self.packs.codec, &path)?);
        let payload: PutPayload = std::iter::once(head).chain(self.frames.drain(..)).collect();
        let size = payload.content_length() as u64;
        (self.frame_bytes, self.extents) = (0, 0);
        self.run.packs += 1;
        self.run.bytes += size;
        self.run.blocks += index.data_blocks();
        let store = self.packs.store.clone();
        self.uploads.spawn(async move { store.put(&path, payload).await.map(|()| size) });
        Ok(())
    }

    async fn wait_for_uploads(&mut self, leave: usize) -> Result<()> {
        while self.uploads.len() > leave
            && let Some(result) = self.uploads.join_next().await
        {
            self.uploaded += result.map_err(Error::internal)??;
        }
        Ok(())
    }
}
