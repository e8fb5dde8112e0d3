//! A volume that no target serves yet, as the destination of a restore.
//!
//! While a restore is incomplete, the volume's log holds [`INCOMPLETE`] and an optional checkpoint
//! as the target's saved state. Only such a volume is ever erased, so an attempt that starts late
//! cannot destroy a volume that is in use. Targets of all versions refuse I/O to a volume whose
//! saved state they cannot decode.

use std::time::Duration;

use ballast_api::{BlockCount, Epoch, PoolId, TargetId, VolumeId};
use ballast_backup::volume::{Checkpoint, Sink, SnapshotInfo, VolumeError};
use ballast_client::{BlockDevice as _, RaftVolume, VolumeOptions};
use ballast_rpc::Endpoint;
use bytes::Bytes;

use crate::error::{Error, check_range};

/// The saved state of a partly restored volume.
pub(crate) const INCOMPLETE: &[u8] = ballast_api::rewind::RESTORE_MARKER;
/// How long each operation waits for a leader.
const IO_WAIT: Duration = Duration::from_secs(60);
/// Bytes erased by one call, which has a single deadline.
pub(crate) const ERASE_STEP: u64 = 8 << 30;

/// Writes a volume through its Raft leader, as a target does. Each write is durable on a majority
/// when it returns.
pub struct VolumeSink {
    volume: RaftVolume,
    size: u64,
    checkpoint: Option<Checkpoint>,
}

impl VolumeSink {
    /// Takes the volume over, which fences any target, and erases what an unfinished attempt wrote.
    /// Otherwise the volume must be empty. It needs at least `size` bytes.
    pub async fn open(volume: VolumeId, size: u64, pools: Vec<(PoolId, Endpoint)>) -> Result<Self, Error> {
        Self::take_over(volume, size, pools, None).await
    }

    /// Like [`Self::open`], but keeps what an unfinished restore of the same snapshot wrote.
    pub async fn resume(
        volume: VolumeId,
        snapshot: &SnapshotInfo,
        pools: Vec<(PoolId, Endpoint)>,
    ) -> Result<Self, Error> {
        Self::take_over(volume, snapshot.size, pools, Some(snapshot)).await
    }

    async fn take_over(
        volume: VolumeId,
        size: u64,
        pools: Vec<(PoolId, Endpoint)>,
        snapshot: Option<&SnapshotInfo>,
    ) -> Result<Self, Error> {
        let volume = take_over(volume, pools);
        // After the first response, the size and the epoch are known.
        volume.read(0, 512).await.map_err(Error::Volume)?;
        let actual = volume.blocks().bytes();
        if actual < size {
            return Err(Error::TooSmall { actual, needed: size });
        }
        let state = volume.load_state().await.map_err(Error::Volume)?;
        if state.starts_with(ballast_api::standby::STATE_MARKER) {
            return Err(Error::NotEmpty);
        }
        if let Some(rest) = state.strip_prefix(INCOMPLETE) {
            let checkpoint =
                Checkpoint::from_bytes(rest).filter(|at| snapshot.is_some_and(|snapshot| at.is_of(snapshot)));
            if checkpoint.is_some() {
                return Ok(Self { volume, size, checkpoint });
            }
            // Discard the checkpoint first, because the erase may be interrupted.
            volume.save_state(Bytes::from_static(INCOMPLETE)).await.map_err(Error::Volume)?;
            for offset in (0..actual).step_by(ERASE_STEP as usize) {
                volume.unmap(offset, ERASE_STEP.min(actual - offset)).await.map_err(Error::Volume)?;
            }
        } else if state.is_empty() && is_empty(&volume).await? {
            volume.save_state(Bytes::from_static(INCOMPLETE)).await.map_err(Error::Volume)?;
        } else {
            return Err(Error::NotEmpty);
        }
        Ok(Self { volume, size, checkpoint: None })
    }
}

/// Opens the volume as its new owner.
pub(crate) fn take_over(volume: VolumeId, pools: Vec<(PoolId, Endpoint)>) -> RaftVolume {
    RaftVolume::open(VolumeOptions {
        volume,
        name: volume.to_string(),
        // The leader reports the size.
        blocks: BlockCount(0),
        target: TargetId::random(),
        replicas: pools,
        io_wait: IO_WAIT,
        read_only: false,
        heard: Epoch(0),
        portal: String::new(),
    })
}

async fn is_empty(volume: &RaftVolume) -> Result<bool, Error> {
    // No write can precede the first epoch.
    if volume.stats().epoch == Epoch(1) {
        return Ok(true);
    }
    let (mut offset, size) = (0, volume.blocks().bytes());
    while offset < size {
        for extent in volume.extents(offset, size - offset).await.map_err(Error::Volume)? {
            if extent.mapped {
                return Ok(false);
            }
            offset += extent.len;
        }
    }
    Ok(true)
}

impl Sink for VolumeSink {
    async fn write(&self, offset: u64, data: Bytes) -> Result<(), VolumeError> {
        check_range(offset, data.len() as u64, self.size)?;
        Ok(self.volume.write(offset, data, true).await.map_err(Error::Volume)?)
    }

    fn checkpoint(&self) -> Option<Checkpoint> {
        self.checkpoint
    }

    async fn save_checkpoint(&self, checkpoint: Option<Checkpoint>) -> Result<(), VolumeError> {
        let state = [INCOMPLETE, &checkpoint.as_ref().map_or_else(Vec::new, Checkpoint::to_bytes)].concat();
        Ok(self.volume.save_state(state.into()).await.map_err(Error::Volume)?)
    }

    async fn finish(&self) -> Result<(), VolumeError> {
        // This fails if another attempt has taken over.
        Ok(self.volume.save_state(Bytes::new()).await.map_err(Error::Volume)?)
    }
}
