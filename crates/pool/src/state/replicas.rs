//! The table of replicas.
//!
//! Each replica occupies a numbered *slot*, and numbers are never reused. A volume has one live slot.
//! It can have others that are being filled by a rebuild or torn down.
//!
//! Every method that returns a mutable replica withdraws its published summary first.

use std::collections::HashMap;
use std::sync::Arc;

use ballast_api::{SnapshotId, VolumeId};
use bytes::Bytes;

use super::{Kind, Published, ReplicaState};
use crate::blockmap::{BlockMap, Maps};
use crate::error::{PoolError, Result};
use crate::invariant::{Invariant, Monitor};
use crate::types::LogMark;

pub(crate) struct Replicas {
    slots: HashMap<u32, ReplicaState>,
    live: HashMap<VolumeId, u32>,
    /// Kept while a slot or a handle of the volume exists.
    published: HashMap<VolumeId, Arc<Published>>,
    next_slot: u32,
    monitor: Monitor,
}

impl Replicas {
    pub(super) fn new(next_slot: u32) -> Self {
        Self {
            slots: HashMap::new(),
            live: HashMap::new(),
            published: HashMap::new(),
            next_slot,
            monitor: Monitor::default(),
        }
    }

    pub(super) fn attach(&mut self, monitor: &Monitor) {
        self.monitor = monitor.clone();
        self.slots.values_mut().for_each(|replica| replica.attach(monitor));
    }

    /// The slot for the next [`Self::insert`].
    pub(crate) fn next_slot(&self) -> u32 {
        self.next_slot
    }

    /// Marks a slot number as used.
    pub(super) fn claim(&mut self, slot: u32) {
        self.next_slot = self.next_slot.max(slot + 1);
    }

    /// Adds a replica. A live one becomes the volume's current replica.
    pub(super) fn insert(&mut self, mut replica: ReplicaState) {
        let (slot, next) = (replica.slot(), self.next_slot);
        self.monitor.check(slot >= next, Invariant::UniqueSlots, || format!("slot {slot} added, the next is {next}"));
        self.claim(slot);
        if replica.kind() == Kind::Live {
            self.make_live(replica.volume(), slot);
        }
        replica.attach(&self.monitor);
        replica.publish_to(Arc::clone(self.published.entry(replica.volume()).or_default()));
        self.slots.insert(slot, replica);
    }

    fn make_live(&mut self, volume: VolumeId, slot: u32) {
        let other = self.live.insert(volume, slot);
        let details = || format!("volume {volume} is live in slots {slot} and {other:?}");
        self.monitor.check(other.is_none(), Invariant::UniqueSlots, details);
    }

    /// Adds a clone of a snapshot in slot `source`. `None` if the snapshot does not exist.
    pub(super) fn insert_clone(
        &mut self,
        slot: u32,
        volume: VolumeId,
        (blocks, user): (u64, Bytes),
        (source, snapshot): (u32, SnapshotId),
    ) -> Option<()> {
        let snapshot = self.get(source)?.map().lineage().find(snapshot)?;
        let mut replica = ReplicaState::new(slot, volume, blocks, user);
        replica.map_mut().set_origin(source, snapshot);
        self.get(source)?.integrity().damaged.iter().for_each(|(lba, crc)| replica.suspect_shared(*lba, *crc));
        self.insert(replica);
        Some(())
    }

    /// Removes a slot that has been torn down.
    pub(super) fn remove(&mut self, slot: u32) -> Option<ReplicaState> {
        self.published.retain(|_, published| Arc::strong_count(published) > 1);
        let replica = self.slots.remove(&slot)?;
        let details = || format!("slot {slot} removed while it is {:?}", replica.kind());
        self.monitor.check(replica.kind().is_gone(), Invariant::UniqueSlots, details);
        Some(replica)
    }

    /// Takes a slot out of the table of live replicas. The caller must change its kind.
    fn withdraw(&mut self, slot: u32) -> Option<&mut ReplicaState> {
        let replica = self.slots.get_mut(&slot).map(changing)?;
        if self.live.get(&replica.volume()) == Some(&slot) {
            self.live.remove(&replica.volume());
        }
        Some(replica)
    }

    /// Marks a replica as deleted and drops its log. Checkpoints free its map later.
    pub(super) fn delete(&mut self, slot: u32, frees: &mut Vec<u64>) {
        if let Some(replica) = self.withdraw(slot) {
            replica.delete(frees);
        }
    }

    /// Abandons a replica whose map a replay cannot read.
    pub(super) fn give_up(&mut self, slot: u32) {
        if let Some(replica) = self.withdraw(slot) {
            replica.give_up();
        }
    }

