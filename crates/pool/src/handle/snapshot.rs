//! Reading snapshots. A *hold* is a temporary snapshot that exists only in memory. While it lives,
//! nothing that it or an older snapshot shows is freed.

use std::sync::Arc;

use ballast_api::{BlockCount, Lba, SnapshotId, VolumeId};

use super::{Pool, Replica};
use crate::engine::{Engine, paging};
use crate::error::{PoolError, Result};
use crate::format::leaf::{LEAF_BLOCKS, MapEntry};
use crate::format::lineage::{Snapshot, Visibility};
use crate::format::zero_crc;
use crate::replica::{accounting, apply, read};
use crate::state::ReplicaState;
use crate::types::{BlockData, SnapshotInfo};

/// Keeps all blocks readable that the replica had when the hold was taken.
#[derive(Debug)]
pub(crate) struct Hold {
    pub(crate) pool: Pool,
    pub(crate) slot: u32,
    pub(crate) snapshot: Snapshot,
}

impl Hold {
    /// Waits for a bulk apply in progress to end first.
    pub(crate) async fn take(replica: &Replica) -> Result<Self> {
        Self::take_if(replica, |_| Ok(())).await
    }

    /// `check` runs under the same lock that takes the hold.
    async fn take_if(replica: &Replica, check: fn(&ReplicaState) -> Result<()>) -> Result<Self> {
        let engine = replica.pool().engine();
        loop {
            let slot = replica.slot();
            if apply::wait_for_bulk_apply(engine, slot).await {
                continue;
            }
            let mut state = engine.state();
            state.check()?;
            let rs = state.replicas().live(slot).map_err(|_| PoolError::UnknownReplica { volume: replica.volume() })?;
            if rs.is_bulk_applying() {
                continue;
            }
            check(rs)?;
            let Some(snapshot) = state.take_hold(slot) else { continue };
            return Ok(Self { pool: replica.pool().clone(), slot, snapshot });
        }
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        let engine = self.pool.engine();
        engine.state().release_hold(self.slot, self.snapshot.generation);
        engine.signals.checkpointer.notify_all();
    }
}

/// An open snapshot. It stays readable while this lives, even if the snapshot is deleted.
#[derive(Debug)]
pub struct SnapshotView {
    hold: Arc<Hold>,
    snapshot: Snapshot,
}

impl SnapshotView {
    /// The size of the volume when the snapshot was taken.
    pub fn blocks(&self) -> BlockCount {
        BlockCount(self.snapshot.blocks)
    }

    /// Reads blocks of the snapshot. Unmapped blocks are zeroes.
    pub async fn read(&self, lba: Lba, count: BlockCount) -> Result<BlockData, PoolError> {
        let capacity = self.snapshot.blocks;
        if lba.0.checked_add(count.0).is_none_or(|end| end > capacity) {
            return Err(PoolError::OutOfRange { lba: lba.0, count: count.0, capacity });
        }
        let (slot, generation) = (self.hold.slot, self.snapshot.generation);
        // The caller may be cancelled before this read ends.
        let hold = Arc::clone(&self.hold);
        let read = move |engine: &Engine| {
            let _hold = hold;
            let mut entries: Vec<MapEntry> = Vec::with_capacity(count.0 as usize);
            let mut at = lba.0;
            while at < lba.0 + count.0 {
                let end = ((at / LEAF_BLOCKS + 1) * LEAF_BLOCKS).min(lba.0 + count.0);
                let (_, leaf) = paging::view_leaf(engine, slot, generation, at / LEAF_BLOCKS)?;
                let from = (at % LEAF_BLOCKS) as usize;
                entries.extend_from_slice(&leaf.entries[from..from + (end - at) as usize]);
                at = end;
            }
            let payload = read::read_entries(engine, slot, lba.0, &entries)?;
            let crcs = entries.iter().map(|entry| if entry.is_some() { entry.crc } else { zero_crc() }).collect();
            Ok(BlockData { payload, crcs })
        };
        self.hold.pool.engine().blocking(read).await
    }
}

impl Replica {
    /// The snapshots that this replica has applied, oldest first.
    pub fn snapshots(&self) -> Vec<SnapshotInfo> {
        self.with_state(|rs| rs.map().lineage().visible()).unwrap_or_default()
    }

    /// For each snapshot, oldest first, the blocks that only it shows. Deleting it frees those, unless a clone
    /// uses them; deleting two adjacent snapshots frees more. This reads 12 bytes for each block that snapshots keep.
    pub async fn unique_blocks(&self) -> Result<Vec<(SnapshotId, u64)>, PoolError> {
        let slot = self.slot();
        self.pool().engine().blocking(move |engine| accounting::unique_blocks(engine, slot)).await
    }

    /// Counts the overwritten and trimmed blocks that snapshots have kept. It restarts from 0 when the pool
    /// is opened or the replica is rebuilt from empty.
    pub fn displaced_blocks(&self) -> u64 {
        self.with_state(|rs| rs.map().lineage().displaced).unwrap_or(0)
    }

