//! Applies log entries to the map, as far as that needs no I/O.

use std::ops::RangeInclusive;

use super::{ReplicaState, State};
use crate::error::{PoolError, Result};
use crate::format::batch::StoredOp;
use crate::format::leaf::{LEAF_BLOCKS, Leaf, MapEntry};
use crate::format::lineage::{Snapshot, Standing};
use crate::types::LogMark;

/// Why applying stopped. The last two are *bulk applies*, which the caller does leaf by leaf.
pub(crate) enum Applied {
    All,
    /// These leaves must be loaded first.
    Missing(Vec<u64>),
    LargeUnmap {
        mark: LogMark,
        lba: u64,
        count: u64,
    },
    Rollback {
        mark: LogMark,
        snapshot: Snapshot,
    },
}

fn leaves_of(lba: u64, count: u64) -> RangeInclusive<u64> {
    lba / LEAF_BLOCKS..=(lba + count.max(1) - 1) / LEAF_BLOCKS
}

impl State {
    /// Applies entries up to `upto`, those in `skip` without effect. Adds the freed blocks to `frees`.
    pub(crate) fn apply_resident(
        &mut self,
        slot: u32,
        upto: u64,
        skip: &[u64],
        frees: &mut Vec<u64>,
    ) -> Result<Applied> {
        let rs = self.replicas.get_mut(slot).ok_or_else(|| PoolError::invalid("no such slot"))?;
        for index in rs.next_to_apply()..=upto {
            rs.check_not_rebuilding()?;
            let entry = rs.entry(index).ok_or_else(|| rs.gap(index, "Apply only what was appended and not purged"))?;
            let mark = entry.stored.mark;
            match entry.stored.op {
                _ if skip.contains(&index) => rs.skip_entry(index),
                StoredOp::None => {}
                StoredOp::Snapshot(id) => rs.map.take_snapshot(id, mark, rs.capacity, Standing::Visible),
                StoredOp::DropSnapshot(id) => {
                    if let Some(snapshot) = rs.map.lineage().find(id).copied()
                        && rs.map.hide_snapshot(id)
                    {
                        rs.changes.snapshot_deleted(snapshot.mark.index, index);
                        self.checkpoints.request();
                    }
                }
                StoredOp::Rollback(id) => {
                    if let Some(snapshot) = rs.map.begin_rollback(id) {
                        rs.changes.rolled_back = index;
                        return Ok(Applied::Rollback { mark, snapshot });
                    }
                }
                StoredOp::Write { lba, ref crcs, .. } => {
                    if let Some(missing) = rs.missing(leaves_of(lba, crcs.len() as u64)) {
                        return Ok(missing);
                    }
                    rs.map_entry(index, frees);
                }
                StoredOp::Unmap { lba, count } => {
                    let leaves = leaves_of(lba, count);
                    if leaves.end() - leaves.start() >= 4 {
                        return Ok(Applied::LargeUnmap { mark, lba, count });
                    }
                    if let Some(missing) = rs.missing(leaves.clone()) {
                        return Ok(missing);
                    }
                    leaves.for_each(|leaf| rs.unmap_in_leaf(leaf, lba, count, frees));
                }
            }
            rs.applied = Some(mark);
            rs.dirty = true;
        }
        Ok(Applied::All)
    }

    /// Accounts for applied entries. The freed blocks are reusable after the next batch.
    pub(crate) fn free_applied(&mut self, slot: u32, frees: Vec<u64>) {
        self.checkpoints.note_change();
        if let Some(rs) = self.replicas.get_mut(slot) {
            self.budget.charge(rs.map.take_growth());
        }
        self.queue_applied_if_needed(slot);
        self.alloc.free_after_apply(frees);
    }

    pub(super) fn queue_applied_if_needed(&mut self, slot: u32) {
        if self.replicas.get(slot).is_some_and(|rs| rs.needs_applied) {
            self.queue.note_applied(slot);
        }
    }

