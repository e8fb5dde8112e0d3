//! The copies of a revert, for a caller that keeps its own record of what the volume holds.

use std::ops::Range;

use ballast_api::{PoolId, SnapshotId, VolumeId};
use ballast_backup::volume::{Checkpoint, Sink, VolumeError};
use ballast_backup::{BackupInfo, Erase, OnProgress, Repository};
use ballast_client::{BlockDevice as _, RaftVolume};
use ballast_rpc::Endpoint;
use bytes::Bytes;

use super::backup;
use super::snapshot::{self, Pass};
use super::writer::{Writer, write_error};
use crate::error::{Error, check_range};
use crate::source::{PoolSource, Selector};
use crate::volume_sink::take_over;

/// Encodes the saved state with a copy's progress.
type WithCheckpoint<'a> = &'a (dyn Fn(Option<Checkpoint>) -> Bytes + Sync);

/// A volume that was taken over. Before the first write, the caller saves a state that keeps targets out. After
/// a failed or dropped copy, writes may be in flight until the next takeover.
pub struct Overwrite {
    id: VolumeId,
    volume: RaftVolume,
    endpoints: Vec<Endpoint>,
}

impl Overwrite {
    /// Fences the previous owner, and returns its saved state.
    pub async fn take_over(id: VolumeId, pools: Vec<(PoolId, Endpoint)>) -> Result<(Self, Bytes), Error> {
        let endpoints = pools.iter().map(|(_, endpoint)| endpoint.clone()).collect();
        let volume = take_over(id, pools);
        let state = volume.load_state().await.map_err(Error::Volume)?;
        Ok((Self { id, volume, endpoints }, state))
    }

    /// The volume's size in bytes. An expansion may show only after the next takeover.
    pub fn size(&self) -> u64 {
        self.volume.blocks().bytes()
    }

    /// Fails if another process has taken over.
    pub async fn save(&self, state: Bytes) -> Result<(), Error> {
        self.volume.save_state(state).await.map_err(write_error)
    }

    /// Makes the volume equal to its snapshot `target`. The newer snapshot `current` shows what it holds now.
    pub async fn to_snapshot(&self, target: SnapshotId, current: SnapshotId) -> Result<(), Error> {
        let open = |snapshot| PoolSource::open(self.id, Selector::Id(snapshot), self.endpoints.clone());
        let (target, current) = (open(target).await?, open(current).await?);
        snapshot::visit(Pass::Write, Writer(&self.volume), &target, Some((&target, &current)), &|_| {}).await.map(drop)
    }

    /// Unmaps all that a backup has no data for.
    #[doc(hidden)]
    pub async fn erase_gaps(&self, repository: &Repository, backup: &BackupInfo) -> Result<(), Error> {
        backup::erase_gaps(Writer(&self.volume), repository, backup).await
    }

    /// Makes the volume equal to a backup, whatever it holds. It continues at `checkpoint`, which is valid as long
    /// as nothing else has written.
    pub async fn to_backup(
        &self,
        repository: &Repository,
        backup: &BackupInfo,
        checkpoint: Option<Checkpoint>,
        state: WithCheckpoint<'_>,
        progress: OnProgress<'_>,
    ) -> Result<(), Error> {
        self.erase_gaps(repository, backup).await?;
        let sink = Resumable { volume: self, checkpoint: checkpoint.filter(|at| at.is_of(&backup.snapshot)), state };
        repository.restore(backup, &sink, progress).await.map(drop).map_err(Error::from_backup)
    }
}

impl Sink for Overwrite {
    async fn write(&self, offset: u64, data: Bytes) -> Result<(), VolumeError> {
        check_range(offset, data.len() as u64, self.size())?;
        Ok(self.volume.write(offset, data, true).await.map_err(write_error)?)
    }

    async fn finish(&self) -> Result<(), VolumeError> {
        // Each write was durable when it returned.
        Ok(())
    }
}

impl Erase for Overwrite {
    async fn erase(&self, range: Range<u64>) -> Result<(), VolumeError> {
        check_range(range.start, range.end - range.start, self.size())?;
        Ok(Writer(&self.volume).unmap(range).await?)
    }
}

struct Resumable<'a> {
    volume: &'a Overwrite,
    checkpoint: Option<Checkpoint>,
    state: WithCheckpoint<'a>,
}

impl Sink for Resumable<'_> {
    async fn write(&self, offset: u64, data: Bytes) -> Result<(), VolumeError> {
        Writer(&self.volume.volume).write(offset, data).await
    }

    async fn finish(&self) -> Result<(), VolumeError> {
        self.volume.finish().await
    }

    fn checkpoint(&self) -> Option<Checkpoint> {
        self.checkpoint
    }

    async fn save_checkpoint(&self, checkpoint: Option<Checkpoint>) -> Result<(), VolumeError> {
        Ok(self.volume.save((self.state)(checkpoint)).await?)
    }
}
