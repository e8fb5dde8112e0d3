//! The transitions of a replica at the start and the end of a checkpoint.

use std::collections::HashSet;

use super::{Blob, Kind, ReplicaState};
use crate::blockmap::FrozenLeaf;
use crate::format::leaf::Births;
use crate::format::lineage::{Origin, Snapshot, Visibility};
use crate::format::log::encode_chunk;
use crate::format::root::{ReplicaRecord, SlotKind, chunk_key, replica_key};
use crate::meta::Change;
use crate::types::LogMark;

/// A replica's share of the checkpoint in progress.
pub(crate) struct FrozenReplica {
    slot: u32,
    applied: Option<LogMark>,
    blob: Option<Blob>,
    /// Generations of the snapshots that the checkpoint omits.
    retired: Vec<u32>,
}

impl FrozenReplica {
    pub(in crate::state) fn slot(&self) -> u32 {
        self.slot
    }

    pub(in crate::state) fn retires_snapshots(&self) -> bool {
        !self.retired.is_empty()
    }
}

impl ReplicaState {
    pub(in crate::state) fn is_dirty(&self) -> bool {
        self.checkpoint.is_dirty() || self.map.is_dirty()
    }

    /// Adds the record, the log and the leaves to a checkpoint, without the entries of batches after `seq`.
    /// `origins` are the snapshots that clones use.
    pub(in crate::state) fn freeze(
        &mut self,
        seq: u64,
        origins: &HashSet<Origin>,
        short_of_metadata: bool,
        changes: &mut Vec<Change>,
        leaves: &mut Vec<FrozenLeaf>,
    ) -> FrozenReplica {
        self.validate();
        if cfg!(debug_assertions) {
            self.log.audit(self.applied_index(), &self.monitor);
        }
        let (retired, births) = (self.unneeded_snapshots(origins), self.births(short_of_metadata));
        let included = self.log.entries().rposition(|entry| entry.is_written_by(seq)).map_or(0, |at| at + 1);
        let first = self.log.indices().start;
        let bounds = (included > 0).then(|| (first, first + included as u64 - 1));
        self.freeze_log(bounds, changes);
        let mut dead = Vec::new();
        for entry in self.log.entries().take(included).filter(|entry| entry.has_dead()) {
            let blocks = (0..entry.blocks() as usize).filter(|block| entry.is_dead(*block));
            dead.extend(blocks.map(|block| (entry.index(), block as u8)));
        }
        let record = ReplicaRecord {
            kind: match self.kind {
                Kind::Live if self.log.is_truncating() => SlotKind::Truncated,
                Kind::Live => SlotKind::Live,
                Kind::Deleted => SlotKind::Deleted,
                Kind::Staging | Kind::Abandoned => SlotKind::Shadow,
            },
            volume: self.volume,
            blocks: self.capacity,
            user: self.user.clone(),
            purged: self.log.purged(),
            applied: self.applied(),
            committed: self.log.committed(),
            hard_state: self.log.hard_state().cloned(),
            blob: self.blob().cloned(),
            mapped: self.map.mapped(),
            log: bounds,
            dead,
            lineage: self.map.freeze_lineage(&retired, changes),
            changes: Some(self.changes().clone()),
            integrity: self.integrity().clone(),
        };
        changes.push(Change::Put(replica_key(self.slot), record.encode()));
        self.map.freeze_leaves(births, leaves);
        FrozenReplica { slot: self.slot, applied: record.applied, blob: record.blob, retired }
    }

    /// `checkpoints` counts the completed checkpoints, including this one.
    pub(in crate::state) fn checkpoint_durable(&mut self, frozen: FrozenReplica, checkpoints: u64) {
        frozen.retired.into_iter().for_each(|generation| self.map.retire(generation, checkpoints));
        self.map.lineage_stored();
        self.apply.checkpoint_durable(frozen.applied);
        self.checkpoint.complete(frozen.applied, frozen.blob);
        self.validate();
    }

    /// The generations of hidden snapshots that can be removed.
    fn unneeded_snapshots(&self, origins: &HashSet<Origin>) -> Vec<u32> {
        // The blocks of a full rebuild are counted once, at its end, so all of it stays until then.
        if self.kind == Kind::Staging {
            return Vec::new();
        }
        let snapshots = &self.map.lineage().snapshots;
        let hold = snapshots.iter().rfind(|s| s.visibility == Visibility::Held).map(|s| s.generation);
        let floor = (self.kind != Kind::Live).then(|| self.map.teardown_target()).flatten();
        let unneeded = |s: &&Snapshot| {
            s.visibility == Visibility::Hidden
                && floor != Some(s.generation)
                && !origins.contains(&Origin { slot: self.slot, generation: s.generation })
                // An export may continue from a hold, and it tells births apart by the list.
                && hold.is_none_or(|hold| hold < s.generation)
        };
        snapshots.iter().filter(unneeded).map(|s| s.generation).collect()
    }

    /// How precisely the checkpoint must store births.
    fn births(&mut self, short_of_metadata: bool) -> Births {
        let settled = self.log.purged().map(|mark| mark.index).min(self.applied_index());
        let settled = settled.map(|index| self.rebuild.round_births(index, short_of_metadata));
        let lineage = self.map.lineage();
        let bookmarks = self.changes().bookmarks.iter().map(|bookmark| lineage.base + bookmark.taken);
        let snapshots = lineage.snapshots.iter().map(|s| s.birth).chain(bookmarks);
        let revived = lineage.revived.iter().map(|revived| revived.birth);
        // Everything below the base belongs to the origin.
        let bounds = snapshots.chain(revived).chain(lineage.base.checked_sub(1));
        Births::new(settled.map_or(0, |index| lineage.base + index), bounds.collect())
    }

    /// Makes the stored chunks hold the entries `first..=last`.
    fn freeze_log(&mut self, bounds: Option<(u64, u64)>, changes: &mut Vec<Change>) {
        let (slot, plan) = (self.slot, self.checkpoint.freeze(bounds));
        for (chunk, indices) in plan.write {
            let entries = indices.filter_map(|index| self.entry(index)).map(|entry| entry.stored());
            changes.push(Change::Put(chunk_key(slot, chunk), encode_chunk(slot, entries)));
        }
        changes.extend(plan.delete.into_iter().map(|chunk| Change::Delete(chunk_key(slot, chunk))));
    }
}
