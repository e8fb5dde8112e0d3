//! The work of a revert's Job.

use ballast_api::{PoolId, SnapshotId, VolumeId};
use ballast_backup::{BackupName, OnProgress, Repository, Settings};
use ballast_backup_volume::{Error, PoolSource, Revert, Selector};
use ballast_rpc::Endpoint;

pub(super) enum Source {
    Snapshot(SnapshotId),
    Backup(Box<Settings>, BackupName),
}

pub(super) enum Outcome {
    Reverted,
    /// It failed for good before any block changed, and the volume can be served again.
    Cancelled(Error),
}

/// `base` is a snapshot of the volume from before the first attempt. It exists only while the revert
/// holds the volume, so a pod that runs late fails without it.
pub(super) async fn run(
    volume: VolumeId,
    pools: Vec<(PoolId, Endpoint)>,
    base: SnapshotId,
    source: Source,
    progress: OnProgress<'_>,
) -> Result<Outcome, Error> {
    let endpoints: Vec<Endpoint> = pools.iter().map(|(_, endpoint)| endpoint.clone()).collect();
    PoolSource::open(volume, Selector::Id(base), endpoints.clone()).await?;
    let mut revert = Revert::begin(volume, pools, *base.as_bytes()).await?;
    let copy = async {
        // The process may have been suspended since the first check. From now on, a new target fences it.
        PoolSource::open(volume, Selector::Id(base), endpoints).await?;
        match source {
            Source::Snapshot(snapshot) => revert.to_snapshot(snapshot, Some(base), progress).await,
            Source::Backup(settings, name) => {
                let repository = Repository::open(&settings).await.map_err(Error::Backup)?;
                let backup = repository.describe(&name).await.map_err(Error::Backup)?;
                revert.to_backup(&repository, &backup, progress).await
            }
        }
    };
    let result = Box::pin(copy).await;
    let result = match result {
        Err(error) if revert.has_changed() => return Err(error),
        result => result,
    };
    revert.finish().await?;
    match result {
        Ok(()) => Ok(Outcome::Reverted),
        Err(error) if error.is_transient() => Err(error),
        Err(error) => Ok(Outcome::Cancelled(error)),
    }
}
