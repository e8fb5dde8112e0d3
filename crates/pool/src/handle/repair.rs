//! Repairing a replica's damaged blocks with copies from other replicas.

use std::ops::Range;

use ballast_api::{Lba, SnapshotId};
use bytes::Bytes;

use super::Replica;
use crate::blockmap::HEAD;
use crate::engine::Engine;
use crate::error::{PoolError, Result};
use crate::format::integrity::{LEAF_LOST, MAX_DAMAGED};
use crate::format::leaf::LEAF_BLOCKS;
use crate::format::lineage::Visibility;
use crate::format::zero_crc;
use crate::replica::version::BlockVersion;
use crate::replica::{damaged_leaves, read, relocate, repair};
use crate::state::ReplicaState;

/// A view's snapshot, which is `None` for the head. A hold or a deleted snapshot has no name.
fn name_of_view(rs: &ReplicaState, generation: u32) -> Option<Option<SnapshotId>> {
    if generation == HEAD {
        return Some(None);
    }
    let mut snapshots = rs.map().lineage().snapshots.iter();
    snapshots.find(|s| s.generation == generation && s.visibility == Visibility::Visible).map(|s| Some(s.id))
}

impl Replica {
    /// The capacity of [`Replica::known_damage`].
    pub const MAX_KNOWN_DAMAGE: usize = MAX_DAMAGED;

