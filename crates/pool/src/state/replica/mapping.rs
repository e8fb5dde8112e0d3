//! The transitions of a replica that apply log entries to its map.

use std::ops::RangeInclusive;

use ballast_api::SnapshotId;
use bytes::Bytes;
use tokio::sync::oneshot;

use super::{Kind, ReplicaState};
use crate::error::{PoolError, Result};
use crate::format::batch::{Record, StoredOp};
use crate::format::checksum::{UNKNOWN_CRC, UNKNOWN_HASH};
use crate::format::leaf::{LEAF_BLOCKS, Leaf, MapEntry};
use crate::format::lineage::{Snapshot, Visibility};
use crate::invariant::Invariant;
use crate::state::checkpoints::Checkpoints;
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

/// One leaf's share of an unmap or a rollback.
#[derive(Clone, Copy)]
pub(crate) enum LeafChange<'a> {
    /// Unmaps the part of a range that lies in the leaf.
    Unmap { lba: u64, count: u64 },
    /// Sets the leaf to its contents in a snapshot.
    Restore(&'a Leaf),
}

fn leaves_of(lba: u64, count: u64) -> RangeInclusive<u64> {
    lba / LEAF_BLOCKS..=(lba + count.max(1) - 1) / LEAF_BLOCKS
}

impl ReplicaState {
    /// Applies entries up to `upto`, those in `skip` without effect, as far as that needs no I/O.
    pub(in crate::state) fn apply_resident(
        &mut self,
        upto: u64,
        skip: &[u64],
        frees: &mut Vec<u64>,
        checkpoints: &mut Checkpoints,
    ) -> Result<Applied> {
        for index in self.next_to_apply()..=upto {
            self.check_not_rebuilding()?;
            let missing = || self.gap(index, "Apply only what was appended and not purged");
            let stored = self.entry(index).ok_or_else(missing)?.stored();
            let mark = stored.mark;
            match stored.op {
                _ if skip.contains(&index) => self.skip_entry(index),
                StoredOp::None => {}
                StoredOp::Snapshot(id) => self.map.take_snapshot(id, mark, self.capacity, Visibility::Visible),
                StoredOp::DropSnapshot(id) => {
                    if self.delete_snapshot(id, index) {
                        checkpoints.request();
                    }
                }
                StoredOp::Rollback(id) => {
                    if let Some(snapshot) = self.map.begin_rollback(id) {
                        self.rebuild.rolled_back(index);
                        return Ok(Applied::Rollback { mark, snapshot });
                    }
                }
                StoredOp::Write { lba, ref crcs, .. } => {
                    if let Some(missing) = self.missing(leaves_of(lba, crcs.len() as u64)) {
                        return Ok(missing);
                    }
                    self.map_entry(index, frees);
                }
                StoredOp::Unmap { lba, count } => {
                    let leaves = leaves_of(lba, count);
                    if leaves.end() - leaves.start() >= 4 {
                        return Ok(Applied::LargeUnmap { mark, lba, count });
                    }
                    if let Some(missing) = self.missing(leaves.clone()) {
                        return Ok(missing);
                    }
                    leaves.for_each(|leaf| self.change_leaf(leaf, LeafChange::Unmap { lba, count }, frees));
                }
            }
            self.apply.advance(mark, &self.monitor);
            self.mark_dirty();
        }
        self.validate();
        Ok(Applied::All)
    }

    fn missing(&self, leaves: RangeInclusive<u64>) -> Option<Applied> {
        let missing: Vec<u64> = leaves.filter(|leaf| !self.map.has_leaf(*leaf)).collect();
        (!missing.is_empty()).then_some(Applied::Missing(missing))
    }

    fn map_entry(&mut self, index: u64, frees: &mut Vec<u64>) {
        let Some(entry) = self.entry(index) else { return };
        let (op, blocks) = (entry.stored().op.clone(), entry.blocks());
        self.log.blocks_mapped(blocks, &self.monitor);
        self.map_written(op.blocks(self.map.lineage().base + index), frees);
    }

