//! Creating, cloning and deleting replicas, and the changes to them that are not journalled.

use ballast_api::{PoolId, SnapshotId, VolumeId};

use super::{Kind, ReplicaState, State};
use crate::error::{PoolError, Result};
use crate::format::batch::Record;
use crate::format::integrity::{LostTail, Stamp};
use crate::format::lineage::{Origin, Snapshot, Visibility};
use crate::journal::Done;
use crate::types::{LogMark, ReplicaConfig};

/// The replica may have grown since it was created.
fn matches(rs: &ReplicaState, config: &ReplicaConfig) -> bool {
    rs.capacity() >= config.blocks.0 && *rs.user() == config.user
}

impl State {
    /// Adds an empty replica, and returns the record to queue. `None` if the same replica exists.
    pub(crate) fn create_replica(&mut self, volume: VolumeId, config: &ReplicaConfig) -> Result<Option<Record>> {
        if let Some(rs) = self.replicas.of(volume) {
            return if matches(rs, config) { Ok(None) } else { Err(PoolError::ReplicaExists { volume }) };
        }
        self.admit_replica(config.user.len())?;
        let (slot, blocks) = (self.replicas.next_slot(), config.blocks.0);
        self.replicas.insert(ReplicaState::new(slot, volume, blocks, config.user.clone()));
        Ok(Some(Record::Create { slot, volume, blocks, user: config.user.clone() }))
    }

    /// Like [`Self::create_replica`], with the contents of a snapshot of `source`.
    pub(crate) fn clone_replica(
        &mut self,
        source: VolumeId,
        snapshot: SnapshotId,
        volume: VolumeId,
        config: &ReplicaConfig,
    ) -> Result<Option<Record>> {
        let unknown = || PoolError::UnknownSnapshot { volume: source, snapshot };
        let from = self.replicas.of(source).ok_or(PoolError::UnknownReplica { volume: source })?;
        // The snapshots that a rebuild takes are not journalled, so a replay might not find this one.
        let found = from
            .map()
            .lineage()
            .find(snapshot)
            .filter(|s| s.visibility == Visibility::Visible && !from.is_rebuilding());
        let (found, source, blocks) = (*found.ok_or_else(unknown)?, from.slot(), config.blocks.0);
        if let Some(rs) = self.replicas.of(volume) {
            let same_origin = rs.map().lineage().origin == Some(Origin { slot: source, generation: found.generation });
            return if same_origin && matches(rs, config) {
                Ok(None)
            } else {
                Err(PoolError::ReplicaExists { volume })
            };
        }
        if blocks < found.blocks {
            let why = format!("a clone of {blocks} blocks of a snapshot of {} blocks", found.blocks);
            return Err(PoolError::invalid(why));
        }
        self.admit_replica(config.user.len())?;
        let (slot, user) = (self.replicas.next_slot(), config.user.clone());
        self.replicas.insert_clone(slot, volume, (blocks, user.clone()), (source, snapshot)).ok_or_else(unknown)?;
        // A replay must take the snapshot before it meets the clone.
        self.queue_applied(source);
        Ok(Some(Record::Clone { slot, volume, blocks, user, source, snapshot }))
    }

    pub(crate) fn delete_replica(&mut self, slot: u32, done: Done) {
        let mut frees = Vec::new();
        self.replicas.delete(slot, &mut frees);
        self.checkpoints.request_gc();
        self.push_freeing(slot, Record::Delete { slot }, frees, Some(done));
    }

    /// Makes a change that concerns only one replica, and that the next checkpoint stores.
    pub(crate) fn update_replica(&mut self, volume: VolumeId, update: impl FnOnce(&mut ReplicaState)) {
        if let Some(rs) = self.replicas.of_mut(volume) {
            update(rs);
            rs.mark_dirty();
        }
    }

    /// Takes a hold, which keeps every block of a live replica's views until [`Self::release_hold`].
    pub(crate) fn take_hold(&mut self, slot: u32) -> Option<Snapshot> {
        let rs = self.replicas.live_mut(slot).ok()?;
        let mut mark = rs.applied().unwrap_or(LogMark { index: 0, tag: [0; 16] });
        // A full rebuild may bring blocks that are younger than its applied mark. After a restart, only the
        // log bounds their births. The leader, which is the source of rebuilds, has the whole log.
        let youngest = rs.map().lineage().youngest.saturating_sub(rs.map().lineage().base);
        mark.index = mark.index.max(youngest).max(rs.last().map_or(0, |last| last.index));
        let capacity = rs.capacity();
        rs.map_mut().take_snapshot(SnapshotId::random(), mark, capacity, Visibility::Held);
        rs.map().lineage().snapshots.last().copied()
    }

    /// Requests the checkpoint that starts to collect the hold's blocks.
    pub(crate) fn release_hold(&mut self, slot: u32, generation: u32) {
        let Some(rs) = self.replicas.get_mut(slot) else { return };
        rs.map_mut().retire(generation, self.checkpoints.count());
        rs.mark_dirty();
        self.checkpoints.request_gc();
        self.checkpoints.note_change();
    }

    /// Records that any replica may have lost anything. A checkpoint must follow.
    pub(crate) fn lose_all_tails(&mut self, lost: LostTail) {
        let live = self.replicas.values_mut().filter(|rs| rs.kind() == Kind::Live);
        live.for_each(|rs| rs.lose_tail(lost));
    }

    /// The losses that a reverted device caused are durably recorded.
    pub(crate) fn accept_reversion(&mut self, seen: Stamp) {
        self.stamps.accept_reversion(seen);
    }

    #[cfg(feature = "sim")]
    pub(crate) fn resume_opening(&mut self, opening: u64) {
        self.stamps.resume_opening(opening);
    }

    /// Remembers another pool's stamp. A full table first forgets the pools that are not `known`.
    pub(crate) fn note_stamp(&mut self, peer: PoolId, stamp: Stamp, known: &[PoolId]) {
        self.stamps.prune(|pool| known.contains(pool));
        self.stamps.note(peer, stamp);
    }
}