    /// Runs blocking `work` with the replica's slot.
    pub(super) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Engine, u32) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let slot = self.slot();
        self.pool().engine().blocking(move |engine| work(engine, slot)).await.map_err(|error| self.unknown(error))
    }

    /// The CRC that a block must have; that of zeroes if it is not mapped.
    pub async fn checksum(&self, lba: Lba) -> Result<u32, PoolError> {
        let entries = read::lookup(self.pool().engine(), self.slot(), lba.0, 1).await.map_err(|e| self.unknown(e))?;
        Ok(entries.first().filter(|entry| entry.is_some()).map_or(zero_crc(), |entry| entry.crc))
    }

    /// The versions of a block that should have this CRC and are damaged, in the map, the snapshots
    /// or the log. A version that another mirror leg has is repaired instead.
    pub async fn damaged_versions(&self, lba: Lba, crc: u32) -> Result<Vec<BlockVersion>, PoolError> {
        self.blocking(move |engine, slot| {
            let (places, _pinned) = repair::pin_places(engine, slot, lba.0, crc)?;
            let damaged = places.into_iter().filter(|place| repair::read_place(engine, place).is_none());
            Ok(damaged.map(|place| place.version).collect())
        })
        .await
    }

    /// The views in which a block with this CRC is damaged: snapshots, and `None` for the volume
    /// itself or for a write that is not applied yet.
    pub async fn damaged_views(&self, lba: Lba, crc: u32) -> Result<Vec<Option<SnapshotId>>, PoolError> {
        self.blocking(move |engine, slot| {
            let (mut places, _pinned) = repair::pin_places(engine, slot, lba.0, crc)?;
            places.retain(|place| repair::read_place(engine, place).is_none());
            let state = engine.state();
            let rs = state.replicas().live(slot)?;
            let name = |generation: &u32| name_of_view(rs, *generation);
            let unapplied = places.iter().any(|place| !place.version.is_applied()).then_some(None);
            Ok(places.iter().flat_map(|place| &place.views).filter_map(name).chain(unapplied).collect())
        })
        .await
    }

    /// The blocks that share a map leaf with `lba`, and up to 16 views in which that leaf is damaged.
    #[doc(hidden)]
    pub async fn damaged_leaf(&self, lba: Lba) -> Result<(Range<u64>, Vec<Option<SnapshotId>>), PoolError> {
        self.blocking(move |engine, slot| {
            let number = lba.0 / LEAF_BLOCKS;
            let views = damaged_leaves::damaged_views(engine, slot, number)?;
            let state = engine.state();
            let (rs, first) = (state.replicas().live(slot)?, number * LEAF_BLOCKS);
            let views = views.into_iter().filter_map(|generation| name_of_view(rs, generation));
            Ok((first..first + rs.blocks_in_leaf(number), views.collect()))
        })
        .await
    }

    /// The other replicas in this pool that may share this one's blocks.
    #[doc(hidden)]
    pub fn relatives(&self) -> Vec<Replica> {
        let volumes = {
            let (own, state) = (self.slot(), self.pool().engine().state());
            let origin = |slot: &u32| state.replicas().get(*slot)?.map().lineage().origin.map(|origin| origin.slot);
            let root = std::iter::successors(Some(own), origin).last().unwrap_or(own);
            state.replicas().heirs_of(root)
        };
        let others = volumes.into_iter().filter(|(_, volume)| *volume != self.volume());
        others.filter_map(|(_, volume)| self.pool().replica(volume).ok()).collect()
    }

    /// Whether lost blocks have replaced a damaged map leaf. The replica then counts as diverged.
    #[doc(hidden)]
    pub fn has_lost_leaves(&self) -> bool {
        self.with_state(|rs| rs.integrity().diverged_at == Some(LEAF_LOST)).unwrap_or(false)
    }

    /// Ends [`Replica::has_lost_leaves`], because those blocks are repaired, or because no other replica has them.
    #[doc(hidden)]
    pub fn accept_lost_leaves(&self) {
        self.change(ReplicaState::accept_lost_leaves);
        self.request_checkpoint();
    }

    /// The address and CRC of up to 1024 blocks that could not be repaired. Checkpoints store the list.
    pub fn known_damage(&self) -> Vec<(Lba, u32)> {
        self.with_state(|rs| rs.integrity().damaged.iter().map(|(lba, crc)| (Lba(*lba), *crc)).collect())
            .unwrap_or_default()
    }

    /// Adds a block to [`Replica::known_damage`], and to that of its relatives, which may share it.
    pub fn note_damage(&self, lba: Lba, crc: u32) {
        self.change(|rs| rs.note_damaged(lba.0, crc));
        let relatives = self.relatives();
        let mut state = self.pool().engine().state();
        for relative in &relatives {
            state.update_replica(relative.volume(), |rs| rs.suspect_shared(lba.0, crc));
        }
        state.schedule_checkpoint();
        drop(state);
        // Otherwise a crash could hide the damage until the next scrub.
        self.request_checkpoint();
    }

    /// Removes a block from [`Replica::known_damage`].
    pub fn forget_damage(&self, lba: Lba, crc: u32) {
        self.change(|rs| rs.forget_damaged(lba.0, crc));
    }

    /// An intact copy of a version that another replica has requested.
    pub async fn copy_of_version(&self, version: BlockVersion) -> Result<Option<Bytes>, PoolError> {
        self.blocking(move |engine, slot| repair::copy_of(engine, slot, &version)).await
    }

    /// Whether this replica certainly has no intact copy of a version. A read error proves nothing.
    pub async fn lacks_version(&self, version: BlockVersion) -> Result<bool, PoolError> {
        self.blocking(move |engine, slot| repair::lacks(engine, slot, &version)).await
    }

    /// Whether the device fails to read a block with this CRC, as opposed to returning wrong data.
    pub async fn has_read_error(&self, lba: Lba, crc: u32) -> Result<bool, PoolError> {
        self.blocking(move |engine, slot| {
            let (places, _pinned) = repair::pin_places(engine, slot, lba.0, crc)?;
            Ok(places.iter().any(|place| repair::has_read_error(engine, place.addr)))
        })
        .await
    }

    /// Repairs one of [`Replica::damaged_versions`]. Returns `false` if the replica no longer has it.
    pub async fn repair_version(&self, version: BlockVersion, data: Bytes) -> Result<bool, PoolError> {
        self.blocking(move |engine, slot| {
            let is_selected = |place: &crate::replica::version::Place| {
                place.version == version
                    || place.version.is_held_by(&version)
                    || (place.version.has_hash() && version.has_hash())
            };
            let lba = version.lba().0;
            let is_held = repair::rewrite(engine, slot, lba, &data, is_selected)?;
            let (places, _pinned) = repair::pin_places(engine, slot, lba, version.crc())?;
            if places.iter().any(|place| place.views == [HEAD] && repair::has_read_error(engine, place.addr)) {
                relocate::off_bad_sector(engine, slot, lba)?;
            }
            Ok(is_held)
        })
        .await
    }

    /// Repairs the block that a snapshot shows, and with it every view that shares it. Returns `false` unless `data`
    /// has that block's checksums.
    #[doc(hidden)]
    pub async fn repair_in_snapshot(&self, id: SnapshotId, lba: Lba, data: Bytes) -> Result<bool, PoolError> {
        self.blocking(move |engine, slot| {
            let found = engine.state().replicas().live(slot)?.map().lineage().find(id).map(|found| found.generation);
            let is_shown = |place: &crate::replica::version::Place| found.is_some_and(|it| place.views.contains(&it));
            repair::rewrite(engine, slot, lba.0, &data, is_shown)
        })
        .await
    }

    /// Makes all repairs so far durable. Otherwise a power loss may bring their damage back.
    pub async fn flush_repairs(&self) -> Result<(), PoolError> {
        self.blocking(|engine, _| {
            let flushed = engine.devices.iter().try_for_each(|device| device.flush());
            flushed.inspect_err(|error| engine.fault(&error.to_string()))
        })
        .await?;
        // Only a checkpoint stores the new address of a block that has left a bad sector.
        if self.pool().engine().cache.spares.was_used() { self.pool().checkpoint().await } else { Ok(()) }
    }

    /// The block with this CRC in the map, a snapshot or the log. `None` if there is no intact one, or
    /// if several versions have that CRC. Prefer [`Replica::copy_of_version`].
    pub async fn copy_of(&self, lba: Lba, crc: u32) -> Result<Option<Bytes>, PoolError> {
        self.blocking(move |engine, slot| repair::only_copy(engine, slot, lba.0, crc)).await
    }

    /// Writes `data` over every damaged version of a block that has its checksums. Returns `false` if
    /// there is no such version. Prefer [`Replica::repair_version`], because versions can share a CRC.
    pub async fn repair_block(&self, lba: Lba, data: Bytes) -> Result<bool, PoolError> {
        self.blocking(move |engine, slot| repair::rewrite(engine, slot, lba.0, &data, |_| true)).await
    }
}
