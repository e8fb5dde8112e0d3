//! Clones: volumes that begin as what a snapshot shows, and share its blocks.

use ballast_api::{SnapshotId, VolumeId};
use bytes::Bytes;

use crate::error::{PoolError, Result};
use crate::format::batch::Record;
use crate::format::lineage::{Origin, Standing};
use crate::pool::Pool;
use crate::replica::Replica;
use crate::state::Core;
use crate::state::replica::{Kind, ReplicaState};
use crate::types::ReplicaConfig;

impl Core {
    /// `None`: the snapshot is not there.
    pub(crate) fn add_clone(
        &mut self,
        slot: u32,
        volume: VolumeId,
        blocks: u64,
        user: Bytes,
        source: u32,
        snapshot: SnapshotId,
    ) -> Option<()> {
        let snapshot = *self.replicas.get(&source)?.lineage.find(snapshot)?;
        let mut rs = ReplicaState::new(slot, Kind::Live, volume, blocks, user);
        rs.lineage.origin = Some(Origin { slot: source, epoch: snapshot.epoch });
        rs.lineage.base = snapshot.birth + 1;
        rs.lineage.inherited = snapshot.mapped;
        rs.mapped = snapshot.mapped;
        self.replicas.insert(slot, rs);
        self.by_volume.insert(volume, slot);
        Some(())
    }
}

impl Pool {
    /// Makes a replica of a new volume that begins as what a snapshot of another one shows; durable on return. Its log is
    /// empty. The snapshot may be dropped and its volume deleted afterwards; what the clone needs of them stays.
    pub async fn clone_replica(
        &self,
        source: VolumeId,
        snapshot: SnapshotId,
        volume: VolumeId,
        config: ReplicaConfig,
    ) -> Result<Replica, PoolError> {
        if config.user.len() > crate::types::MAX_HARD_STATE_BYTES {
            return Err(PoolError::invalid("the user part of a replica's configuration has at most 64 KiB"));
        }
        let mut again = true;
        while std::mem::take(&mut again) {
            self.shared().wait_installed(source).await?;
            self.shared()
                .record(|core| {
                    let from = core.slot_of(source)?;
                    again = core.is_installing(source);
                    if again {
                        return Ok(None);
                    }
                    let found = core.replica(from)?.lineage.find(snapshot).filter(|s| s.standing == Standing::Visible);
                    // Snapshots that a rebuild takes are not journalled, so a replay might not find this one.
                    let found = found.filter(|_| core.replica(from).is_ok_and(|rs| rs.changes.rebuild.is_none()));
                    let (epoch, least) = match found {
                        Some(found) => (found.epoch, found.blocks),
                        None => return Err(PoolError::UnknownSnapshot { volume: source, snapshot }),
                    };
                    if let Some(rs) = core.by_volume.get(&volume).and_then(|slot| core.replicas.get(slot)) {
                        let same = rs.lineage.origin == Some(Origin { slot: from, epoch })
                            && rs.capacity >= config.blocks.0
                            && rs.user == config.user;
                        return if same { Ok(None) } else { Err(PoolError::ReplicaExists { volume }) };
                    }
                    if config.blocks.0 < least {
                        return Err(PoolError::invalid(format!(
                            "a clone of {} blocks of a snapshot of {least} blocks",
                            config.blocks.0
                        )));
                    }
                    core.check_new_replica()?;
                    core.space.expect(config.user.len());
                    let slot = core.next_slot;
                    core.next_slot += 1;
                    let (blocks, user) = (config.blocks.0, config.user.clone());
                    let added = core.add_clone(slot, volume, blocks, user.clone(), from, snapshot);
                    added.ok_or(PoolError::UnknownSnapshot { volume: source, snapshot })?;
                    // A replay must have taken the snapshot before it meets the clone.
                    core.owe_applied(from);
                    Ok(Some(Record::Clone { slot, volume, blocks, user, source: from, snapshot }))
                })
                .await?;
        }
        self.replica(volume)
    }
}
