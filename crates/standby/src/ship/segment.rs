//! Uploads the difference between two captures.

use ballast_api::SnapshotId;
use ballast_backup::volume::{BLOCK, Source as _};
use ballast_backup::{Increment, Position, Repository, Segment, Track};
use ballast_backup_volume::PoolSource;
use futures_util::future::try_join_all;

use super::capture::Capture;
use crate::error::{Error, Result};
use crate::volume::Volume;

/// Each upload holds up to four packs in memory.
const UPLOADS_AT_ONCE: usize = 3;

/// See the fields of [`Segment`].
#[derive(Clone, Copy)]
pub(super) struct Marks {
    pub(super) is_checkpoint: bool,
    pub(super) is_final: bool,
}

/// Whether any volume has changed between two captures. It does not use the repository.
pub(super) async fn differs(volumes: &[Volume], last: &Capture, next: &Capture) -> Result<bool> {
    for ((volume, base), end) in volumes.iter().zip(&last.snapshots).zip(&next.snapshots) {
        let (source, base, mut at) = (volume.source(*end).await?, base.to_string(), 0);
        while at < source.info().size {
            let page = source.changes(Some(&base), at).await.map_err(Error::of_volume)?;
            if !page.changes.is_empty() {
                return Ok(true);
            }
            at = page.end;
        }
    }
    Ok(last.blocks != next.blocks)
}

/// Call it after an upload, with the segment before. A store that was reverted or replaced has a gap, which only a new
/// journal closes. An idle journal has no checkpoint for hours, so that also gets a standby past a damaged segment.
pub(super) async fn check_previous(repository: &Repository, previous: Option<Position>) -> Result<()> {
    let Some(position) = previous else { return Ok(repository.check_key().await?) };
    let missing = || ballast_backup::Error::Missing { object: format!("journal/{position}") };
    Ok(repository.segment(position).await?.map(drop).ok_or_else(missing)?)
}

/// Returns the instant of `next`.
pub(super) async fn upload(
    repository: &Repository,
    volumes: &[Volume],
    (last, next): (&Capture, &Capture),
    marks: Marks,
) -> Result<u64> {
    repository.check_mounted().await?;
    let mut tracks = Vec::new();
    for first in (0..volumes.len()).step_by(UPLOADS_AT_ONCE) {
        let mut uploads = Vec::new();
        for (index, volume) in volumes.iter().enumerate().skip(first).take(UPLOADS_AT_ONCE) {
            let between = (last.snapshots[index], next.snapshots[index]);
            uploads.push(Box::pin(track(repository, volume, between, next.position, volumes.len() == 1)));
        }
        tracks.extend(try_join_all(uploads).await?);
    }
    let (tracks, instants): (Vec<Track>, Vec<u64>) = tracks.into_iter().unzip();
    let mut segment = Segment::new(next.position, instants[0], marks.is_checkpoint, tracks);
    segment.is_final = marks.is_final;
    repository.append(&segment).await?;
    repository.check_mounted().await?;
    Ok(instants[0])
}

async fn track(
    repository: &Repository,
    volume: &Volume,
    (base, end): (SnapshotId, SnapshotId),
    position: Position,
    with_points: bool,
) -> Result<(Track, u64)> {
    let source = volume.source(end).await?;
    let mut increments = Vec::new();
    if with_points {
        match by_second(repository, volume, &source, (base, end), position).await {
            Ok(all) => increments = all,
            Err(error @ Error::Repository(_)) => return Err(error),
            // History yields to a full pool at any time.
            Err(error) => tracing::debug!(%error, "uploading a segment without its seconds"),
        }
    }
    if increments.is_empty() {
        increments.push(repository.upload_increment(position, &base.to_string(), &source).await?);
    }
    Ok((Track::new(volume.id.to_string(), end.to_string(), increments), source.info().taken_ms))
}

async fn by_second(
    repository: &Repository,
    volume: &Volume,
    source: &PoolSource,
    (mut base, end): (SnapshotId, SnapshotId),
    position: Position,
) -> Result<Vec<Increment>> {
    let (points, mut pairs) = (volume.view_with_points(Some((base, end))).await?.points, Vec::new());
    for point in &points {
        let id = SnapshotId::from_slice(&point.snapshot).map_err(|error| volume.failure(error.to_string()))?;
        pairs.push((base.to_string(), source.point(id, point.blocks * BLOCK)));
        base = id;
    }
    pairs.push((base.to_string(), source.point(end, source.info().size)));
    let mut increments = Vec::new();
    for pairs in pairs.chunks(UPLOADS_AT_ONCE) {
        let mut uploads = Vec::new();
        for (base, point) in pairs {
            uploads.push(Box::pin(repository.upload_increment(position, base, point)));
        }
        increments.extend(try_join_all(uploads).await?);
    }
    for (increment, point) in increments.iter_mut().zip(points) {
        increment.seconds = Some((point.first_s, point.last_s));
    }
    Ok(increments)
}
