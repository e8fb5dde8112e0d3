//! Writes a backup to a new volume.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::{FuturesOrdered, FuturesUnordered};
use tokio::time::Instant;

use crate::error::{Error, Result};
use crate::format::layout::Id;
use crate::format::records::{Manifest, total_bytes};
use crate::report::{BackupInfo, Damage, OnProgress, Phase, Progress, RestoreReport, Restored};
use crate::repository::Repository;
use crate::run::Packs;
use crate::run::ranges::RangeSet;
use crate::run::reader::{Span, Wanted};
use crate::run::scan::Scan;
use crate::volume::{Checkpoint, Sink};

pub(super) const SPANS_IN_FLIGHT: usize = 8;
const WRITES_PER_SPAN: usize = 8;
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(2);
/// The most ranges and the most objects that a report lists.
const MAX_REPORTED: usize = 10_000;

/// How to restore.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct RestoreOptions {
    /// Restores what is readable and lists the rest, instead of failing at the first damage.
    pub skip_damaged: bool,
    /// Also restores a backup that does not hold a volume. The sink must not be one then.
    pub any_content: bool,
}

impl Repository {
    /// Writes each non-zero block of a backup once, and then calls [`Sink::finish`]. After an error,
    /// the volume is incomplete and must not be used.
    pub async fn restore(&self, backup: &BackupInfo, sink: &impl Sink, progress: OnProgress<'_>) -> Result<Restored> {
        let report = self.restore_with(backup, sink, &RestoreOptions::default(), progress).await?;
        Ok(Restored { written_bytes: report.written_bytes })
    }

    /// Like [`Self::restore`], with options. Both continue at the sink's [`Sink::checkpoint`].
    pub async fn restore_with(
        &self,
        backup: &BackupInfo,
        sink: &impl Sink,
        options: &RestoreOptions,
        progress: OnProgress<'_>,
    ) -> Result<RestoreReport> {
        if !options.any_content {
            backup.check_is_volume()?;
        }
        let packs = self.packs(self.codec.volume(&backup.snapshot.volume_id));
        let lease = self.lock_for_reading(packs.volume, progress).await?;
        let result = Box::pin(self.restore_locked(&packs, backup, sink, options, progress)).await;
        if let Some(lease) = lease {
            lease.release().await;
        }
        let report = result?;
        sink.finish().await.map_err(Error::Volume)?;
        Ok(report)
    }

    async fn restore_locked(
        &self,
        packs: &Packs,
        backup: &BackupInfo,
        sink: &impl Sink,
        options: &RestoreOptions,
        progress: OnProgress<'_>,
    ) -> Result<RestoreReport> {
        let manifest = self.manifest(&backup.name).await?;
        if manifest.backup.snapshot != backup.snapshot {
            return Err(Error::NameTaken(backup.name.clone()));
        }
        let mut restore = Restore::new(packs.skipping(&manifest.skipped), &manifest, sink, options)?;
        let result = restore.run(progress).await;
        if result.as_ref().is_err_and(|error| !matches!(error, Error::Volume(_)))
            && let Err(error) = restore.save_checkpoint().await
        {
            tracing::warn!(%error, "cannot save the progress of the restore");
        }
        let Restore { mut report, lost, .. } = restore;
        let failure = result.err().map(Damage::from_error).transpose()?;
        report.damage.extend(failure.clone());
        if !report.damage.is_empty() {
            self.check_unchanged(&manifest).await?;
            self.record_damage(&report.damage).await;
        }
        report.damaged_ranges = lost.into_sorted();
        failure.map_or(Ok(report), |damage| Err(damage.into_error()))
    }
}

/// One attempt. A scan reports the live frames in a fixed order, so a count of them marks the progress.
struct Restore<'a, S> {
    packs: Packs,
    manifest: &'a Manifest,
    sink: &'a S,
    skip_damaged: bool,
    /// It stops advancing at the first damage, so that a later attempt tries that data again.
    checkpoint: Option<Checkpoint>,
    saved: Option<Instant>,
    report: RestoreReport,
    lost: RangeSet,
}

/// The result of one span.
#[derive(Default)]
pub(super) struct Written {
    fetched: u64,
    bytes: u64,
    damage: Option<Damage>,
    lost: Vec<Range<u64>>,
}

impl<'a, S: Sink> Restore<'a, S> {
    fn new(packs: Packs, manifest: &'a Manifest, sink: &'a S, options: &RestoreOptions) -> Result<Self> {
        let runs = serde_json::to_vec(&(&manifest.runs, &manifest.skipped)).map_err(Error::internal)?;
        let start = Checkpoint::start(&manifest.backup.snapshot, Id::of(&runs).0);
        let checkpoint = match sink.checkpoint() {
            Some(earlier) if !earlier.is_of(&manifest.backup.snapshot) => {
                return Err(Error::Invalid("the destination holds part of another backup".to_owned()));
            }
            // After a merge the order differs, but what has been written is still right.
            earlier => earlier.filter(|earlier| earlier.order == start.order).unwrap_or(start),
        };
        Ok(Self {
            packs,
            manifest,
            sink,
            skip_damaged: options.skip_damaged,
            checkpoint: Some(checkpoint),
            saved: None,
            report: RestoreReport::default(),
            lost: RangeSet::new(MAX_REPORTED),
        })
    }

