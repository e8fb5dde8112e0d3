//! The two steps of a checkpoint that hold the lock: taking the changes, and releasing what it covers.
//!
//! The cut is the last durable batch. Entries of later batches are left out, and their blocks are
//! stored as free. A checkpoint may include a truncation, purge, creation, deletion or hard state whose
//! record is in a later batch; replaying those is idempotent.

use std::collections::HashSet;

use bytes::Bytes;

use super::{Kind, ReplicaState, State};
use crate::alloc::FrozenAllocations;
use crate::blockmap::FrozenLeaf;
use crate::format::integrity::STAMPS_KEY;
use crate::format::leaf::Births;
use crate::format::lineage::{Origin, Snapshot, Standing};
use crate::format::log::{CHUNK, encode_chunk};
use crate::format::root::{ROOT_KEY, ReplicaRecord, Root, SlotKind, chunk_key, region_key, replica_key};
use crate::meta::{Change, MetaRoom};
use crate::types::LogMark;

struct FrozenReplica {
    slot: u32,
    applied: Option<LogMark>,
    blob: Option<(LogMark, Bytes)>,
    /// Generations of the snapshots that the checkpoint omits.
    retired: Vec<u32>,
}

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
        let origins: HashSet<Origin> = self.replicas.values().filter_map(|rs| rs.map.lineage().origin).collect();
        for rs in self.replicas.values_mut() {
            if (rs.dirty || rs.map.is_dirty()) && !frozen.removed_slots.contains(&rs.slot) {
                let retired = rs.unneeded_snapshots(&origins);
                let births = rs.births(self.budget.is_nearly_short());
                rs.freeze(durable.seq, &retired, &mut frozen.changes);
                rs.map.freeze_leaves(births, &mut frozen.leaves);
                frozen.replicas.push(FrozenReplica {
                    slot: rs.slot,
                    applied: rs.applied,
                    blob: rs.blob.clone(),
                    retired,
                });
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
        self.budget.freeze(self.queue.header_bytes());
        frozen
    }

    /// `room` is the store's usage after the transaction.
    pub(crate) fn checkpoint_durable(&mut self, frozen: Frozen, room: MetaRoom) {
        self.journal.release(frozen.seq);
        self.checkpoints.complete();
        self.alloc.checkpoint_durable(frozen.allocations);
        for slot in frozen.removed_slots {
            let origin = self.replicas.remove(slot).and_then(|rs| rs.map.lineage().origin);
            // This may have been the last clone of a hidden snapshot.
            if let Some(rs) = origin.and_then(|origin| self.replicas.get_mut(origin.slot)) {
                rs.dirty = true;
                self.checkpoints.request();
            }
        }
        for leaf in frozen.leaves {
            if let Some(rs) = self.replicas.get_mut(leaf.slot) {
                rs.map.leaf_stored(leaf);
            }
        }
        for FrozenReplica { slot, applied, blob, retired } in frozen.replicas {
            let Some(rs) = self.replicas.get_mut(slot) else { continue };
            self.checkpoints.request_if(!retired.is_empty());
            retired.into_iter().for_each(|generation| rs.map.retire(generation, self.checkpoints.count()));
            rs.saved_blob = blob;
            // A replay now starts after these.
            rs.skips.retain(|index| Some(*index) > applied.map(|mark| mark.index));
            rs.publish_checkpoint(applied);
        }
        self.checkpoints.request_if(self.leaves.shrink(&mut self.replicas));
        let compactable = self.replicas.values().any(|rs| !rs.kind.is_gone() && rs.map.is_compactable());
        self.checkpoints.request_if(self.budget.checkpoint_durable(room, compactable));
        self.exceeded_limit();
    }
}

impl ReplicaState {
    /// The generations of hidden snapshots that can be removed.
    fn unneeded_snapshots(&self, origins: &HashSet<Origin>) -> Vec<u32> {
        // The blocks of a full rebuild are counted once, at its end, so all of it stays until then.
        if self.kind == Kind::Staging {
            return Vec::new();
        }
        let snapshots = &self.map.lineage().snapshots;
        let hold = snapshots.iter().rfind(|s| s.standing == Standing::Held).map(|s| s.generation);
        let floor = (self.kind != Kind::Live).then(|| self.map.teardown_target()).flatten();
        let unneeded = |s: &&Snapshot| {
            s.standing == Standing::Hidden
                && floor != Some(s.generation)
                && !origins.contains(&Origin { slot: self.slot, generation: s.generation })
                // An export may continue from a hold, and it tells births apart by the list.
                && hold.is_none_or(|hold| hold < s.generation)
        };
        snapshots.iter().filter(unneeded).map(|s| s.generation).collect()
    }

