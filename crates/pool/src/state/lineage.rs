//! What a replica's map was before: its snapshots, and the origin of a clone.
//!
//! ```text
//! epoch          0          1         2 = the head's
//! leaf 7      version 0 ----------- version 2       snapshot A ended epoch 0, snapshot B epoch 1
//! leaf 9      version 0  version 1 -----------      A shows 7/0 and 9/0, B 7/0 and 9/1, the head 7/2 and 9/1
//! ```
//! Taking a snapshot ends an epoch and costs nothing else. A leaf that is changed for the first time behind a snapshot gets
//! a new version; a view shows the newest version up to its own epoch, a clone what its origin shows where it has none of its own.
//!
//! Every block knows its birth: the log index that wrote it, plus the volume's *base* (0, or for a clone more than any birth of
//! its origin). So whoever takes a block out of the head knows who else has it, without counting references:
//! * born below the base of a clone: the origin's, nothing to do;
//! * not younger than the last snapshot: in that snapshot; it is noted as *dead* in this epoch;
//! * younger: nobody, it becomes free by the rules of [`super::replica`].
//!
//! A dead block is needed as long as there is a snapshot that was taken between its birth and its death. When a snapshot goes, the
//! dead of the epochs behind it are looked through (`collect.rs`). All that such a look frees is free by a checkpoint.
//!
//! The snapshots of the log are part of what is applied, so a replay makes and drops the same ones at the same places. A snapshot
//! that was dropped becomes *hidden*: for the rule above it still counts. It leaves the list when no clone needs it, and that is done
//! by a checkpoint, whose replay knows the list without it. Only that order keeps a replay from calling a block held that had
//! been used again: a replay may free more than this process did, never less. For the same reason *holds*, snapshots that somebody
//! in this process reads, are neither logged nor stored.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ballast_api::SnapshotId;

use super::replica::{CachedLeaf, ReplicaState};
use crate::collect::Job;
use crate::format::dead::{DeadBlock, DeadPiece, PIECE};
use crate::format::leaf::{Leaf, MapEntry};
use crate::format::lineage::{LineageRecord, Origin, Revived, Snapshot, Standing};
use crate::format::root::dead_key;
use crate::meta::{Change, room_for};
use crate::types::LogMark;

/// A snapshot that is gone, whose blocks are still to be looked through.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Dropped {
    /// Everything that was changed before it went is stored when there have been so many checkpoints.
    pub(crate) checkpoint: u64,
    /// The log still needs some of the blocks: up to this index it must be purged.
    pub(crate) purge: u64,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Lineage {
    /// Births are log indices plus this.
    pub(crate) base: u64,
    /// The youngest birth in the image that this replica was filled with; its log may not be applied so far yet.
    pub(crate) youngest: u64,
    /// The head's.
    pub(crate) epoch: u32,
    /// Pieces of dead blocks that were ever stored.
    pub(crate) pieces: u64,
    /// Blocks that only snapshots hold.
    pub(crate) held: u64,
    /// Of those: how many came to be held, since the pool was opened, for nobody but those who read at the moment. It only grows.
    pub(crate) held_for_readers: u64,
    /// Blocks of the head that are the origin's.
    pub(crate) inherited: u64,
    pub(crate) origin: Option<Origin>,
    /// In the order of their epochs.
    pub(crate) snapshots: Vec<Snapshot>,
    pub(crate) dropped: BTreeMap<u32, Dropped>,
    pub(crate) revived: Vec<Revived>,
    /// Snapshots of these epochs, from+1 to the second, are not what the head came from: it went back to an older one while clones
    /// needed them.
    pub(crate) aside: Vec<(u32, u32)>,
    /// Dead blocks that no checkpoint has stored, with the epochs of their deaths.
    pub(crate) dead: Vec<(u32, DeadBlock)>,
    /// Leaves changed in an epoch for the first time, likewise.
    pub(crate) touched: Vec<(u32, u64)>,
    /// Leaves of which a checkpoint has stored a new version: an older one may become a delta (`versions.rs`).
    pub(crate) outdated: BTreeSet<u64>,
    /// When metadata was scarce at the opening: leaves from here on may have such versions too, of an earlier program or process.
    pub(crate) unlooked: Option<u64>,
    /// Versions of leaves that snapshots show and no checkpoint has stored.
    pub(crate) past: BTreeMap<(u64, u32), Arc<Leaf>>,
    /// A deleted replica: what of it was given back already, down to the snapshot of this epoch.
    pub(crate) stripped: Option<u32>,
    /// What the next checkpoint stores because snapshots need old versions, since somebody asked.
    pub(crate) growth: u64,
    /// Where taking it down goes on.
    pub(crate) cursor: u64,
    /// What is being looked through for blocks that nobody needs any more.
    pub(crate) job: Option<Job>,
    /// How much of that is done, in percent.
    pub(crate) cleared: Option<u8>,
}

