//! Recognises writes that need no net space.

use ballast_api::{BlockCount, Lba};

use super::Replica;
use crate::error::PoolError;
use crate::replica::read;

impl Replica {
    /// Whether every block of the range is mapped and shared with no snapshot or origin, so that
    /// overwriting it frees as much as it allocates once the log is purged.
    pub async fn owns_exclusively(&self, lba: Lba, count: BlockCount) -> Result<bool, PoolError> {
        let entries = read::lookup(self.pool().engine(), self.slot(), lba.0, count.0).await?;
        self.with_state(|replica| {
            entries.iter().all(|entry| entry.is_some() && !replica.map().lineage().is_shared(entry.birth()))
        })
        .ok_or(PoolError::UnknownReplica { volume: self.volume() })
    }
}

#[cfg(test)]
mod tests {
    use ballast_api::{SnapshotId, VolumeId};

    use super::*;
    use crate::LogOp;
    use crate::testing::{pool, replica, run, wait, writes};

    #[test]
    fn holes_snapshots_and_origins_need_space() {
        let owns = |replica: &Replica, blocks| wait(replica.owns_exclusively(Lba(0), BlockCount(blocks))).unwrap();
        let (_disks, pool) = pool();
        let (origin, snapshot) = (replica(&pool, 1, 1), SnapshotId::random());
        run(&pool, &origin, writes(1, 1));
        let rebuild = wait(origin.begin_export()).unwrap();
        assert!(owns(&origin, 1) && !owns(&origin, 2));
        drop(rebuild);
        run(&pool, &origin, [LogOp::Snapshot(snapshot)]);
        let clone = wait(pool.clone_replica(origin.volume(), snapshot, VolumeId::random(), origin.config())).unwrap();
        for replica in [&origin, &clone] {
            assert!(!owns(replica, 1));
            run(&pool, replica, writes(1, 2));
            assert!(owns(replica, 1));
        }
    }
}
