//! Writes a backup to a new volume.

use std::collections::VecDeque;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use crate::error::{Error, Result};
use crate::format::records::total_bytes;
use crate::report::{BackupInfo, OnProgress, Phase, Progress, Restored};
use crate::repository::Repository;
use crate::run::Packs;
use crate::run::reader::Span;
use crate::run::scan::Scan;
use crate::volume::Sink;

const SPANS_IN_FLIGHT: usize = 8;
const WRITES_PER_SPAN: usize = 8;

impl Repository {
    /// Writes each non-zero block of a backup once, and then calls [`Sink::finish`]. After an error,
    /// the volume is incomplete and must be discarded.
    pub async fn restore(&self, backup: &BackupInfo, sink: &impl Sink, progress: OnProgress<'_>) -> Result<Restored> {
        let packs = self.packs(self.codec.volume(&backup.snapshot.volume_id));
        let lease = self.lock_for_reading(packs.volume, progress).await?;
        let result = Box::pin(self.write_out(&packs, backup, sink, progress)).await;
        if let Some(lease) = lease {
            lease.release().await;
        }
        let restored = result?;
        sink.finish().await.map_err(Error::Volume)?;
        Ok(restored)
    }

    async fn write_out(
        &self,
        packs: &Packs,
        backup: &BackupInfo,
        sink: &impl Sink,
        progress: OnProgress<'_>,
    ) -> Result<Restored> {
        let manifest = self.manifest(&backup.name).await?;
        if manifest.backup.snapshot != backup.snapshot {
            return Err(Error::NameTaken(backup.name.clone()));
        }
        let total = total_bytes(&manifest.runs);
        let (mut skipped, mut transferred_bytes, mut written_bytes) = (0, 0, 0);
        let mut scan = Scan::new(packs.clone(), &manifest.runs, false);
        let mut queue = VecDeque::new();
        let mut writing = FuturesUnordered::new();
        loop {
            while writing.len() < SPANS_IN_FLIGHT {
                if let Some(span) = queue.pop_front() {
                    writing.push(write_span(packs, span, sink));
                } else if let Some(live) = scan.next().await? {
                    live.pack.check_within(backup.snapshot.size)?;
                    skipped += live.pack.size - live.spans.iter().map(Span::byte_len).sum::<u64>();
                    queue.extend(live.spans);
                    // Many packs in a row may be overridden, and the writes in flight must go on.
                    if queue.is_empty() && !writing.is_empty() {
                        break;
                    }
                } else {
                    break;
                }
            }
            let done = total.min(skipped + transferred_bytes);
            progress(Progress { phase: Phase::Restoring, done, total, transferred_bytes });
            // Nothing is in flight only if the scan has ended.
            let Some(result) = writing.next().await else { return Ok(Restored { written_bytes }) };
            let (fetched, written) = result?;
            transferred_bytes += fetched;
            written_bytes += written;
        }
    }
}

/// Returns the bytes fetched and the bytes written.
async fn write_span(packs: &Packs, span: Span, sink: &impl Sink) -> Result<(u64, u64)> {
    let fetched = packs.fetch(&span).await?;
    let mut written = 0;
    for frame in &span.frames {
        let content = packs.decode(&span, &fetched, frame).await?;
        let mut writes = FuturesUnordered::new();
        for part in &frame.parts {
            if writes.len() == WRITES_PER_SPAN {
                writes.next().await.transpose().map_err(Error::Volume)?;
            }
            let data = content.slice(part.offset..part.offset + part.extent.byte_len());
            written += data.len() as u64;
            writes.push(sink.write(part.extent.range(span.zone).start, data));
        }
        while let Some(result) = writes.next().await {
            result.map_err(Error::Volume)?;
        }
    }
    Ok((span.byte_len(), written))
}