/// Who has a block beside the head.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Holder {
    Origin,
    Snapshot,
    Nobody,
}

impl Lineage {
    pub(crate) fn new(record: LineageRecord, checkpoints: u64) -> Self {
        let dropped = Dropped { checkpoint: checkpoints + 1, purge: 0 };
        let (aside, revived) = record.split_revived();
        Self {
            base: record.base,
            epoch: record.epoch,
            pieces: record.pieces,
            held: record.held,
            inherited: record.inherited,
            origin: record.origin,
            snapshots: record.snapshots,
            dropped: record.dropped.into_iter().map(|epoch| (epoch, dropped)).collect(),
            revived,
            aside,
            ..Self::default()
        }
    }

    pub(crate) fn find(&self, id: SnapshotId) -> Option<&Snapshot> {
        self.snapshots.iter().find(|s| s.id == id && s.standing != Standing::Held)
    }

    /// The last snapshot before the epoch that is being written.
    fn last(&self) -> Option<&Snapshot> {
        self.last_before(self.epoch)
    }

    /// The last snapshot that ended an earlier epoch. Births grow with epochs, so it has the youngest blocks of all those.
    fn last_before(&self, epoch: u32) -> Option<&Snapshot> {
        self.snapshots[..self.snapshots.partition_point(|s| s.epoch < epoch)].last()
    }

    /// Whether some snapshot shows a block that was born and died then.
    pub(crate) fn needs(&self, birth: u64, death: u32) -> bool {
        self.last_before(death).is_some_and(|s| s.birth >= birth)
    }

    /// Whether some snapshot shows this version of a leaf; `next`: the one that followed it.
    pub(crate) fn shows(&self, version: u32, next: u32) -> bool {
        self.last_before(next).is_some_and(|s| s.epoch >= version)
    }

    /// Whether the newest snapshot may show a version of a leaf.
    pub(crate) fn last_shows(&self, version: u32) -> bool {
        self.snapshots.last().is_some_and(|s| s.epoch >= version)
    }

    /// The epoch in which the view behind a snapshot ended.
    pub(crate) fn next_view(&self, epoch: u32) -> u32 {
        let later = self.snapshots.partition_point(|s| s.epoch <= epoch);
        self.snapshots.get(later).map_or(self.epoch, |s| s.epoch)
    }

    /// Whether the head is what became of every snapshot in the list.
    pub(crate) fn is_linear(&self) -> bool {
        !self.snapshots.iter().any(|s| self.is_aside(s.epoch))
    }

    /// Whether the head went back behind this snapshot.
    pub(crate) fn is_aside(&self, epoch: u32) -> bool {
        self.aside.iter().any(|(from, to)| *from < epoch && epoch <= *to)
    }

    /// How much of what deleted snapshots left has been looked through, in percent; `None`: there is nothing, or the log, which is purged up
    /// to here, still needs the rest.
    pub(crate) fn clearing(&self, purged: u64) -> Option<u8> {
        let begins = || self.dropped.values().any(|when| when.purge <= purged);
        self.cleared.or_else(|| begins().then_some(0))
    }

    /// A snapshot leaves the list; no other one takes its place in a replay.
    pub(crate) fn retire(&mut self, epoch: u32, checkpoints: u64) {
        self.snapshots.retain(|s| s.epoch != epoch);
        // The one that may be under way has perhaps not seen the latest changes.
        self.dropped.insert(epoch, Dropped { checkpoint: checkpoints + 2, purge: 0 });
    }

    fn holder(&self, birth: u64) -> Holder {
        if self.origin.is_some() && birth < self.base {
            Holder::Origin
        } else if self.last().is_some_and(|s| birth <= s.birth) {
            Holder::Snapshot
        } else {
            Holder::Nobody
        }
    }

    /// Whether a block of this replica's map belongs to its origin.
    pub(crate) fn is_inherited(&self, birth: u64) -> bool {
        self.holder(birth) == Holder::Origin
    }

    /// Whether a snapshot or the origin keeps a block after it is overwritten. Holds do not count:
    /// they end with their reader.
    pub(crate) fn is_shared(&self, birth: u64) -> bool {
        let newest = self.snapshots.iter().rfind(|s| s.standing != Standing::Held);
        self.is_inherited(birth) || newest.is_some_and(|s| birth <= s.birth)
    }

    /// The log index of a birth, if it is one of this log.
    pub(crate) fn index_of(&self, birth: u64) -> Option<u64> {
        birth.checked_sub(self.base)
    }