    /// Makes staging slot `new` the live replica as of entry `at`, and deletes `old`.
    pub(super) fn swap(&mut self, old: u32, new: u32, at: LogMark, blob: Bytes, frees: &mut Vec<u64>) -> Result<()> {
        self.staging(new)?;
        let volume = self.live(old)?.volume();
        let [Some(replaced), Some(staged)] = self.slots.get_disjoint_mut([&old, &new]) else {
            return Err(PoolError::Closed);
        };
        staged.replace(changing(replaced), at, blob);
        self.delete(old, frees);
        self.make_live(volume, new);
        Ok(())
    }

    pub(crate) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &ReplicaState> {
        self.slots.values()
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut ReplicaState> {
        self.slots.values_mut().map(changing)
    }

    pub(crate) fn volumes(&self) -> impl Iterator<Item = VolumeId> {
        self.live.keys().copied()
    }

    /// The replica in a slot, of any kind.
    pub(crate) fn get(&self, slot: u32) -> Option<&ReplicaState> {
        self.slots.get(&slot)
    }

    pub(super) fn get_mut(&mut self, slot: u32) -> Option<&mut ReplicaState> {
        self.slots.get_mut(&slot).map(changing)
    }

    pub(crate) fn live(&self, slot: u32) -> Result<&ReplicaState> {
        match self.slots.get(&slot) {
            Some(replica) if replica.kind() == Kind::Live => Ok(replica),
            other => Err(unknown(other.map(|replica| replica.volume()))),
        }
    }

    pub(super) fn live_mut(&mut self, slot: u32) -> Result<&mut ReplicaState> {
        let replica = self.get_mut(slot).ok_or_else(|| unknown(None))?;
        if replica.kind() == Kind::Live { Ok(replica) } else { Err(unknown(Some(replica.volume()))) }
    }

    /// The replica that a full rebuild is filling. Fails if the rebuild was abandoned.
    pub(crate) fn staging(&self, slot: u32) -> Result<&ReplicaState> {
        self.get(slot).filter(|replica| replica.kind() == Kind::Staging).ok_or(PoolError::Closed)
    }

    pub(super) fn staging_mut(&mut self, slot: u32) -> Result<&mut ReplicaState> {
        self.get_mut(slot).filter(|replica| replica.kind() == Kind::Staging).ok_or(PoolError::Closed)
    }

    pub(crate) fn slot_of(&self, volume: VolumeId) -> Result<u32> {
        self.live.get(&volume).copied().ok_or(PoolError::UnknownReplica { volume })
    }

    /// A volume's live replica.
    pub(crate) fn of(&self, volume: VolumeId) -> Option<&ReplicaState> {
        self.slots.get(self.live.get(&volume)?)
    }

    pub(super) fn of_mut(&mut self, volume: VolumeId) -> Option<&mut ReplicaState> {
        self.get_mut(*self.live.get(&volume)?)
    }

    /// Whether a rebuild has replaced the volume's replica, and that is not durable yet.
    pub(crate) fn is_installing(&self, volume: VolumeId) -> bool {
        self.of(volume).is_some_and(ReplicaState::is_installing)
    }

    /// The live replicas that may use a slot's blocks: the slot itself, or its clones if it is deleted.
    pub(crate) fn users_of(&self, slot: u32) -> Vec<(u32, VolumeId)> {
        if let Ok(own) = self.live(slot) {
            return vec![(slot, own.volume())];
        }
        self.heirs_of(slot)
    }

    /// A slot, if it is live, and the live clones that descend from it.
    pub(crate) fn heirs_of(&self, slot: u32) -> Vec<(u32, VolumeId)> {
        let origin = |slot: &u32| self.get(*slot)?.map().lineage().origin.map(|origin| origin.slot);
        let descends =
            |replica: &&ReplicaState| std::iter::successors(Some(replica.slot()), origin).any(|at| at == slot);
        let live = self.values().filter(|replica| replica.kind() == Kind::Live);
        live.filter(descends).map(|replica| (replica.slot(), replica.volume())).collect()
    }
}

fn changing(replica: &mut ReplicaState) -> &mut ReplicaState {
    replica.published().withdraw();
    replica
}

fn unknown(volume: Option<VolumeId>) -> PoolError {
    PoolError::UnknownReplica { volume: volume.unwrap_or(VolumeId::from_bytes([0; 16])) }
}

impl Maps for Replicas {
    fn map(&self, slot: u32) -> Option<&BlockMap> {
        self.get(slot).map(ReplicaState::map)
    }

    fn map_mut(&mut self, slot: u32) -> Option<&mut BlockMap> {
        // Paging changes nothing that a summary has.
        self.slots.get_mut(&slot).map(ReplicaState::map_mut)
    }
}