    /// Maps newly written blocks, and keeps the hashes that are needed. Their leaves must be in memory.
    pub(super) fn map_written(&mut self, blocks: impl Iterator<Item = (u64, MapEntry)>, frees: &mut Vec<u64>) {
        let (mut blocks, mut previous) = (blocks.peekable(), None);
        while let Some((lba, new)) = blocks.next() {
            let neighbours = [previous.replace(new), blocks.peek().map(|(_, next)| *next)];
            self.map_block(lba, new.for_map(self.map.entry(lba).unwrap_or_default(), neighbours), frees);
        }
    }

    /// The blocks of a skipped entry are dead from the start.
    fn skip_entry(&mut self, index: u64) {
        if self.log.skip(index) {
            self.apply.require_record();
        }
        self.apply.skipped(index);
    }

    /// Maps one block. Its leaf must be in memory.
    fn map_block(&mut self, lba: u64, new: MapEntry, frees: &mut Vec<u64>) {
        if let Some(old) = self.map.set(lba, new) {
            self.release(lba, old, frees);
        }
    }

    /// Changes a leaf, which must be in memory.
    pub(in crate::state) fn change_leaf(&mut self, number: u64, change: LeafChange<'_>, frees: &mut Vec<u64>) {
        match change {
            LeafChange::Unmap { lba, count } => {
                for at in lba.max(number * LEAF_BLOCKS)..(lba + count).min((number + 1) * LEAF_BLOCKS) {
                    if self.map.entry(at).is_some_and(|entry| entry.is_some()) {
                        self.map_block(at, MapEntry::default(), frees);
                    }
                }
            }
            LeafChange::Restore(then) => {
                for (lba, entry) in (number * LEAF_BLOCKS..).zip(&then.entries) {
                    if let Some(old) = self.map.restore(lba, *entry) {
                        self.release(lba, old, frees);
                    }
                }
            }
        }
    }

    /// Replaces the blocks of a leaf, which must be in memory, with lost blocks at these addresses. They are
    /// born with the next entry, so no existing snapshot owns them.
    pub(in crate::state) fn lose_leaf(&mut self, number: u64, addresses: &[u64], frees: &mut Vec<u64>) {
        let birth = self.map.lineage().base + self.next_to_apply();
        for (lba, addr) in (number * LEAF_BLOCKS..).zip(addresses) {
            self.map_block(lba, MapEntry::new(*addr, birth, UNKNOWN_CRC).with_hash(UNKNOWN_HASH), frees);
            self.damage.note_damaged(lba, UNKNOWN_CRC);
        }
        self.damage.leaf_lost(number, self.logged_unchanged_since(number));
        self.mark_dirty();
    }

    /// The earliest index from which on the leaf, or what is lost of it, is known to have had its present contents.
    pub(crate) fn leaf_unchanged_since(&self, number: u64, has_lost_blocks: bool) -> u64 {
        let at_loss = self.damage.unchanged_since(number).filter(|_| has_lost_blocks);
        let since = at_loss.unwrap_or_else(|| self.logged_unchanged_since(number));
        since.max(self.changes().rolled_back).max(self.changes().newest)
    }

    fn logged_unchanged_since(&self, number: u64) -> u64 {
        let (blocks, next) = (number * LEAF_BLOCKS..(number + 1) * LEAF_BLOCKS, self.next_to_apply());
        let applied = self.log.entries().rev().map(|entry| entry.stored()).skip_while(|entry| entry.mark.index >= next);
        let unrelated = applied.take_while(|entry| !entry.op.may_change(&blocks));
        unrelated.last().map_or(next, |entry| entry.mark.index).saturating_sub(1)
    }

    /// No map refers to a block any more. It is dead if its entry is in the log, and otherwise free.
    fn release(&mut self, lba: u64, old: MapEntry, frees: &mut Vec<u64>) {
        self.apply.require_record();
        let index = self.map.lineage().index_of(old.birth());
        if !index.is_some_and(|index| self.log.keep_dead(index, lba, old.addr())) {
            frees.push(old.addr());
        }
    }

