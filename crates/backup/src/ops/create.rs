//! Creates and resumes backups.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;

use super::base::Base;
use super::changes::Batches;
use super::{ATTEMPTS, now_ms};
use crate::error::{Error, Result};
use crate::format::layout::{self, Id};
use crate::format::pack::count_blocks;
use crate::format::records::{MAX_PACKS, MAX_RUNS, Manifest, Pending, Record, Run, Skipped, total_bytes, valid_size};
use crate::name::BackupName;
use crate::report::{BackupInfo, CONTENT_LABEL, Created, Damage, Incomplete, OnProgress, Phase, Progress};
use crate::repository::{Repository, Stored};
use crate::run::Packs;
use crate::run::batch::{Batch, Encoded};
use crate::run::writer::RunWriter;
use crate::store::blocking;
use crate::store::lock::{Kind, put_once};
use crate::volume::{BLOCK, SnapshotInfo, Source};

/// Batches that are being read, compressed or queued.
pub(super) const IN_FLIGHT: usize = 8;

/// A new run with the changes since the snapshot `base`, from the offset `from` on.
#[derive(Clone, Copy)]
pub(super) struct Upload<'a> {
    pub(super) run: Id,
    pub(super) base: Option<&'a str>,
    pub(super) from: u64,
}

/// What to call a new backup, and what to store with it.
#[derive(Clone, Debug)]
pub struct CreateRequest {
    /// Unique in the repository.
    pub name: BackupName,
    /// At most 64, with keys of up to 253 bytes and values of up to 1024.
    pub labels: BTreeMap<String, String>,
    /// Uploads all data, so that the backup shares no object with earlier ones.
    pub full: bool,
}

impl CreateRequest {
    /// A backup without labels, which is incremental if possible.
    pub fn new(name: BackupName) -> Self {
        Self { name, labels: BTreeMap::new(), full: false }
    }

    /// Marks the backup as something other than a volume, such as `tar`. Restores and reverts refuse it.
    pub fn with_content(mut self, content: &str) -> Self {
        self.labels.insert(CONTENT_LABEL.to_owned(), content.to_owned());
        self
    }

    pub(super) fn check(&self, snapshot: &SnapshotInfo) -> Result<()> {
        let texts = [&snapshot.volume_id, &snapshot.volume_name, &snapshot.snapshot_id, &snapshot.snapshot_name];
        let problem = if self.labels.len() > 64 {
            "a backup has at most 64 labels"
        } else if self.labels.iter().any(|(key, value)| key.len() > 253 || value.len() > 1024) {
            "a label's key has at most 253 bytes, and its value at most 1024"
        } else if texts.iter().any(|text| text.len() > 1024) {
            "the names and ids of a volume and its snapshot have at most 1024 bytes"
        } else if snapshot.volume_id.is_empty() || snapshot.snapshot_id.is_empty() {
            "the volume or its snapshot has no id"
        } else if !valid_size(snapshot.size) {
            "the volume's size must be a multiple of 4 KiB, and at most 4 PiB"
        } else {
            return Ok(());
        };
        Err(Error::Invalid(problem.to_owned()))
    }
}

impl Repository {
    /// Backs up a snapshot. The backup is incremental if the snapshot of an earlier backup of the
    /// volume still exists. Data whose earlier copy is known to be damaged is uploaded again. Repeating the call with the same name and snapshot resumes the backup,
    /// or succeeds at once if it is complete.
    pub async fn create(
        &self,
        request: &CreateRequest,
        source: &impl Source,
        progress: OnProgress<'_>,
    ) -> Result<Created> {
        request.check(source.info())?;
        let packs = self.packs(self.codec.volume(&source.info().volume_id));
        let (mut fruitless, mut damaged) = (0, 0);
        loop {
            let has_uploaded = AtomicBool::new(false);
            let watch = |at: Progress| {
                has_uploaded.fetch_or(at.transferred_bytes > 0, Ordering::Relaxed);
                progress(at);
            };
            let result = self.attempt(&packs, request, source, &watch).await;
            match &result {
                Err(Error::LockLost) if self.store.retries() => {
                    fruitless = if has_uploaded.into_inner() { 0 } else { fruitless + 1 };
                }
                // The next attempt uploads what the check before the commit has missed.
                Err(error) if error.is_damage() => damaged += 1,
                _ => return result,
            }
            if fruitless == ATTEMPTS || damaged == ATTEMPTS {
                return result;
            }
        }
    }