    /// Makes the next batch start with the replica's Applied record.
    pub(crate) fn queue_applied(&mut self, slot: u32) {
        if let Some(rs) = self.replicas.get_mut(slot) {
            rs.needs_applied = true;
            self.queue.note_applied(slot);
        }
    }
}

impl ReplicaState {
    pub(crate) fn next_to_apply(&self) -> u64 {
        self.applied_index().map_or(self.first, |index| index + 1)
    }

    fn missing(&self, leaves: RangeInclusive<u64>) -> Option<Applied> {
        let missing: Vec<u64> = leaves.filter(|leaf| !self.map.has_leaf(*leaf)).collect();
        (!missing.is_empty()).then_some(Applied::Missing(missing))
    }

    fn map_entry(&mut self, index: u64, frees: &mut Vec<u64>) {
        let Some(entry) = self.entry(index) else { return };
        let op = entry.stored.op.clone();
        self.log_only -= entry.blocks();
        self.map_written(op.blocks(self.map.lineage().base + index), frees);
    }

    /// Maps newly written blocks, and keeps the hashes that are needed. Their leaves must be in memory.
    pub(crate) fn map_written(&mut self, blocks: impl Iterator<Item = (u64, MapEntry)>, frees: &mut Vec<u64>) {
        let (mut blocks, mut previous) = (blocks.peekable(), None);
        while let Some((lba, new)) = blocks.next() {
            let neighbours = [previous.replace(new), blocks.peek().map(|(_, next)| *next)];
            self.map_block(lba, new.for_map(self.map.entry(lba).unwrap_or_default(), neighbours), frees);
        }
    }

    /// The blocks of a skipped entry are dead from the start.
    fn skip_entry(&mut self, index: u64) {
        let purged = self.purged.is_some_and(|mark| mark.index >= index);
        if let (false, Some(entry)) = (purged, self.entry_mut(index)) {
            let blocks = entry.blocks();
            (0..blocks as usize).for_each(|block| entry.set_dead(block));
            self.needs_applied |= blocks > 0;
        }
        self.skips.push(index);
    }

    /// Maps one block. Its leaf must be in memory.
    pub(crate) fn map_block(&mut self, lba: u64, new: MapEntry, frees: &mut Vec<u64>) {
        if let Some(old) = self.map.set(lba, new) {
            self.release(lba, old, frees);
        }
    }

    /// Unmaps the part of a range that lies in one leaf, which must be in memory.
    pub(crate) fn unmap_in_leaf(&mut self, leaf: u64, lba: u64, count: u64, frees: &mut Vec<u64>) {
        for at in lba.max(leaf * LEAF_BLOCKS)..(lba + count).min((leaf + 1) * LEAF_BLOCKS) {
            if self.map.entry(at).is_some_and(|entry| entry.is_some()) {
                self.map_block(at, MapEntry::default(), frees);
            }
        }
    }

    /// Sets a leaf, which must be in memory, to its contents in a snapshot.
    pub(crate) fn restore_leaf(&mut self, number: u64, then: &Leaf, frees: &mut Vec<u64>) {
        for (lba, entry) in (number * LEAF_BLOCKS..).zip(&then.entries) {
            if let Some(old) = self.map.restore(lba, *entry) {
                self.release(lba, old, frees);
            }
        }
    }

    /// No map refers to a block any more. It is dead if its entry is in the log, and otherwise free.
    fn release(&mut self, lba: u64, old: MapEntry, frees: &mut Vec<u64>) {
        self.needs_applied = true;
        let purged = self.purged.map(|mark| mark.index);
        if let Some(index) = self.map.lineage().index_of(old.birth()).filter(|index| Some(*index) > purged)
            && let Some(entry) = self.entry_mut(index)
            && let StoredOp::Write { lba: start, extents, .. } = &entry.stored.op
            && let Some(block) = lba.checked_sub(*start)
            && extents.blocks().nth(block as usize) == Some(old.addr())
        {
            entry.set_dead(block as usize);
            self.log_only += 1;
        } else {
            frees.push(old.addr());
        }
    }
}