    /// The births of the blocks that only the head refers to: no snapshot, hold, origin or log entry does.
    /// `None` while no block may move.
    pub(crate) fn movable_births(&self) -> Option<RangeInclusive<u64>> {
        let lineage = self.map.lineage();
        // Blocks that a rollback has revived are still on dead lists.
        let is_changing = self.is_bulk_applying() || !lineage.revived.is_empty();
        if self.kind != Kind::Live || is_changing || self.is_rebuilding() || self.is_installing() {
            return None;
        }
        let unshared = lineage.snapshots.iter().map(|snapshot| snapshot.birth + 1).fold(lineage.base, u64::max);
        Some(unshared..=lineage.base + self.log.purged()?.index)
    }

    /// Points a block at its copy. Returns `false` if it has changed, may not move, or is not in memory.
    pub(in crate::state) fn relocate(&mut self, lba: u64, entry: MapEntry, to: u64) -> bool {
        let is_movable = |now: &MapEntry| self.movable_births().is_some_and(|births| births.contains(&now.birth()));
        let Some(now) = self.map.entry(lba).filter(|now| *now == entry).filter(is_movable) else { return false };
        let released = self.map.set(lba, MapEntry::new(to, now.birth(), now.crc).with_hash(now.hash));
        self.monitor.check(released.is_some(), Invariant::NoDoubleFree, || format!("shared block {lba} was moved"));
        true
    }

    pub(crate) fn discard_snapshots(&mut self, ids: &[SnapshotId]) -> bool {
        if self.is_rebuilding() || self.is_installing() || self.is_bulk_applying() {
            return false;
        }
        let index = self.next_to_apply();
        ids.iter().for_each(|id| _ = self.delete_snapshot(*id, index));
        self.mark_dirty();
        true
    }

    /// Deletes a snapshot as of entry `index`. Returns whether it existed.
    fn delete_snapshot(&mut self, id: SnapshotId, index: u64) -> bool {
        let Some(snapshot) = self.map.lineage().find(id).copied() else { return false };
        let was_visible = self.map.hide_snapshot(id);
        if was_visible {
            self.rebuild.snapshot_deleted(snapshot.mark.index, index);
        }
        was_visible
    }

    pub(crate) fn count_displaced_after(&mut self, id: Option<SnapshotId>) {
        self.map.count_displaced_after(id);
    }

    /// Keeps the caller's state as of the applied entry.
    pub(in crate::state) fn save_blob(&mut self, blob: Bytes) {
        if self.apply.save_blob(blob) {
            self.mark_dirty();
        }
    }

    pub(in crate::state) fn needs_applied_record(&self) -> bool {
        self.apply.needs_record()
    }

    pub(in crate::state) fn require_applied_record(&mut self) {
        self.apply.require_record();
    }

    pub(in crate::state) fn take_applied_record(&mut self) -> Option<Record> {
        self.apply.take_record().map(|(upto, skips)| Record::Applied { slot: self.slot, upto, skips })
    }

    /// Starts the bulk apply of the entry at `mark`. Returns `false` if it is applied already.
    pub(in crate::state) fn begin_bulk_apply(&mut self, mark: LogMark) -> Result<bool> {
        if self.apply.is_bulk() {
            return Err(PoolError::invalid("apply was called while another apply of this replica runs"));
        }
        if self.applied_index() >= Some(mark.index) {
            // The worker of a member that was just stopped has applied it.
            return Ok(false);
        }
        self.check_not_rebuilding()?;
        self.apply.begin_bulk();
        Ok(true)
    }

    /// Completes a bulk apply. Returns the purge that has waited for it.
    pub(in crate::state) fn finish_bulk_apply(&mut self, mark: LogMark) -> Option<LogMark> {
        self.apply.end_bulk();
        self.apply.advance(mark, &self.monitor);
        // A batch may have taken the flag meanwhile, for an earlier index.
        self.apply.require_record();
        self.mark_dirty();
        self.validate();
        self.apply.take_deferred_purge()
    }

    pub(in crate::state) fn abort_bulk_apply(&mut self) {
        self.apply.end_bulk();
    }

    pub(in crate::state) fn await_bulk_apply(&mut self) -> Option<oneshot::Receiver<()>> {
        self.apply.await_bulk()
    }
}