    async fn attempt(
        &self,
        packs: &Packs,
        request: &CreateRequest,
        source: &impl Source,
        progress: OnProgress<'_>,
    ) -> Result<Created> {
        self.creating(packs, &request.name, Box::pin(self.create_locked(packs, request, source, progress)), progress)
            .await
    }

    /// Runs `create` under the volume's lock, and tidies up after its success.
    pub(super) async fn creating(
        &self,
        packs: &Packs,
        name: &BackupName,
        create: impl Future<Output = Result<Created>>,
        progress: OnProgress<'_>,
    ) -> Result<Created> {
        let lease = self.lock(packs.volume, Kind::Use, self.lock_wait, progress).await?;
        let result = lease.guard(create).await;
        let tidy = async {
            self.store.delete(&layout::pending(name)).await?;
            self.inventory().await
        };
        // The backup is complete, so an outage must not hold the result back.
        if result.is_ok()
            && let Err(error) = lease.guard(Box::pin(tidy)).await
        {
            tracing::debug!(%error, "a later operation will remove the pending record and update the catalog");
        }
        lease.release().await;
        result
    }

    async fn create_locked(
        &self,
        packs: &Packs,
        request: &CreateRequest,
        source: &impl Source,
        progress: OnProgress<'_>,
    ) -> Result<Created> {
        let (name, snapshot) = (&request.name, source.info());
        match self.existing(packs, name, snapshot).await {
            Err(Error::NotFound(_)) => {}
            result => return result,
        }

        let earlier = match self.record::<Pending>(&layout::pending(name)).await? {
            Stored::Found(pending) => Some(pending),
            Stored::Absent | Stored::Damaged(_) => None,
        };
        let same = earlier.as_ref().filter(|pending| is_same(&pending.backup.snapshot, snapshot));
        let base = match request.full {
            true => Base::default(),
            false => self.choose_base(packs, source, same).await?,
        };
        let Base { snapshot_id: base_snapshot_id, runs, skipped, repaired, repair_ranges } = base;

        let resumable =
            same.filter(|pending| pending.base_snapshot_id == base_snapshot_id && pending.repaired == repaired);
        let (mut kept, mut from) = match resumable {
            Some(pending) => uploaded_so_far(packs, pending).await?,
            None => (Vec::new(), 0),
        };
        if runs.len() + kept.len() >= MAX_RUNS {
            (kept, from) = (Vec::new(), 0);
        }
        if let Some(earlier) = earlier.as_ref().filter(|_| from == 0) {
            self.mark_for_cleanup(self.codec.volume(&earlier.backup.snapshot.volume_id)).await?;
        }
        let labels = request.labels.clone();
        let backup = Incomplete { name: name.clone(), snapshot: snapshot.clone(), labels, started_ms: now_ms() };
        // Each attempt has its own run, so no pack is ever replaced, not even by a late request.
        let pending = Pending { backup, base_snapshot_id, kept, from, run: Id::random(), repaired };
        self.put_record(&layout::pending(name), &pending).await?;

        let upload = Upload { run: pending.run, base: pending.base_snapshot_id.as_deref(), from };
        let run = self.upload(packs, source, upload, &repair_ranges, progress).await?;
        self.commit(packs, pending, run, runs, skipped).await
    }

    /// Writes the manifest. `run` is that of the last attempt, and `runs` and `skipped` are the base's.
    pub(super) async fn commit(
        &self,
        packs: &Packs,
        pending: Pending,
        run: Run,
        mut runs: Vec<Run>,
        skipped: Vec<Skipped>,
    ) -> Result<Created> {
        let (name, snapshot) = (&pending.backup.name, &pending.backup.snapshot);
        let resumed_bytes = total_bytes(&pending.kept);
        let mut own = pending.kept;
        own.extend((run.packs > 0).then_some(run));
        let backup = BackupInfo {
            name: name.clone(),
            snapshot: snapshot.clone(),
            labels: pending.backup.labels,
            created_ms: now_ms(),
            base_snapshot_id: pending.base_snapshot_id,
            data_bytes: own.iter().map(|run| run.blocks * BLOCK).sum(),
            uploaded_bytes: total_bytes(&own),
        };
        runs.extend(own);
        // An earlier attempt may have been killed before it synced its last pack's name.
        self.store.sync(&layout::packs(packs.volume)).await?;
        let (path, manifest) = (layout::manifest(name), Manifest { backup, runs, skipped });
        // The store may have lost objects during the upload, or a verification may have found damage.
        self.check_key().await?;
        self.check_restorable(packs, &manifest).await?;
        if put_once(&self.store, &path, manifest.encode(&self.codec, &path)?.into(), self.tuning.lock_expiry).await? {
            return Ok(Created { backup: manifest.backup, existed: false, resumed_bytes });
        }
        self.mark_for_cleanup(packs.volume).await?;
        self.existing(packs, name, snapshot).await
    }

