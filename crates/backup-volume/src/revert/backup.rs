//! Makes a volume equal to a backup.

use std::sync::atomic::{AtomicU64, Ordering};

use ballast_backup::volume::{Sink, VolumeError};
use ballast_backup::{BackupInfo, OnProgress, Phase, Progress, Repository};
use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;

use super::writer::Writer;
use crate::error::Error;

const UNMAPS_IN_FLIGHT: usize = 32;

/// Receives a trial restore.
struct Trial<'a> {
    volume: Option<Writer<'a>>,
    differing_bytes: AtomicU64,
}

impl Sink for Trial<'_> {
    async fn write(&self, offset: u64, data: Bytes) -> Result<(), VolumeError> {
        if let Some(volume) = self.volume {
            self.differing_bytes.fetch_add(volume.measure(offset, data).await?, Ordering::Relaxed);
        }
        Ok(())
    }

    async fn finish(&self) -> Result<(), VolumeError> {
        Ok(())
    }
}

/// Reads all that a restore needs. Unlike a verification, it ignores damage to overridden data.
/// Returns the bytes that a copy would write to `volume`, or 0 without one.
pub(super) async fn check(
    volume: Option<Writer<'_>>,
    repository: &Repository,
    backup: &BackupInfo,
    progress: OnProgress<'_>,
) -> Result<u64, Error> {
    let verifying = |step: Progress| {
        progress(if step.phase == Phase::Restoring { Progress { phase: Phase::Verifying, ..step } } else { step });
    };
    let trial = Trial { volume, differing_bytes: AtomicU64::new(0) };
    repository.restore(backup, &trial, &verifying).await.map_err(Error::from_backup)?;
    Ok(trial.differing_bytes.into_inner())
}

pub(super) async fn copy(
    writer: Writer<'_>,
    repository: &Repository,
    backup: &BackupInfo,
    progress: OnProgress<'_>,
) -> Result<(), Error> {
    // Unmapping comes first, because it may free space for the writes.
    erase_gaps(writer, repository, backup).await?;
    repository.restore(backup, &writer, progress).await.map(drop).map_err(Error::from_backup)
}

/// Unmaps all that a restore does not write.
pub(super) async fn erase_gaps(writer: Writer<'_>, repository: &Repository, backup: &BackupInfo) -> Result<(), Error> {
    writer.unmap(backup.snapshot.size..writer.0.blocks().bytes()).await?;
    let mut gaps = repository.gaps(backup).await.map_err(Error::from_backup)?;
    while let Some(page) = gaps.next_page().await.map_err(Error::from_backup)? {
        let mut unmaps = FuturesUnordered::new();
        for gap in page {
            if unmaps.len() == UNMAPS_IN_FLIGHT {
                unmaps.next().await.transpose()?;
            }
            unmaps.push(writer.unmap(gap));
        }
        while let Some(result) = unmaps.next().await {
            result?;
        }
    }
    Ok(())
}
