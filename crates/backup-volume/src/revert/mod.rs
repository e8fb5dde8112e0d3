//! Reverts a volume in place by ordinary writes, so that all its snapshots and its history survive.
//!
//! During a revert, the volume's saved state is a [`Marker`]. Targets of all versions refuse I/O to a
//! volume whose saved state they cannot decode, so none serves a half-reverted volume. The marker says
//! which blocks may have changed, and is saved before the first of them does.

mod backup;
mod marker;
mod overwrite;
mod snapshot;
mod writer;

use ballast_api::{Epoch, PoolId, SnapshotId, VolumeId};
use ballast_backup::volume::Source as _;
use ballast_backup::{BackupInfo, OnProgress, Repository};
use ballast_client::{BlockDevice as _, DeviceError, RaftVolume};
use ballast_rpc::Endpoint;

use self::marker::{Changed, Marker};
pub use self::overwrite::Overwrite;
use self::snapshot::Pass;
use self::writer::{Writer, write_error};
use crate::error::Error;
use crate::headroom::Headroom;
use crate::source::{PoolSource, Selector};
use crate::volume_sink::{INCOMPLETE, take_over};

/// When a run may mark a volume that does not have its token yet.
enum Start {
    Always,
    After(Epoch),
    Never,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Ready,
    /// A copy has failed or was dropped. Its writes may be in flight until the next takeover.
    Interrupted,
    Copied,
}

/// One run of a revert: [`begin`](Self::begin), then [`to_snapshot`](Self::to_snapshot) or
/// [`to_backup`](Self::to_backup), then [`finish`](Self::finish).
///
/// After an error or a kill, the volume stays marked. Repeat all steps with the same token, which
/// identifies the revert. A new token supersedes an unfinished revert.
///
/// Every run takes the volume over, even one that is then refused. That fences earlier runs and the
/// target. A target with a standby takes the volume back about two seconds after the run has ended. Any
/// other target must be restarted, or have the volume removed from its table and added again.
///
/// # Late runs
/// A finished revert leaves no trace in the saved state, so [`begin`](Self::begin) would revert the volume
/// again and destroy newer data. A caller that cannot rule out a late or duplicate run must use
/// [`begin_after`](Self::begin_after) or [`resume`](Self::resume).
pub struct Revert {
    id: VolumeId,
    volume: RaftVolume,
    endpoints: Vec<Endpoint>,
    marker: Marker,
    stage: Stage,
    headroom: Option<Headroom>,
}

impl Revert {
    /// Takes the volume over and marks it. The caller ensures that no initiator uses it. The target's saved
    /// state, such as reservations and attached nodes, is kept. [`Error::Restoring`] refuses a volume with
    /// an unfinished restore.
    pub async fn begin(volume: VolumeId, pools: Vec<(PoolId, Endpoint)>, token: [u8; 16]) -> Result<Self, Error> {
        Self::open(volume, pools, token, Start::Always).await
    }

    /// Like [`Self::begin`], but a volume that does not have this token yet is marked only if nobody has
    /// opened it since the epoch `seen`. The caller reads that from the leader's status, while it knows that
    /// the volume is idle and the revert unfinished.
    ///
    /// Otherwise the result is [`Error::Outdated`], and no data has changed. A finished revert causes that,
    /// but so does a target's reconnect: check again, and repeat with the new epoch.
    pub async fn begin_after(
        volume: VolumeId,
        pools: Vec<(PoolId, Endpoint)>,
        token: [u8; 16],
        seen: Epoch,
    ) -> Result<Self, Error> {
        Self::open(volume, pools, token, Start::After(seen)).await
    }

    /// Continues a revert that has begun. [`Error::Outdated`] means that the volume does not have this token:
    /// the revert has ended, was superseded, or never began.
    pub async fn resume(volume: VolumeId, pools: Vec<(PoolId, Endpoint)>, token: [u8; 16]) -> Result<Self, Error> {
        Self::open(volume, pools, token, Start::Never).await
    }

    async fn open(id: VolumeId, pools: Vec<(PoolId, Endpoint)>, token: [u8; 16], start: Start) -> Result<Self, Error> {
        let endpoints = pools.iter().map(|(_, endpoint)| endpoint.clone()).collect();
        let volume = take_over(id, pools);
        // Unlike a read, this works if block 0 is damaged. The size is published before the state.
        let state = volume.load_state().await.map_err(Error::Volume)?;
        if state.starts_with(INCOMPLETE) {
            return Err(Error::Restoring);
        }
        let marker = match Marker::decode(&state) {
            Some(marker) if marker.token == token => marker,
            other => {
                // The epoch is published before the response to the first operation, also if its map page is damaged.
                match volume.extents(0, 512).await {
                    Ok(_) | Err(DeviceError::Corrupt { .. }) => {}
                    Err(error) => return Err(Error::Volume(error)),
                }
                match start {
                    Start::Always => {}
                    Start::After(seen) if volume.stats().epoch.0.checked_sub(seen.0) == Some(1) => {}
                    Start::After(_) | Start::Never => return Err(Error::Outdated),
                }
                let fresh = Marker { token, changed: Changed::Nothing, earlier: state };
                let marker = Marker { token, ..other.unwrap_or(fresh) };
                volume.save_state(marker.encode()).await.map_err(write_error)?;
                marker
            }
        };
        Ok(Self { id, volume, endpoints, marker, stage: Stage::Ready, headroom: None })
    }