    /// Gives what is new to the checkpoint; it will not contain the snapshots that end at `without`.
    pub(crate) fn freeze(&mut self, slot: u32, without: &[u32], changes: &mut Vec<Change>) -> LineageRecord {
        let mut dead = std::mem::take(&mut self.dead);
        let mut touched = std::mem::take(&mut self.touched);
        dead.sort_by_key(|(epoch, _)| *epoch);
        touched.sort_unstable();
        touched.dedup();
        self.outdated.extend(touched.iter().map(|(_, leaf)| *leaf));
        let mut pieces: Vec<(u32, DeadPiece)> = Vec::new();
        for blocks in dead.chunk_by(|a, b| a.0 == b.0).flat_map(|epoch| epoch.chunks(PIECE)) {
            let blocks_of = blocks.iter().map(|(_, block)| *block).collect();
            pieces.push((blocks[0].0, DeadPiece { leaves: Vec::new(), blocks: blocks_of }));
        }
        for leaves in touched.chunk_by(|a, b| a.0 == b.0).flat_map(|epoch| epoch.chunks(PIECE)) {
            let numbers: Vec<u64> = leaves.iter().map(|(_, leaf)| *leaf).collect();
            match pieces.iter_mut().find(|(epoch, piece)| *epoch == leaves[0].0 && piece.leaves.is_empty()) {
                Some((_, piece)) => piece.leaves = numbers,
                None => pieces.push((leaves[0].0, DeadPiece { leaves: numbers, blocks: Vec::new() })),
            }
        }
        for (epoch, piece) in pieces {
            changes.push(Change::Put(dead_key(slot, epoch, self.pieces), piece.encode()));
            self.pieces += 1;
        }
        let stored = |s: &&Snapshot| s.standing != Standing::Held && !without.contains(&s.epoch);
        let holds = self.snapshots.iter().filter(|s| s.standing == Standing::Held).map(|s| s.epoch);
        let mut dropped: Vec<u32> = self.dropped.keys().copied().chain(holds).chain(without.iter().copied()).collect();
        dropped.sort_unstable();
        let snapshots: Vec<Snapshot> = self.snapshots.iter().filter(stored).copied().collect();
        self.aside.retain(|(from, to)| self.snapshots.iter().any(|s| *from < s.epoch && s.epoch <= *to));
        LineageRecord {
            base: self.base,
            epoch: self.epoch,
            pieces: self.pieces,
            held: self.held,
            inherited: self.inherited,
            origin: self.origin,
            snapshots,
            dropped,
            revived: self.revived.clone(),
            aside: (0, 0),
        }
        .with_aside(&self.aside)
    }
}

impl ReplicaState {
    /// The map as it is now stays readable. Does nothing when there is this snapshot already.
    pub(crate) fn take_snapshot(&mut self, id: SnapshotId, mark: LogMark, standing: Standing) {
        if standing != Standing::Held && self.lineage.find(id).is_some() {
            return;
        }
        let lineage = &mut self.lineage;
        lineage.snapshots.push(Snapshot {
            id,
            epoch: lineage.epoch,
            birth: lineage.base + mark.index,
            mark,
            blocks: self.capacity,
            mapped: self.mapped,
            inherited: lineage.inherited,
            standing,
        });
        lineage.epoch += 1;
        self.dirty = true;
    }

    /// Nobody asks for this snapshot any more; `false`: there is none.
    pub(crate) fn hide_snapshot(&mut self, id: SnapshotId) -> bool {
        let found = self.lineage.snapshots.iter_mut().find(|s| s.id == id && s.standing == Standing::Visible);
        let Some(snapshot) = found else { return false };
        snapshot.standing = Standing::Hidden;
        self.dirty = true;
        true
    }

    /// The same for all of them: the replica is deleted.
    pub(crate) fn hide_snapshots(&mut self) {
        let visible = self.lineage.snapshots.iter_mut().filter(|s| s.standing == Standing::Visible);
        visible.for_each(|s| s.standing = Standing::Hidden);
    }

    /// Hides what is newer than a snapshot that people see; `None`: there is none. Without that a block could live, die and live
    /// again, and its birth and death would no longer say who has it.
    pub(crate) fn begin_rollback(&mut self, id: SnapshotId) -> Option<Snapshot> {
        let snapshot = *self.lineage.snapshots.iter().find(|s| s.id == id && s.standing == Standing::Visible)?;
        let newer: Vec<SnapshotId> =
            self.lineage.snapshots.iter().filter(|s| s.epoch > snapshot.epoch).map(|s| s.id).collect();
        for id in newer {
            self.hide_snapshot(id);
        }
        Some(snapshot)
    }

    /// What a view of this epoch shows of a leaf, with its version, when that is in memory.
    pub(crate) fn leaf_in_memory(&self, epoch: u32, number: u64) -> Option<(u32, Arc<Leaf>)> {
        if let Some(cached) = self.leaves.get(&number).filter(|cached| cached.version <= epoch) {
            return Some((cached.version, Arc::clone(&cached.leaf)));
        }
        let past = self.lineage.past.range((number, 0)..=(number, epoch)).next_back();
        past.map(|((_, version), leaf)| (*version, Arc::clone(leaf)))
    }

