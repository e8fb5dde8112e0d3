//! The history of a map: its snapshots, and the origin of a clone.
//!
//! ```text
//! generation     0          1         2 (head)
//! leaf 7      version 0 ----------- version 2     snapshot A ended generation 0, B generation 1
//! leaf 9      version 0  version 1 -----------    A shows 7/0 and 9/0, B 7/0 and 9/1, the head 7/2 and 9/1
//! ```
//! Taking a snapshot only ends a generation. The first change to a leaf after that creates a new
//! version. A view shows the newest version up to its own generation; a clone falls back to its origin.
//!
//! Each block records its *birth*: the log index that wrote it plus the map's *base*. The base is 0,
//! or for a clone greater than every birth in its origin. So when a block leaves the head, its birth
//! identifies the owner without reference counts:
//! * before a clone's base: the origin owns it;
//! * no later than the last snapshot: it goes on this generation's *dead list*;
//! * later: nothing else maps it.
//!
//! A dead block is needed while a snapshot exists that was taken between its birth and its death.
//!
//! Snapshots are log entries, so a replay takes and deletes the same ones at the same indices. A
//! deleted snapshot is first *hidden*, and still counts for the rules above. A checkpoint removes it
//! from the list once no clone needs it. This order ensures that a replay frees at least what this
//! process freed, and so never keeps a block that was reused. For the same reason *holds*, the
//! temporary snapshots of readers, are neither logged nor stored.

use std::collections::BTreeMap;
use std::sync::Arc;

use ballast_api::{BlockCount, SnapshotId};

use crate::format::dead::DeadBlock;
use crate::format::leaf::{Leaf, MapEntry};
use crate::format::lineage::{LineageRecord, Origin, Revived, Snapshot, Visibility};
use crate::meta::stored_bytes_for;
use crate::types::{History, SnapshotInfo};

/// When the blocks of a removed snapshot can be collected.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Dropped {
    /// After this many checkpoints, all changes before its removal are stored.
    pub(super) checkpoint: u64,
    /// The log must be purged up to this index, because it still refers to some of the blocks.
    pub(super) purge: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Lineage {
    /// A birth is a log index plus this.
    pub(crate) base: u64,
    /// The latest birth that a full rebuild brought. The log may not be applied that far yet.
    pub(crate) youngest: u64,
    /// The head's generation.
    pub(crate) generation: u32,
    /// Counts the dead list pieces that were ever stored.
    pub(crate) pieces: u64,
    /// Blocks that only snapshots keep.
    pub(crate) held: u64,
    /// Counts the blocks that were kept only for holds since the pool was opened.
    pub(crate) held_for_readers: u64,
    /// Counts the blocks born after `uncounted_upto` that snapshots have kept since the pool was opened.
    pub(crate) displaced: u64,
    pub(crate) uncounted_upto: Option<u64>,
    /// Blocks of the head that belong to the origin.
    pub(crate) inherited: u64,
    pub(crate) origin: Option<Origin>,
    /// In generation order.
    pub(crate) snapshots: Vec<Snapshot>,
    /// Removed snapshots that are not collected yet, by generation.
    pub(crate) dropped: BTreeMap<u32, Dropped>,
    pub(crate) revived: Vec<Revived>,
    /// Generations `from+1..=to` that a rollback skipped while clones needed their snapshots.
    pub(super) aside: Vec<(u32, u32)>,
    /// Dead blocks that are not stored yet, with the generation in which they died.
    pub(crate) dead: Vec<(u32, DeadBlock)>,
    /// Leaves that got a new version, likewise.
    pub(super) touched: Vec<(u32, u64)>,
    /// Those that the latest checkpoint took, which may still be in progress.
    pub(super) storing: Vec<(u32, u64)>,
    /// Versions that snapshots show and that are not stored yet, by leaf number and version.
    pub(crate) past: BTreeMap<(u64, u32), Arc<Leaf>>,
}

impl Lineage {
    pub(super) fn new(record: LineageRecord, checkpoints: u64) -> Self {
        let dropped = Dropped { checkpoint: checkpoints + 1, purge: 0 };
        let (aside, revived) = record.split_revived();
        Self {
            base: record.base,
            generation: record.generation,
            pieces: record.pieces,
            held: record.held,
            inherited: record.inherited,
            origin: record.origin,
            snapshots: record.snapshots,
            dropped: record.dropped.into_iter().map(|generation| (generation, dropped)).collect(),
            revived,
            aside,
            ..Self::default()
        }
    }

