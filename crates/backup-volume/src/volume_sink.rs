//! A volume that no target serves yet, as the destination of a restore.

use std::time::Duration;

use ballast_api::{BlockCount, Epoch, PoolId, TargetId, VolumeId};
use ballast_backup::volume::{Sink, VolumeError};
use ballast_rpc::Endpoint;
use ballast_target::BlockDevice as _;
use ballast_target::volume::{RaftVolume, VolumeOptions};
use bytes::Bytes;

use crate::error::{Error, check_range};

/// How long each operation waits for a leader.
const IO_WAIT: Duration = Duration::from_secs(60);
/// Bytes erased by one call, which has a single deadline.
const ERASE_STEP: u64 = 8 << 30;

/// Writes a volume through its Raft leader, as a target does. Each write is durable on a majority
/// when it returns.
pub struct VolumeSink {
    volume: RaftVolume,
    size: u64,
}

impl VolumeSink {
    /// Takes the volume over, which fences any target, and **erases** what an earlier attempt wrote.
    /// The volume must have been created empty, with at least `size` bytes.
    pub async fn open(volume: VolumeId, size: u64, pools: Vec<(PoolId, Endpoint)>) -> Result<Self, Error> {
        let volume = RaftVolume::open(VolumeOptions {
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
        });
        // After the first response, the size and the epoch are known.
        volume.read(0, 512).await.map_err(Error::Volume)?;
        let actual = volume.blocks().bytes();
        if actual < size {
            return Err(Error::TooSmall { actual, needed: size });
        }
        // Nobody can have written before the first epoch.
        if volume.stats().epoch != Epoch(1) {
            for offset in (0..actual).step_by(ERASE_STEP as usize) {
                volume.unmap(offset, ERASE_STEP.min(actual - offset)).await.map_err(Error::Volume)?;
            }
        }
        Ok(Self { volume, size })
    }
}

impl Sink for VolumeSink {
    async fn write(&self, offset: u64, data: Bytes) -> Result<(), VolumeError> {
        check_range(offset, data.len() as u64, self.size)?;
        Ok(self.volume.write(offset, data, true).await.map_err(Error::Volume)?)
    }

    async fn finish(&self) -> Result<(), VolumeError> {
        // The leader checks the epoch of a read, so this fails if another attempt has taken over.
        self.volume.read(0, 512).await.map_err(Error::Volume)?;
        Ok(())
    }
}
