//! Creating, cloning, deleting and listing the replicas of a pool.

use ballast_api::{SnapshotId, VolumeId};

use super::{Pool, Replica};
use crate::engine::commit;
use crate::error::{PoolError, Result};
use crate::replica::{apply, install};
use crate::state::State;
use crate::types::{MAX_HARD_STATE_BYTES, ReplicaConfig};

impl Pool {
    /// Creates a volume's replica, durably. It succeeds if one with the same configuration exists.
    pub async fn create_replica(&self, volume: VolumeId, config: ReplicaConfig) -> Result<Replica, PoolError> {
        check_config(&config)?;
        commit::record(self.engine(), |state| state.create_replica(volume, &config)).await?;
        self.replica(volume)
    }

    /// Creates a replica of a new volume from a snapshot of `source`, durably. It shares the snapshot's blocks
    /// and has an empty log. The snapshot and its volume may be deleted later; the clone keeps what it needs.
    pub async fn clone_replica(
        &self,
        source: VolumeId,
        snapshot: SnapshotId,
        volume: VolumeId,
        config: ReplicaConfig,
    ) -> Result<Replica, PoolError> {
        check_config(&config)?;
        let mut retry = true;
        while retry {
            install::wait_until_durable(self.engine(), source).await?;
            let clone = |state: &mut State| {
                retry = state.replicas().is_installing(source);
                if retry { Ok(None) } else { state.clone_replica(source, snapshot, volume, &config) }
            };
            commit::record(self.engine(), clone).await?;
        }
        self.replica(volume)
    }

    /// Deletes a replica, durably. The following checkpoints free its blocks.
    pub async fn delete_replica(&self, volume: VolumeId) -> Result<(), PoolError> {
        let engine = self.engine();
        let (done, result) = commit::callback();
        loop {
            let slot = engine.state().replicas().slot_of(volume)?;
            install::wait_until_durable(engine, volume).await?;
            if apply::wait_for_bulk_apply(engine, slot).await {
                continue;
            }
            let mut state = engine.state();
            state.check()?;
            let rs = state.replicas().of(volume).ok_or(PoolError::UnknownReplica { volume })?;
            if rs.slot() == slot && !rs.is_bulk_applying() && !rs.is_installing() {
                state.delete_replica(slot, done);
                break;
            }
        }
        commit::wait(engine, result).await?;
        engine.signals.checkpointer.notify_all();
        Ok(())
    }

    /// A handle to a replica.
    pub fn replica(&self, volume: VolumeId) -> Result<Replica, PoolError> {
        let state = self.engine().state();
        state.check()?;
        let rs = state.replicas().of(volume).ok_or(PoolError::UnknownReplica { volume })?;
        Ok(Replica::new(self.clone(), rs))
    }

    /// The volumes that have a replica here.
    pub fn replicas(&self) -> Vec<VolumeId> {
        let mut volumes: Vec<VolumeId> = self.engine().state().replicas().volumes().collect();
        volumes.sort_unstable();
        volumes
    }
}

fn check_config(config: &ReplicaConfig) -> Result<()> {
    if config.user.len() > MAX_HARD_STATE_BYTES {
        return Err(PoolError::invalid("the user part of a replica's configuration has at most 64 KiB"));
    }
    Ok(())
}
