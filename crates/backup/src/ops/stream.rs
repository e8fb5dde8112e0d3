//! Backs up content that can be read only in order, and whose length is known only at its end.

use std::pin::pin;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _};

use super::create::{CreateRequest, IN_FLIGHT, uploaded_so_far};
use super::now_ms;
use crate::digest::Digest;
use crate::error::{Error, Result};
use crate::format::layout::{self, Id};
use crate::format::pack::{Extent, MAX_VOLUME, ZONE_BYTES};
use crate::format::records::{MAX_RUNS, Pending, Run};
use crate::report::{Created, DIGEST_LABEL, Incomplete, OnProgress, Phase, Progress};
use crate::repository::{Repository, Stored};
use crate::run::Packs;
use crate::run::batch::Batch;
use crate::run::writer::RunWriter;
use crate::store::blocking;
use crate::volume::{BLOCK, MAX_IO, SnapshotInfo, VolumeError};

impl Repository {
    /// Stores `chunks` as a full backup, padded to whole blocks. All but the last have [`MAX_IO`] bytes.
    /// `snapshot.size` is only an estimate for the progress.
    ///
    /// After an interruption, a call with the same name and ids reads the stream from its start, and uploads
    /// only the rest. If the stream differs this time, the backup is a mixture that fails its digest. So read
    /// it back with [`Self::reader`] before relying on it.
    pub async fn create_from_stream(
        &self,
        request: &CreateRequest,
        snapshot: &SnapshotInfo,
        chunks: impl Stream<Item = Result<Bytes, VolumeError>>,
        progress: OnProgress<'_>,
    ) -> Result<Created> {
        let (estimate, snapshot) = (snapshot.size, SnapshotInfo { size: 0, ..snapshot.clone() });
        let mut request = request.clone();
        request.labels.insert(DIGEST_LABEL.to_owned(), String::new());
        request.check(&snapshot)?;
        let packs = self.packs(self.codec.volume(&snapshot.volume_id));
        let report = |done: u64, transferred_bytes| {
            progress(Progress { phase: Phase::Uploading, done, total: estimate.max(done), transferred_bytes });
        };
        let create = async {
            let mut pending = self.begin_stream(&packs, &request, snapshot).await?;
            let (run, size, digest) = self.upload_stream(&packs, &pending, chunks, &report).await?;
            if size < pending.from {
                self.store.delete(&layout::pending(&request.name)).await?;
                self.mark_for_cleanup(packs.volume).await?;
                return Err(Error::Volume("the stream is shorter than in an earlier attempt".into()));
            }
            pending.backup.snapshot.size = size;
            pending.backup.labels.insert(DIGEST_LABEL.to_owned(), digest);
            self.commit(&packs, pending, run, Vec::new(), Vec::new()).await
        };
        self.creating(&packs, &request.name, Box::pin(create), progress).await
    }

    /// Records this attempt, with what it keeps of earlier ones.
    async fn begin_stream(&self, packs: &Packs, request: &CreateRequest, snapshot: SnapshotInfo) -> Result<Pending> {
        let (name, path) = (request.name.clone(), layout::pending(&request.name));
        match self.manifest(&name).await {
            Err(Error::NotFound(_)) => {}
            found => return found.and(Err(Error::NameTaken(name))),
        }
        let (mut kept, mut from) = (Vec::new(), 0);
        if let Stored::Found(earlier) = self.record::<Pending>(&path).await? {
            let of = &earlier.backup.snapshot;
            if (&of.volume_id, &of.snapshot_id) == (&snapshot.volume_id, &snapshot.snapshot_id)
                && earlier.kept.len() + 1 < MAX_RUNS
            {
                (kept, from) = uploaded_so_far(packs, &earlier).await?;
            }
            if from == 0 {
                self.mark_for_cleanup(self.codec.volume(&of.volume_id)).await?;
            }
        }
        let backup = Incomplete { name, snapshot, labels: request.labels.clone(), started_ms: now_ms() };
        let pending = Pending { backup, base_snapshot_id: None, kept, from, run: Id::random(), repaired: [].into() };
        self.put_record(&path, &pending).await?;
        Ok(pending)
    }

    /// Returns the new run, and the padded length and the digest of the whole stream.
    async fn upload_stream(
        &self,
        packs: &Packs,
        pending: &Pending,
        chunks: impl Stream<Item = Result<Bytes, VolumeError>>,
        report: &impl Fn(u64, u64),
    ) -> Result<(Run, u64, String)> {
        let (mut len, mut digest) = (0, Digest::default());
        let mut writer = RunWriter::new(packs.clone(), pending.run, self.tuning.pack_bytes);
        let encode = |chunk: Result<Bytes, VolumeError>| {
            let (offset, mut chunk) = (len, chunk.map_err(Error::Volume)?);
            len += chunk.len() as u64;
            if !u64::is_multiple_of(offset, MAX_IO) || !(1..=MAX_IO).contains(&(len - offset)) || len > MAX_VOLUME {
                return Err(Error::Invalid("a stream has chunks of 1 MiB, and at most 4 PiB".to_owned()));
            }
            digest.update(offset, &chunk);
            let end = len.next_multiple_of(BLOCK);
            if end > len {
                chunk = [&chunk[..], &vec![0; (end - len) as usize]].concat().into();
            }
            let mut batch = Batch::default();
            batch.resume = end;
            if end > pending.from {
                let (start, blocks) = ((offset % ZONE_BYTES / BLOCK) as u32, ((end - offset) / BLOCK) as u32);
                batch.add_data((offset / ZONE_BYTES) as u32, Extent { start, blocks });
            } else {
                chunk.clear();
            }
            let (codec, run) = (packs.codec.clone(), pending.run);
            Ok(blocking(move || batch.encode(&codec, run, &chunk, false)))
        };
        {
            let mut batches = pin!(chunks.map(encode).try_buffered(IN_FLIGHT));
            while let Some(encoded) = batches.try_next().await? {
                writer.ready().await?;
                report(encoded.batch.resume, writer.uploaded());
                writer.push(encoded)?;
            }
        }
        Ok((writer.finish().await?, len.next_multiple_of(BLOCK), digest.finish()))
    }
}
