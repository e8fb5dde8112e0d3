//! Collects frames into packs and uploads them.

use std::time::Duration;

use bytes::Bytes;
use tokio::task::{JoinError, JoinSet};
use tokio::time::Instant;

use super::Packs;
use super::batch::Encoded;
use crate::error::{Error, Result};
use crate::format::layout::Id;
use crate::format::pack::{Frame, Index, MAX_EXTENTS, MAX_FRAMES};
use crate::format::records::Run;
use crate::store::backend::Payload;

/// With the pack that is being filled, this bounds the writer's memory.
const UPLOADS: usize = 3;
/// After a slower upload, packs are sized to take about twice this long and are sent one at a time. An
/// interruption then loses little, and the renewals of the lock get through.
const SLOW_UPLOAD: Duration = Duration::from_secs(10);
const MIN_PACK_BYTES: usize = 1 << 20;

/// Dropping it cancels its uploads.
pub(crate) struct RunWriter {
    packs: Packs,
    max_pack_bytes: usize,
    pack_bytes: usize,
    concurrency: usize,
    run: Run,
    index: Index,
    frames: Vec<Bytes>,
    frame_bytes: usize,
    extents: usize,
    uploads: JoinSet<Result<(u64, Duration)>>,
    uploaded: u64,
}

impl RunWriter {
    pub(crate) fn new(packs: Packs, id: Id, pack_bytes: usize) -> Self {
        Self {
            packs,
            max_pack_bytes: pack_bytes,
            pack_bytes,
            concurrency: 1,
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
            self.account(result)?;
        }
        while self.uploads.len() >= self.concurrency
            && let Some(result) = self.uploads.join_next().await
        {
            self.account(result)?;
        }
        Ok(())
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
    pub(crate) async fn finish(&mut self) -> Result<Run> {
        self.close_pack()?;
        while let Some(result) = self.uploads.join_next().await {
            self.account(result)?;
        }
        Ok(self.run)
    }

    /// Removes what has been uploaded. Nothing may refer to the run.
    pub(crate) async fn discard(mut self) -> Result<()> {
        while self.uploads.join_next().await.is_some() {}
        self.packs
            .store
            .delete_all((0..self.run.packs).map(|number| self.packs.path(self.run.id, number)).collect())
            .await
    }

    fn close_pack(&mut self) -> Result<()> {
        if self.extents == 0 {
            return Ok(());
        }
        let index = std::mem::take(&mut self.index);
        let path = self.packs.path(self.run.id, self.run.packs);
        let head = Bytes::from(index.encode(&self.packs.codec, &path)?);
        let payload = Payload(std::iter::once(head).chain(self.frames.drain(..)).collect());
        let size = payload.len() as u64;
        (self.frame_bytes, self.extents) = (0, 0);
        self.run.packs += 1;
        self.run.bytes += size;
        self.run.blocks += index.data_blocks();
        let store = self.packs.store.clone();
        let began = Instant::now();
        self.uploads.spawn(async move { store.put(&path, payload).await.map(|()| (size, began.elapsed())) });
        Ok(())
    }

    fn account(&mut self, upload: Result<Result<(u64, Duration)>, JoinError>) -> Result<()> {
        let (size, took) = upload.map_err(Error::internal)??;
        self.uploaded += size;
        let pack_bytes = match took < SLOW_UPLOAD {
            true => 2 * self.pack_bytes,
            false => (size as f64 * 2.0 * SLOW_UPLOAD.div_duration_f64(took)) as usize,
        };
        self.pack_bytes = pack_bytes.max(MIN_PACK_BYTES).min(self.max_pack_bytes);
        self.concurrency = if took < SLOW_UPLOAD { UPLOADS } else { 1 };
        Ok(())
    }
}