    /// How precisely the checkpoint must store births.
    fn births(&mut self, short_of_metadata: bool) -> Births {
        let lineage = self.map.lineage();
        let settled = self.purged.map(|mark| mark.index).min(self.applied_index());
        let settled = settled.map(|index| self.changes.round_upto(index, short_of_metadata));
        let bookmarks = self.changes.bookmarks.iter().map(|bookmark| lineage.base + bookmark.taken);
        let snapshots = lineage.snapshots.iter().map(|s| s.birth).chain(bookmarks);
        let revived = lineage.revived.iter().map(|revived| revived.birth);
        // Everything below the base belongs to the origin.
        let bounds = snapshots.chain(revived).chain(lineage.base.checked_sub(1));
        Births::new(settled.map_or(0, |index| lineage.base + index), bounds.collect())
    }

    /// Stores the record and the log, without the entries of batches after `seq`.
    fn freeze(&mut self, seq: u64, retired: &[u32], changes: &mut Vec<Change>) {
        let included = self.log.iter().rposition(|entry| entry.seq <= seq).map_or(0, |at| at + 1);
        let bounds = (included > 0).then(|| (self.first, self.first + included as u64 - 1));
        self.freeze_log(bounds, changes);
        let mut dead = Vec::new();
        for entry in self.log.iter().take(included).filter(|entry| entry.has_dead()) {
            let blocks = (0..entry.blocks() as usize).filter(|block| entry.is_dead(*block));
            dead.extend(blocks.map(|block| (entry.stored.mark.index, block as u8)));
        }
        let record = ReplicaRecord {
            kind: match self.kind {
                Kind::Live if self.truncating > 0 => SlotKind::Truncated,
                Kind::Live => SlotKind::Live,
                Kind::Deleted => SlotKind::Deleted,
                Kind::Staging | Kind::Abandoned => SlotKind::Shadow,
            },
            volume: self.volume,
            blocks: self.capacity,
            user: self.user.clone(),
            purged: self.purged,
            applied: self.applied,
            committed: self.committed,
            hard_state: self.hard_state.clone(),
            blob: self.blob.clone(),
            mapped: self.map.mapped(),
            log: bounds,
            dead,
            lineage: self.map.freeze_lineage(retired, changes),
            changes: Some(self.changes.clone()),
            integrity: self.integrity.clone(),
        };
        changes.push(Change::Put(replica_key(self.slot), record.encode()));
        self.dirty = false;
        self.records_since_checkpoint = 0;
        self.blocks_since_checkpoint = 0;
    }

    /// Makes the stored chunks hold the entries `first..=last`.
    fn freeze_log(&mut self, bounds: Option<(u64, u64)>, changes: &mut Vec<Change>) {
        let slot = self.slot;
        if let Some((first, last)) = bounds {
            let dirty_from = self.unstored_from.max(first);
            for chunk in dirty_from / CHUNK..=last / CHUNK {
                let (from, to) = ((chunk * CHUNK).max(first), ((chunk + 1) * CHUNK).min(last + 1));
                if from.max(dirty_from) < to {
                    let entries = (from..to).filter_map(|index| self.entry(index)).map(|entry| &entry.stored);
                    changes.push(Change::Put(chunk_key(slot, chunk), encode_chunk(slot, entries)));
                }
            }
            self.unstored_from = last + 1;
        }
        let chunks = bounds.map(|(first, last)| (first / CHUNK, last / CHUNK));
        if let Some((low, high)) = std::mem::replace(&mut self.stored_chunks, chunks) {
            let obsolete = (low..=high).filter(|chunk| chunks.is_none_or(|(low, high)| !(low..=high).contains(chunk)));
            changes.extend(obsolete.map(|chunk| Change::Delete(chunk_key(slot, chunk))));
        }
    }
}