    /// Succeeds if `name` is a complete backup of this snapshot.
    async fn existing(&self, packs: &Packs, name: &BackupName, snapshot: &SnapshotInfo) -> Result<Created> {
        let manifest = self.manifest(name).await?;
        if !is_same(&manifest.backup.snapshot, snapshot) {
            return Err(Error::NameTaken(name.clone()));
        }
        self.check_restorable(packs, &manifest).await?;
        self.store.sync(layout::BACKUPS).await?;
        Ok(Created { backup: manifest.backup, existed: true, resumed_bytes: 0 })
    }

    /// Fails if a pack that the manifest needs is missing, or known to be damaged.
    async fn check_restorable(&self, packs: &Packs, manifest: &Manifest) -> Result<()> {
        self.known_damage(packs, manifest).await?.into_values().next().map_or(Ok(()), |damage| Err(damage.into_error()))
    }

    pub(super) async fn upload(
        &self,
        packs: &Packs,
        source: &impl Source,
        upload: Upload<'_>,
        repairs: &[Range<u64>],
        progress: OnProgress<'_>,
    ) -> Result<Run> {
        let total = source.info().size;
        let report =
            |done, transferred_bytes| progress(Progress { phase: Phase::Uploading, done, total, transferred_bytes });
        report(upload.from.min(total), 0);
        let mut batches = Batches::new(source, upload.base, repairs, upload.from);
        let mut writer = RunWriter::new(packs.clone(), upload.run, self.tuning.pack_bytes);
        let mut reading = FuturesOrdered::new();
        let mut encoded: VecDeque<Encoded> = VecDeque::new();
        loop {
            while reading.len() + encoded.len() < IN_FLIGHT
                && let Some(batch) = batches.next().await?
            {
                reading.push_back(read(packs, source, upload, batch));
            }
            // Reads are polled while the writer waits, so a slow upload does not time them out.
            tokio::select! {
                Some(result) = reading.next() => encoded.push_back(result?),
                ready = writer.ready(), if !encoded.is_empty() => {
                    ready?;
                    if let Some(next) = encoded.pop_front() {
                        report(next.batch.resume, writer.uploaded());
                        writer.push(next)?;
                    }
                }
                else => break,
            }
        }
        let run = writer.finish().await?;
        report(total, run.bytes);
        Ok(run)
    }
}

fn is_same(one: &SnapshotInfo, other: &SnapshotInfo) -> bool {
    (&one.volume_id, &one.snapshot_id, one.size) == (&other.volume_id, &other.snapshot_id, other.size)
}

async fn read(packs: &Packs, source: &impl Source, upload: Upload<'_>, batch: Batch) -> Result<Encoded> {
    let ranges: Vec<_> = batch.data.iter().map(|extent| extent.range(batch.zone)).collect();
    let bytes = if ranges.is_empty() { Bytes::new() } else { source.read(&ranges).await.map_err(Error::Volume)? };
    let expected = count_blocks(&batch.data) * BLOCK;
    if bytes.len() as u64 != expected {
        return Err(Error::Volume(format!("a read returned {} bytes instead of {expected}", bytes.len()).into()));
    }
    let (codec, run, incremental) = (packs.codec.clone(), upload.run, upload.base.is_some());
    blocking(move || batch.encode(&codec, run, &bytes, incremental)).await
}

/// The runs that earlier attempts left, and the offset up to which they are complete. Packs are
/// uploaded concurrently, so the last run counts only up to its first gap.
pub(super) async fn uploaded_so_far(packs: &Packs, pending: &Pending) -> Result<(Vec<Run>, u64)> {
    if !packs.find_missing(&pending.kept).await?.is_empty() {
        return Ok((Vec::new(), 0));
    }
    let (mut run, mut from) = (Run::empty(pending.run), pending.from);
    let mut opened = packs.open_from(Run { packs: MAX_PACKS, ..run }, 0);
    while let Some((_, result)) = opened.next().await {
        match result {
            Ok(pack) => {
                run.packs += 1;
                run.bytes += pack.size;
                run.blocks += pack.index.data_blocks();
                from = pack.index.resume;
            }
            Err(error) => {
                Damage::from_error(error)?;
                break;
            }
        }
    }
    Ok((pending.kept.iter().copied().chain((run.packs > 0).then_some(run)).collect(), from))
}