    /// Makes the copy fail with [`Error::DoesNotFit`], before its first write, if it would write more than this.
    pub fn set_headroom(&mut self, headroom: Option<Headroom>) {
        self.headroom = headroom;
    }

    /// The headroom, unless even the whole of a source of this size fits.
    fn limit_for(&self, size: u64) -> Option<&Headroom> {
        self.headroom.as_ref().filter(|headroom| headroom.bytes < size)
    }

    /// Whether this revert, or one that it supersedes, may have changed blocks. If not, a snapshot that is
    /// taken now shows the state before the revert.
    pub fn has_changed(&self) -> bool {
        self.marker.changed != Changed::Nothing
    }

    /// Makes the volume equal to its snapshot `target`. What lies beyond a smaller snapshot is unmapped.
    ///
    /// `current` is a snapshot of the state before the revert: no target has written since it was taken. Only
    /// the blocks in which it differs from `target` are visited then. Without it, or if another revert has
    /// changed blocks, all data is compared. Either way, only blocks with different content are written.
    ///
    /// Progress is the position in the volume.
    pub async fn to_snapshot(
        &mut self,
        target: SnapshotId,
        current: Option<SnapshotId>,
        progress: OnProgress<'_>,
    ) -> Result<(), Error> {
        let source = self.source(target).await?;
        let mut changed = match (self.marker.changed, current) {
            (Changed::Nothing, Some(current)) => Changed::Between { target, current },
            (same @ Changed::Between { .. }, Some(current)) if same == (Changed::Between { target, current }) => same,
            _ => Changed::Anything,
        };
        let other = match changed {
            Changed::Between { current, .. } => Some(self.source(current).await?),
            _ => None,
        };
        let mut between = match &other {
            Some(other) if source.precedes(other).await? => Some((&source, other)),
            Some(other) => Some((other, &source)),
            None => None,
        };
        if let Some(snapshots) = between
            && let Err(error) = snapshot::check_changes(snapshots).await
        {
            // A damaged map page of the present state must not prevent the return to an intact one.
            tracing::warn!(%error, "cannot list what has changed since the snapshot, so all data is compared");
            (changed, between) = (Changed::Anything, None);
        }
        if let Some(headroom) = self.limit_for(source.info().size) {
            let count = |pass| snapshot::visit(pass, Writer(&self.volume), &source, between, progress);
            if count(Pass::Estimate).await? > headroom.bytes {
                check_space(headroom, count(Pass::Measure).await?)?;
            }
        }
        self.start_copy(changed).await?;
        snapshot::visit(Pass::Write, Writer(&self.volume), &source, between, progress).await?;
        self.stage = Stage::Copied;
        Ok(())
    }

    /// Makes the volume equal to a backup, which may be of another volume that is no larger. Only blocks with
    /// different content are written.
    ///
    /// Unless [`Self::has_changed`], it first reads the whole backup, in the phase `Verifying`. A damaged backup
    /// therefore leaves the volume intact. It also does so to measure a backup that may exceed the headroom.
    pub async fn to_backup(
        &mut self,
        repository: &Repository,
        backup: &BackupInfo,
        progress: OnProgress<'_>,
    ) -> Result<(), Error> {
        let (actual, needed) = (self.volume.blocks().bytes(), backup.snapshot.size);
        if actual < needed {
            return Err(Error::TooSmall { actual, needed });
        }
        if let Some(headroom) = self.limit_for(needed) {
            check_space(headroom, backup::check(Some(Writer(&self.volume)), repository, backup, progress).await?)?;
        } else if !self.has_changed() {
            backup::check(None, repository, backup, progress).await?;
        }
        self.start_copy(Changed::Anything).await?;
        backup::copy(Writer(&self.volume), repository, backup, progress).await?;
        self.stage = Stage::Copied;
        Ok(())
    }

    /// Restores the target's saved state after a complete copy, so that the volume can be served again. If
    /// no block [has changed](Self::has_changed), it cancels the revert. Otherwise it fails with
    /// [`Error::HalfReverted`].
    pub async fn finish(self) -> Result<(), Error> {
        if self.stage != Stage::Copied && self.has_changed() {
            return Err(Error::HalfReverted);
        }
        self.abandon().await
    }

    /// Like [`Self::finish`], whatever the volume holds. Call it only after a rollback to a snapshot has
    /// replaced the volume's content.
    pub async fn abandon(self) -> Result<(), Error> {
        // This fails if another run has taken over.
        self.volume.save_state(self.marker.earlier).await.map_err(write_error)
    }

    async fn source(&self, snapshot: SnapshotId) -> Result<PoolSource, Error> {
        PoolSource::open(self.id, Selector::Id(snapshot), self.endpoints.clone()).await
    }

    async fn start_copy(&mut self, changed: Changed) -> Result<(), Error> {
        if std::mem::replace(&mut self.stage, Stage::Interrupted) != Stage::Ready {
            return Err(Error::Invalid("a run of a revert copies only once; begin again".to_owned()));
        }
        if std::mem::replace(&mut self.marker.changed, changed) != changed {
            self.volume.save_state(self.marker.encode()).await.map_err(write_error)?;
        }
        Ok(())
    }
}

fn check_space(headroom: &Headroom, needed: u64) -> Result<(), Error> {
    if needed > headroom.bytes {
        return Err(Error::DoesNotFit { needed, headroom: headroom.clone() });
    }
    Ok(())
}