    /// Unlike [`Self::displaced_blocks`], this survives a restart.
    #[doc(hidden)]
    pub async fn displaced_since(&self, id: SnapshotId) -> Result<accounting::Displaced, PoolError> {
        self.blocking(move |engine, slot| accounting::displaced_since(engine, slot, id)).await
    }

    /// Whether any block was written or trimmed after a snapshot.
    #[doc(hidden)]
    pub async fn has_changed_since(&self, id: SnapshotId) -> Result<bool, PoolError> {
        let generation = self.with_state(|rs| rs.map().lineage().find(id).map(|found| found.generation)).flatten();
        let Some(generation) = generation else { return Ok(false) };
        self.blocking(move |engine, slot| Ok(!paging::leaves_since(engine, slot, generation)?.is_empty())).await
    }

    /// The index of the last rollback, or 0.
    #[doc(hidden)]
    pub fn rolled_back_at(&self) -> u64 {
        self.with_state(|rs| rs.changes().rolled_back).unwrap_or(0)
    }

    /// From now on, [`Self::displaced_blocks`] leaves out the blocks that this snapshot shows.
    pub fn count_displaced_after(&self, snapshot: Option<SnapshotId>) {
        self.change(|rs| rs.count_displaced_after(snapshot));
    }

    /// Whether blocks of deleted snapshots are allocated only because the log still refers to them.
    pub fn gc_awaits_purge(&self) -> bool {
        self.with_state(|rs| rs.map().gc_awaits_purge(rs.purged_index())).unwrap_or(false)
    }

    /// Deletes snapshots without a log entry. They return after a crash before the next checkpoint. Returns
    /// `false`, and changes nothing, during a rebuild or a bulk apply.
    pub fn discard_snapshots(&self, ids: &[SnapshotId]) -> bool {
        let mut is_done = false;
        self.change(|rs| is_done = rs.discard_snapshots(ids));
        if is_done {
            self.request_checkpoint();
        }
        is_done
    }

    /// Corrects a snapshot whose recorded size is too large. Returns `false`, and changes nothing, if it
    /// has data beyond `blocks`. The next checkpoint stores the change.
    pub async fn shrink_snapshot(&self, id: SnapshotId, blocks: BlockCount) -> Result<bool, PoolError> {
        let SnapshotView { hold, snapshot } = self.open_snapshot(id).await?;
        let fits = move |engine: &Engine| {
            let beyond = blocks.0.min(snapshot.blocks) / LEAF_BLOCKS..snapshot.blocks.div_ceil(LEAF_BLOCKS);
            for number in paging::leaves_of_view(engine, hold.slot, beyond)? {
                let (_, leaf) = paging::view_leaf(engine, hold.slot, snapshot.generation, number)?;
                if leaf.present().any(|(at, _)| number * LEAF_BLOCKS + at as u64 >= blocks.0) {
                    return Ok(false);
                }
            }
            Ok(true)
        };
        let fits = self.pool().engine().blocking(fits).await?;
        if fits {
            self.change(|rs| rs.shrink_snapshot(snapshot.mark, blocks.0));
            self.request_checkpoint();
        }
        Ok(fits)
    }

    /// Opens a snapshot for reading.
    pub async fn open_snapshot(&self, id: SnapshotId) -> Result<SnapshotView, PoolError> {
        self.open_snapshot_if(id, |_| Ok(())).await
    }

    pub(super) async fn open_snapshot_if(
        &self,
        id: SnapshotId,
        check: fn(&ReplicaState) -> Result<()>,
    ) -> Result<SnapshotView> {
        loop {
            let hold = Hold::take_if(self, check).await?;
            let find = |rs: &ReplicaState| {
                rs.map().lineage().find(id).filter(|s| s.visibility == Visibility::Visible).copied()
            };
            // The snapshot must be in the held slot and older than the hold. The volume may meanwhile
            // have moved to another slot, or taken a newer snapshot.
            let held = self.pool().engine().state().replicas().get(hold.slot).and_then(find);
            if let Some(snapshot) = held.filter(|found| found.generation < hold.snapshot.generation) {
                return Ok(SnapshotView { hold: Arc::new(hold), snapshot });
            }
            if self.with_state(find).flatten().is_none() {
                return Err(PoolError::UnknownSnapshot { volume: self.volume(), snapshot: id });
            }
        }
    }

    /// Whether the volume was created as a clone. If so, even its complete log does not describe all of
    /// its contents.
    pub fn began_as_clone(&self) -> bool {
        self.with_state(|rs| rs.map().lineage().base > 0).unwrap_or(false)
    }

    /// The volume and snapshot that this replica was cloned from, while it still shares blocks with
    /// them.
    pub fn origin(&self) -> Option<(VolumeId, SnapshotId)> {
        let state = self.pool().engine().state();
        let origin = state.replicas().of(self.volume())?.map().lineage().origin?;
        let source = state.replicas().get(origin.slot)?;
        let snapshot = source.map().lineage().snapshots.iter().find(|s| s.generation == origin.generation)?;
        Some((source.volume(), snapshot.id))
    }
}