    /// A leaf that is about to change: what snapshots show is put aside.
    pub(crate) fn leaf_to_change(&mut self, number: u64) -> Option<&mut CachedLeaf> {
        let lineage = &mut self.lineage;
        let shown = lineage.last().map(|s| s.epoch);
        let cached = self.leaves.get_mut(&number)?;
        if shown.is_some_and(|shown| cached.version <= shown) {
            if cached.dirty || cached.frozen {
                lineage.past.insert((number, cached.version), Arc::clone(&cached.leaf));
            }
            lineage.growth += room_for(128 + 14 * cached.leaf.present().count());
            cached.version = lineage.epoch;
            lineage.touched.push((lineage.epoch, number));
        } else if lineage.origin.is_some() && !cached.dirty && !cached.frozen {
            // The first leaf of a clone's own, beside that of its origin.
            let is_inherited = cached.leaf.present().all(|(_, entry)| entry.birth() < lineage.base);
            lineage.growth += if is_inherited { room_for(128 + 14 * cached.leaf.present().count()) } else { 0 };
        }
        cached.dirty = true;
        cached.hot = true;
        self.dirty = true;
        Some(cached)
    }

    /// Whether somebody else has a block that left the head; then there is nothing more to do.
    pub(crate) fn others_have(&mut self, old: MapEntry) -> bool {
        let lineage = &mut self.lineage;
        match lineage.holder(old.birth()) {
            Holder::Origin => lineage.inherited -= 1,
            Holder::Snapshot => {
                lineage.dead.push((lineage.epoch, DeadBlock { addr: old.addr(), birth: old.birth() }));
                lineage.held += 1;
                let lasting = lineage.snapshots.iter().rev().find(|s| s.standing != Standing::Held);
                lineage.held_for_readers += u64::from(lasting.is_none_or(|lasting| lasting.birth < old.birth()));
                lineage.growth += room_for(12);
            }
            Holder::Nobody => return false,
        }
        true
    }

    /// Makes a leaf, which is in memory, what it was in a snapshot.
    pub(crate) fn restore_leaf(&mut self, number: u64, then: &Leaf, frees: &mut Vec<u64>) {
        for (at, new) in then.entries.iter().enumerate() {
            let now = self.leaves.get(&number).map(|cached| cached.leaf.entries[at]);
            if now.is_some_and(|now| now != *new) {
                self.lineage.inherited += u64::from(new.is_some() && self.lineage.is_inherited(new.birth()));
                self.map_block(number * crate::format::leaf::LEAF_BLOCKS + at as u64, *new, frees);
            }
        }
    }

    /// All leaves are what they were in a snapshot: what had died since lives again.
    pub(crate) fn revive(&mut self, since: &Snapshot) {
        let lineage = &mut self.lineage;
        let back = Revived { from: since.epoch, to: lineage.epoch, birth: since.birth };
        let before = lineage.dead.len();
        lineage.dead.retain(|(epoch, block)| !back.covers(*epoch, block.birth));
        lineage.held -= (before - lineage.dead.len()) as u64;
        lineage.revived.push(back);
        lineage.aside.push((back.from, back.to));
        lineage.epoch += 1;
        self.dirty = true;
    }
}

impl Revived {
    pub(crate) fn covers(&self, death: u32, birth: u64) -> bool {
        self.from < death && death <= self.to && birth <= self.birth
    }
}

#[cfg(test)]
mod tests {
    use ballast_api::VolumeId;

    use super::*;
    use crate::format::lineage::Origin;
    use crate::state::replica::Kind;

    #[test]
    fn the_first_change_of_an_inherited_leaf_makes_the_metadata_grow() {
        let mut rs = ReplicaState::new(2, Kind::Live, VolumeId::from_bytes([2; 16]), 1024, bytes::Bytes::new());
        rs.lineage.origin = Some(Origin { slot: 1, epoch: 0 });
        rs.lineage.base = 100;
        let mut leaf = Leaf::default();
        leaf.entries[..300].fill(MapEntry::new(7, 50, 0));
        let leaf = Arc::new(leaf);
        rs.leaves.insert(0, CachedLeaf { leaf, version: 0, dirty: false, frozen: false, hot: false });
        let cached = rs.leaf_to_change(0).unwrap();
        Arc::make_mut(&mut cached.leaf).entries[0] = MapEntry::new(8, 101, 0);
        let growth = std::mem::take(&mut rs.lineage.growth);
        assert!(growth > 300 * 14, "{growth}");
        // Now it has one of its own, also when that is stored.
        rs.leaf_to_change(0).unwrap().dirty = false;
        rs.leaf_to_change(0).unwrap();
        assert_eq!(rs.lineage.growth, 0);
    }
}
