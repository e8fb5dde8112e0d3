//! The two steps of a checkpoint that hold the lock: taking the changes, and releasing what it covers.
//!
//! The cut is the last durable batch. Entries of later batches are left out, and their blocks are
//! stored as free. A checkpoint may include a truncation, purge, creation, deletion or hard state whose
//! record is in a later batch; replaying those is idempotent.

use std::collections::HashSet;

use tokio::sync::oneshot;

use super::State;
use super::checkpoints::Waiter;
use super::replica::FrozenReplica;
use crate::alloc::FrozenAllocations;
use crate::blockmap::FrozenLeaf;
use crate::error::Result;
use crate::format::integrity::STAMPS_KEY;
use crate::format::lineage::Origin;
use crate::format::openings::OPENINGS_KEY;
use crate::format::root::{ROOT_KEY, Root, region_key};
use crate::meta::{Change, MetaUsage};

/// A checkpoint in progress.
pub(crate) struct Frozen {
    seq: u64,
    changes: Vec<Change>,
    leaves: Vec<FrozenLeaf>,
    allocations: FrozenAllocations,
    replicas: Vec<FrozenReplica>,
    removed_slots: Vec<u32>,
    needs_flush: bool,
}

impl Frozen {
    /// Whether the devices must be flushed before the transaction.
    pub(crate) fn needs_flush(&self) -> bool {
        self.needs_flush
    }

    /// The transaction. This scans leaves and bitmaps, so call it without the lock.
    pub(crate) fn take_changes(&mut self) -> Vec<Change> {
        let mut changes = std::mem::take(&mut self.changes);
        changes.extend(self.leaves.iter().map(FrozenLeaf::change));
        for (device, region, bits) in std::mem::take(&mut self.allocations.regions) {
            let key = region_key(device, region);
            let is_empty = bits.words().all(|word| word == 0);
            changes.push(if is_empty { Change::Delete(key) } else { Change::PutRegion(key, bits) });
        }
        changes
    }
}

impl State {
    /// Makes a checkpoint due.
    pub(crate) fn request_checkpoint(&mut self) {
        self.checkpoints.request();
    }

    /// Requests a checkpoint that runs at full speed, because the caller is blocked on it.
    pub(crate) fn demand_checkpoint(&mut self) {
        self.checkpoints.demand();
    }

    /// Makes a checkpoint due after the configured interval.
    pub(crate) fn schedule_checkpoint(&mut self) {
        self.checkpoints.note_change();
    }

    /// Requests a checkpoint, and returns the receiver of its result.
    pub(crate) fn await_checkpoint(&mut self) -> oneshot::Receiver<Result<()>> {
        self.checkpoints.subscribe()
    }

    /// The callers that the checkpoint which starts now must notify.
    pub(crate) fn take_checkpoint_waiters(&mut self) -> Vec<Waiter> {
        self.checkpoints.take_waiters()
    }

    /// What to store if the stamps of other pools have changed. They count as stored afterwards.
    pub(crate) fn take_changed_stamps(&mut self) -> Option<Vec<Change>> {
        Some(vec![Change::Put(STAMPS_KEY.to_vec(), self.stamps.freeze()?), self.freeze_openings()])
    }

    fn freeze_openings(&mut self) -> Change {
        Change::Put(OPENINGS_KEY.to_vec(), self.stamps.freeze_openings(self.journal.durable().seq))
    }

    /// The used fraction of the scarcest resource that a checkpoint frees. At 1, writes wait.
    pub(crate) fn checkpoint_pressure(&self) -> f64 {
        self.journal.used().max(self.budget.pressure()).max(self.leaves.pressure())
    }

    pub(crate) fn freeze(&mut self) -> Frozen {
        let (staged, durable) = (self.checkpoints.begin(), self.journal.durable().clone());
        let mut frozen = Frozen {
            seq: durable.seq,
            changes: staged.changes,
            leaves: Vec::new(),
            allocations: self.alloc.freeze(),
            replicas: Vec::new(),
            removed_slots: staged.removed_slots,
            needs_flush: staged.needs_flush,
        };
        let origins: HashSet<Origin> = self.replicas.values().filter_map(|rs| rs.map().lineage().origin).collect();
        for rs in self.replicas.values_mut() {
            if rs.is_dirty() && !frozen.removed_slots.contains(&rs.slot()) {
                let is_short = self.budget.is_nearly_short();
                frozen.replicas.push(rs.freeze(
                    durable.seq,
                    &origins,
                    is_short,
                    &mut frozen.changes,
                    &mut frozen.leaves,
                ));
            }
        }
        let root = Root {
            seq: durable.seq,
            crc: durable.crc,
            incarnation: durable.incarnation,
            heads: durable.heads,
            next_slot: self.replicas.next_slot(),
            checkpoint: self.checkpoints.count() + 1,
        };
        frozen.changes.push(Change::Put(ROOT_KEY.to_vec(), root.encode()));
        frozen.changes.extend(self.stamps.freeze().map(|stamps| Change::Put(STAMPS_KEY.to_vec(), stamps)));
        frozen.changes.push(self.freeze_openings());
        self.budget.freeze(self.queue.header_bytes());
        frozen
    }

    /// `room` is the store's usage after the transaction.
    pub(crate) fn checkpoint_durable(&mut self, frozen: Frozen, room: MetaUsage) {
        self.journal.release(frozen.seq);
        self.checkpoints.complete();
        self.alloc.checkpoint_durable(frozen.allocations);
        for slot in frozen.removed_slots {
            let origin = self.replicas.remove(slot).and_then(|rs| rs.map().lineage().origin);
            // This may have been the last clone of a hidden snapshot.
            if let Some(rs) = origin.and_then(|origin| self.replicas.get_mut(origin.slot)) {
                rs.mark_dirty();
                self.checkpoints.request_gc();
            }
        }
        let leaves = frozen.leaves.len();
        for leaf in frozen.leaves {
            if let Some(rs) = self.replicas.get_mut(leaf.slot) {
                rs.map_mut().leaf_stored(leaf);
            }
        }
        for replica in frozen.replicas {
            let Some(rs) = self.replicas.get_mut(replica.slot()) else { continue };
            if replica.retires_snapshots() {
                self.checkpoints.request_gc();
            }
            rs.checkpoint_durable(replica, self.checkpoints.count());
        }
        self.checkpoints.request_if(self.leaves.shrink(&mut self.replicas));
        let compactable = self.replicas.values().any(|rs| !rs.kind().is_gone() && rs.map().is_compactable());
        self.checkpoints.request_if(self.budget.checkpoint_durable(room, leaves, compactable));
        self.exceeded_limit();
    }
}
