//! Taking, deleting, receiving and rolling back to snapshots.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use ballast_api::SnapshotId;

use super::BlockMap;
use super::lineage::Dropped;
use crate::error::{PoolError, Result};
use crate::format::leaf::MapEntry;
use crate::format::lineage::{Revived, Snapshot, Visibility};
use crate::types::{History, LogMark};

impl BlockMap {
    /// Ends the current generation, unless the snapshot exists. `blocks` is the volume's size.
    pub(crate) fn take_snapshot(&mut self, id: SnapshotId, mark: LogMark, blocks: u64, visibility: Visibility) {
        let lineage = &mut self.lineage;
        if visibility != Visibility::Held && lineage.find(id).is_some() {
            return;
        }
        lineage.snapshots.push(Snapshot {
            id,
            generation: lineage.generation,
            birth: lineage.base + mark.index,
            mark,
            blocks,
            mapped: self.mapped,
            inherited: lineage.inherited,
            visibility,
        });
        lineage.generation += 1;
        self.dirty = true;
    }

    /// Deletes a snapshot as far as users are concerned. Returns whether it was visible.
    pub(crate) fn hide_snapshot(&mut self, id: SnapshotId) -> bool {
        let found = self.lineage.snapshots.iter_mut().find(|s| s.id == id && s.visibility == Visibility::Visible);
        let Some(snapshot) = found else { return false };
        snapshot.visibility = Visibility::Hidden;
        self.dirty = true;
        true
    }

    /// Lowers the recorded size of the snapshot that was taken at `mark`.
    pub(crate) fn shrink_snapshot(&mut self, mark: LogMark, blocks: u64) {
        for snapshot in &mut self.lineage.snapshots {
            if snapshot.mark == mark && snapshot.visibility == Visibility::Visible {
                snapshot.blocks = snapshot.blocks.min(blocks);
                self.dirty = true;
            }
        }
    }

    /// Leaves the blocks of this snapshot and of older ones out of [`super::Lineage::displaced`].
    pub(crate) fn count_displaced_after(&mut self, id: Option<SnapshotId>) {
        self.lineage.uncounted_upto = id.and_then(|id| self.lineage.find(id)).map(|snapshot| snapshot.birth);
    }

    /// Hides every snapshot, because the replica is deleted.
    pub(crate) fn hide_snapshots(&mut self) {
        let visible = self.lineage.snapshots.iter_mut().filter(|s| s.visibility == Visibility::Visible);
        visible.for_each(|s| s.visibility = Visibility::Hidden);
    }

    /// Forgets the snapshots of an abandoned rebuild, which nothing else refers to.
    pub(crate) fn forget_snapshots(&mut self) {
        self.lineage.snapshots.clear();
    }

    /// Removes a snapshot or hold from the list and queues it for garbage collection.
    pub(crate) fn retire(&mut self, generation: u32, checkpoints: u64) {
        self.lineage.snapshots.retain(|s| s.generation != generation);
        // A checkpoint in progress may lack the latest changes, so wait for the one after it.
        self.lineage.dropped.insert(generation, Dropped { checkpoint: checkpoints + 2, purge: 0 });
    }

    /// Finds a visible snapshot and hides all later ones. Otherwise a block could die and return, and
    /// its birth and death would no longer identify its owners.
    pub(crate) fn begin_rollback(&mut self, id: SnapshotId) -> Option<Snapshot> {
        let snapshots = &self.lineage.snapshots;
        let target = *snapshots.iter().find(|s| s.id == id && s.visibility == Visibility::Visible)?;
        let later: Vec<SnapshotId> =
            snapshots.iter().filter(|s| s.generation > target.generation).map(|s| s.id).collect();
        for id in later {
            self.hide_snapshot(id);
        }
        Some(target)
    }

    /// Like [`Self::set`], with an entry from a snapshot.
    pub(crate) fn restore(&mut self, lba: u64, entry: MapEntry) -> Option<MapEntry> {
        self.entry(lba).filter(|current| *current != entry)?;
        self.lineage.inherited += u64::from(entry.is_some() && self.lineage.is_inherited(entry.birth()));
        self.set(lba, entry)
    }

    /// All leaves are restored, so the target's blocks that died since are alive again.
    pub(crate) fn finish_rollback(&mut self, target: &Snapshot) {
        let lineage = &mut self.lineage;
        let revived = Revived { from: target.generation, to: lineage.generation, birth: target.birth };
        let before = lineage.dead.len();
        lineage.dead.retain(|(generation, block)| !revived.covers(*generation, block.birth));
        lineage.held -= (before - lineage.dead.len()) as u64;
        lineage.revived.push(revived);
        lineage.aside.push((revived.from, revived.to));
        lineage.generation += 1;
        self.dirty = true;
    }

    /// The leaves in memory that got a version in these generations. The rest are in the stored dead lists.
    pub(crate) fn recently_changed(&self, generations: RangeInclusive<u32>) -> BTreeSet<u64> {
        let touched = self.lineage.touched.iter().chain(&self.lineage.storing).copied();
        let cached = self.leaves.iter().map(|(number, cached)| (cached.version, *number));
        touched.chain(cached).filter(|(at, _)| generations.contains(at)).map(|(_, number)| number).collect()
    }

    /// Adopts the snapshots of a full rebuild's next round, which may add some and omit others.
    /// Returns the generations of its views, the head last.
    pub(crate) fn adopt_history(&mut self, history: &History) -> Result<Vec<u32>> {
        let lineage = &mut self.lineage;
        for snapshot in &mut lineage.snapshots {
            if history.snapshots.iter().all(|info| info.id != snapshot.id) {
                snapshot.visibility = Visibility::Hidden;
            }
        }
        let known: Vec<SnapshotId> = lineage.visible().iter().map(|info| info.id).collect();
        let (old, new) = history.snapshots.split_at(known.len().min(history.snapshots.len()));
        if history.base != lineage.base || !old.iter().map(|info| info.id).eq(known) {
            return Err(PoolError::invalid("the snapshots of a full rebuild differ from those of its previous round"));
        }
        for info in new {
            lineage.snapshots.push(Snapshot {
                id: info.id,
                generation: lineage.generation,
                birth: info.birth,
                mark: info.mark,
                blocks: info.blocks.0,
                mapped: info.mapped.0,
                inherited: 0,
                visibility: Visibility::Visible,
            });
            lineage.generation += 1;
        }
        let visible = lineage.snapshots.iter().filter(|s| s.visibility == Visibility::Visible);
        Ok(visible.map(|s| s.generation).chain([lineage.generation]).collect())
    }

    /// Sets entries as of `generation`, during a full rebuild. Returns the blocks that this frees.
    pub(crate) fn set_in_generation(&mut self, generation: u32, entries: Vec<(u64, MapEntry)>) -> Vec<u64> {
        let births = entries.iter().map(|(_, entry)| entry.birth());
        self.lineage.youngest = births.fold(self.lineage.youngest, u64::max);
        let head = std::mem::replace(&mut self.lineage.generation, generation);
        let freed = entries.into_iter().filter_map(|(lba, entry)| self.set(lba, entry)).map(|old| old.addr()).collect();
        self.lineage.generation = head;
        freed
    }
}