    /// A visible or hidden snapshot.
    pub(crate) fn find(&self, id: SnapshotId) -> Option<&Snapshot> {
        self.snapshots.iter().find(|s| s.id == id && s.visibility != Visibility::Held)
    }

    /// The snapshots that users see, oldest first.
    pub(crate) fn visible(&self) -> Vec<SnapshotInfo> {
        let info = |s: &Snapshot| SnapshotInfo {
            id: s.id,
            mark: s.mark,
            birth: s.birth,
            blocks: BlockCount(s.blocks),
            mapped: BlockCount(s.mapped),
        };
        self.snapshots.iter().filter(|s| s.visibility == Visibility::Visible).map(info).collect()
    }

    pub(crate) fn history(&self) -> History {
        History { base: self.base, snapshots: self.visible() }
    }

    /// The last snapshot that ended an earlier generation. It has the latest birth among those.
    pub(crate) fn last_before(&self, generation: u32) -> Option<&Snapshot> {
        self.snapshots[..self.snapshots.partition_point(|s| s.generation < generation)].last()
    }

    /// The newest snapshot that is not a hold.
    fn last_lasting(&self) -> Option<&Snapshot> {
        self.snapshots.iter().rfind(|s| s.visibility != Visibility::Held)
    }

    /// Whether a snapshot shows a block with this birth that died in generation `death`.
    pub(super) fn needs(&self, birth: u64, death: u32) -> bool {
        self.last_before(death).is_some_and(|s| s.birth >= birth)
    }

    /// Whether a snapshot shows a leaf version that was followed by version `next`.
    pub(crate) fn shows(&self, version: u32, next: u32) -> bool {
        self.last_before(next).is_some_and(|s| s.generation >= version)
    }

    /// Whether the newest snapshot may show a leaf version.
    pub(crate) fn last_shows(&self, version: u32) -> bool {
        self.snapshots.last().is_some_and(|s| s.generation >= version)
    }

    /// The generation of the next snapshot after `generation`, or the head's.
    pub(super) fn next_view(&self, generation: u32) -> u32 {
        let later = self.snapshots.partition_point(|s| s.generation <= generation);
        self.snapshots.get(later).map_or(self.generation, |s| s.generation)
    }

    /// Whether the head descends from every snapshot.
    pub(super) fn is_linear(&self) -> bool {
        !self.snapshots.iter().any(|s| self.is_aside(s.generation))
    }

    /// Whether a rollback skipped this generation.
    pub(super) fn is_aside(&self, generation: u32) -> bool {
        self.aside.iter().any(|(from, to)| *from < generation && generation <= *to)
    }

    pub(crate) fn is_inherited(&self, birth: u64) -> bool {
        self.origin.is_some() && birth < self.base
    }

    /// Whether a snapshot or the origin keeps a block after it is overwritten. Holds do not count:
    /// they end with their reader.
    pub(crate) fn is_shared(&self, birth: u64) -> bool {
        self.is_inherited(birth) || self.last_lasting().is_some_and(|s| birth <= s.birth)
    }

    /// The log index of a birth, unless the block is inherited.
    pub(crate) fn index_of(&self, birth: u64) -> Option<u64> {
        birth.checked_sub(self.base)
    }

    /// Accounts for a block that left the head. Returns whether the origin or a snapshot keeps it.
    pub(super) fn keep(&mut self, old: MapEntry, growth: &mut u64) -> bool {
        if self.is_inherited(old.birth()) {
            self.inherited -= 1;
            return true;
        }
        if !self.needs(old.birth(), self.generation) {
            return false;
        }
        self.dead.push((self.generation, DeadBlock { addr: old.addr(), birth: old.birth() }));
        self.held += 1;
        self.displaced += u64::from(Some(old.birth()) > self.uncounted_upto);
        self.held_for_readers += u64::from(self.last_lasting().is_none_or(|s| s.birth < old.birth()));
        *growth += stored_bytes_for(12);
        true
    }
}