    async fn run(&mut self, progress: OnProgress<'_>) -> Result<()> {
        let (packs, size) = (self.packs.clone(), self.manifest.backup.snapshot.size);
        let (sink, skip_damaged, total) = (self.sink, self.skip_damaged, total_bytes(&self.manifest.runs));
        let mut scan = Scan::new(packs.clone(), &self.manifest.runs, false);
        if skip_damaged {
            scan.skip_lost_packs(size, MAX_REPORTED);
        }
        let (mut frames, mut resume_at) = (0, self.checkpoint.map_or(0, |checkpoint| checkpoint.frames));
        let (mut skipped, mut transferred_bytes) = (0, 0);
        let (mut queue, mut writing) = (VecDeque::<Span>::new(), FuturesOrdered::new());
        loop {
            while writing.len() < SPANS_IN_FLIGHT {
                if let Some(span) = queue.pop_front() {
                    frames += span.frames.len() as u64;
                    if frames <= resume_at {
                        skipped += span.byte_len();
                        self.report.resumed_bytes += span.frames.iter().map(Wanted::live_bytes).sum::<u64>();
                    } else {
                        let packs = &packs;
                        writing.push_back(async move { (frames, write_span(packs, span, sink, skip_damaged).await) });
                    }
                    continue;
                }
                let live = scan.next().await?;
                for damage in scan.take_damage() {
                    // Older data takes the place of a lost pack. That changes the order of the frames, and a
                    // later attempt must not keep such data.
                    resume_at = 0;
                    if self.checkpoint.take().is_some() {
                        sink.save_checkpoint(None).await.map_err(Error::Volume)?;
                    }
                    self.note(damage);
                }
                let Some(live) = live else { break };
                live.pack.check_within(size)?;
                skipped += live.pack.size - live.spans.iter().map(Span::byte_len).sum::<u64>();
                queue.extend(live.spans);
                // Many packs in a row may be overridden, and the writes in flight must go on.
                if queue.is_empty() && !writing.is_empty() {
                    break;
                }
            }
            let done = total.min(skipped + transferred_bytes);
            progress(Progress { phase: Phase::Restoring, done, total, transferred_bytes });
            // Nothing is in flight only if the scan has ended.
            let Some((frames, written)) = writing.next().await else { break };
            let written = written?;
            transferred_bytes += written.fetched;
            self.advance(frames, written).await?;
        }
        self.lost.extend(scan.into_lost_ranges());
        Ok(())
    }

    /// Accounts for the span that ends with frame number `frames`. All earlier ones are done.
    async fn advance(&mut self, frames: u64, written: Written) -> Result<()> {
        self.report.written_bytes += written.bytes;
        self.lost.extend(written.lost);
        written.damage.into_iter().for_each(|damage| self.note(damage));
        if let Some(checkpoint) = self.checkpoint.as_mut().filter(|_| self.report.damage.is_empty()) {
            checkpoint.frames = frames;
            if self.saved.is_none_or(|at| at.elapsed() >= CHECKPOINT_INTERVAL) {
                self.save_checkpoint().await?;
            }
        }
        Ok(())
    }

    async fn save_checkpoint(&mut self) -> Result<()> {
        if let Some(checkpoint) = self.checkpoint.filter(|checkpoint| checkpoint.frames > 0) {
            self.sink.save_checkpoint(Some(checkpoint)).await.map_err(Error::Volume)?;
            self.saved = Some(Instant::now());
        }
        Ok(())
    }

    fn note(&mut self, damage: Damage) {
        let known = &mut self.report.damage;
        if known.len() < MAX_REPORTED && known.last().is_none_or(|last| last.object != damage.object) {
            known.push(damage);
        }
    }
}

pub(super) async fn write_span(packs: &Packs, span: Span, sink: &impl Sink, skip_damaged: bool) -> Result<Written> {
    let mut written = Written { fetched: span.byte_len(), ..Written::default() };
    let lose = |written: &mut Written, frames: &[Wanted], error| {
        if !skip_damaged {
            return Err(error);
        }
        written.damage = Some(Damage::from_error(error)?);
        written.lost.extend(frames.iter().flat_map(|frame| &frame.parts).map(|part| part.extent.range(span.zone)));
        Ok(())
    };
    let fetched = match packs.fetch(&span).await {
        Ok(fetched) => fetched,
        Err(error) => return lose(&mut written, &span.frames, error).map(|()| written),
    };
    for frame in &span.frames {
        let content = match packs.decode(&span, &fetched, frame).await {
            Ok(content) => content,
            Err(error) => {
                lose(&mut written, std::slice::from_ref(frame), error)?;
                continue;
            }
        };
        let mut writes = FuturesUnordered::new();
        for part in &frame.parts {
            if writes.len() == WRITES_PER_SPAN {
                writes.next().await.transpose().map_err(Error::Volume)?;
            }
            let data = content.slice(part.offset..part.offset + part.extent.byte_len());
            writes.push(sink.write(part.extent.range(span.zone).start, data));
        }
        while let Some(result) = writes.next().await {
            result.map_err(Error::Volume)?;
        }
        written.bytes += frame.live_bytes();
    }
    Ok(written)
}
