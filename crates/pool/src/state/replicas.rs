//! The table of replicas.
//!
//! Each replica occupies a numbered *slot*, and numbers are never reused. A volume has one live slot.
//! It can have others that are being filled by a rebuild or torn down.

use std::collections::HashMap;

use ballast_api::{SnapshotId, VolumeId};
use bytes::Bytes;

use super::{Kind, ReplicaState};
use crate::blockmap::{BlockMap, Maps};
use crate::error::{PoolError, Result};

pub(crate) struct Replicas {
    slots: HashMap<u32, ReplicaState>,
    live: HashMap<VolumeId, u32>,
    next_slot: u32,
}

impl Replicas {
    pub(super) fn new(next_slot: u32) -> Self {
        Self { slots: HashMap::new(), live: HashMap::new(), next_slot }
    }

    /// The slot for the next [`Self::insert`].
    pub(crate) fn next_slot(&self) -> u32 {
        self.next_slot
    }

    /// Marks a slot number as used.
    pub(crate) fn claim(&mut self, slot: u32) {
        self.next_slot = self.next_slot.max(slot + 1);
    }

    /// Adds a replica. A live one becomes the volume's current replica.
    pub(crate) fn insert(&mut self, replica: ReplicaState) {
        self.claim(replica.slot);
        if replica.kind == Kind::Live {
            self.live.insert(replica.volume, replica.slot);
        }
        self.slots.insert(replica.slot, replica);
    }

    /// Adds a clone of a snapshot in slot `source`. `None` if the snapshot does not exist.
    pub(crate) fn insert_clone(
        &mut self,
        slot: u32,
        volume: VolumeId,
        (blocks, user): (u64, Bytes),
        (source, snapshot): (u32, SnapshotId),
    ) -> Option<()> {
        let snapshot = self.get(source)?.map.lineage().find(snapshot)?;
        let mut replica = ReplicaState::new(slot, Kind::Live, volume, blocks, user);
        replica.map.set_origin(source, snapshot);
        self.insert(replica);
        Some(())
    }

    pub(super) fn remove(&mut self, slot: u32) -> Option<ReplicaState> {
        self.slots.remove(&slot)
    }

    /// Changes the kind of a replica.
    pub(crate) fn set_kind(&mut self, slot: u32, kind: Kind) -> Option<&mut ReplicaState> {
        let replica = self.slots.get_mut(&slot)?;
        replica.kind = kind;
        if kind == Kind::Live {
            self.live.insert(replica.volume, slot);
        } else if self.live.get(&replica.volume) == Some(&slot) {
            self.live.remove(&replica.volume);
        }
        Some(replica)
    }

    /// Marks a replica as deleted and drops its log. Checkpoints free its map later.
    pub(crate) fn delete(&mut self, slot: u32, frees: &mut Vec<u64>) {
        let Some(replica) = self.set_kind(slot, Kind::Deleted) else { return };
        replica.map.hide_snapshots();
        replica.waiters.clear();
        replica.drop_log(frees);
    }

    pub(crate) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &ReplicaState> {
        self.slots.values()
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut ReplicaState> {
        self.slots.values_mut()
    }

    pub(crate) fn volumes(&self) -> impl Iterator<Item = VolumeId> {
        self.live.keys().copied()
    }

    /// The replica in a slot, of any kind.
    pub(crate) fn get(&self, slot: u32) -> Option<&ReplicaState> {
        self.slots.get(&slot)
    }

    pub(crate) fn get_mut(&mut self, slot: u32) -> Option<&mut ReplicaState> {
        self.slots.get_mut(&slot)
    }

    pub(crate) fn live(&self, slot: u32) -> Result<&ReplicaState> {
        match self.slots.get(&slot) {
            Some(replica) if replica.kind == Kind::Live => Ok(replica),
            other => Err(unknown(other.map(|replica| replica.volume))),
        }
    }

    pub(crate) fn live_mut(&mut self, slot: u32) -> Result<&mut ReplicaState> {
        let replica = self.slots.get_mut(&slot).ok_or_else(|| unknown(None))?;
        if replica.kind == Kind::Live { Ok(replica) } else { Err(unknown(Some(replica.volume))) }
    }

    /// The replica that a full rebuild is filling. Fails if the rebuild was abandoned.
    pub(crate) fn staging_mut(&mut self, slot: u32) -> Result<&mut ReplicaState> {
        self.get_mut(slot).filter(|replica| replica.kind == Kind::Staging).ok_or(PoolError::Closed)
    }

    pub(crate) fn slot_of(&self, volume: VolumeId) -> Result<u32> {
        self.live.get(&volume).copied().ok_or(PoolError::UnknownReplica { volume })
    }

    /// A volume's live replica.
    pub(crate) fn of(&self, volume: VolumeId) -> Option<&ReplicaState> {
        self.slots.get(self.live.get(&volume)?)
    }

    pub(crate) fn of_mut(&mut self, volume: VolumeId) -> Option<&mut ReplicaState> {
        self.slots.get_mut(self.live.get(&volume)?)
    }

    /// Whether a rebuild has replaced the volume's replica, and that is not durable yet.
    pub(crate) fn is_installing(&self, volume: VolumeId) -> bool {
        self.of(volume).is_some_and(|replica| replica.installing.is_some())
    }

    /// The live replicas that may use a slot's blocks: the slot itself, or its clones if it is deleted.
    pub(crate) fn users_of(&self, slot: u32) -> Vec<(u32, VolumeId)> {
        if let Ok(own) = self.live(slot) {
            return vec![(slot, own.volume)];
        }
        let origin = |slot: &u32| self.get(*slot)?.map.lineage().origin.map(|origin| origin.slot);
        let descends = |replica: &&ReplicaState| std::iter::successors(Some(replica.slot), origin).any(|at| at == slot);
        let live = self.values().filter(|replica| replica.kind == Kind::Live);
        live.filter(descends).map(|replica| (replica.slot, replica.volume)).collect()
    }
}

fn unknown(volume: Option<VolumeId>) -> PoolError {
    PoolError::UnknownReplica { volume: volume.unwrap_or(VolumeId::from_bytes([0; 16])) }
}

impl Maps for Replicas {
    fn map(&self, slot: u32) -> Option<&BlockMap> {
        self.get(slot).map(|replica| &replica.map)
    }

    fn map_mut(&mut self, slot: u32) -> Option<&mut BlockMap> {
        self.get_mut(slot).map(|replica| &mut replica.map)
    }
}
