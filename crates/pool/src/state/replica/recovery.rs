//! The transitions of a replica while the pool is opened: loading it, and replaying records onto it.
//!
//! No monitor is attached yet. Whatever is inconsistent comes from the devices, and is an error.

use super::{ApplyState, CheckpointState, DamageState, Entry, Kind, Log, RebuildState, ReplicaState};
use crate::error::{PoolError, Result};
use crate::format::batch::StoredEntry;
use crate::format::changes::Changes;
use crate::format::integrity::LostTail;
use crate::format::lineage::Visibility;
use crate::format::root::{ReplicaRecord, SlotKind};
use crate::planted::PoolBug;
use crate::state::DamagedTails;
use crate::types::LogMark;

/// A log that was never purged starts at index 0 or 1.
const FIRST: u64 = 1;

impl ReplicaState {
    /// Restores a replica from its record and the decoded chunks of its log. `checkpoints` counts the
    /// completed checkpoints.
    pub(in crate::state) fn restore(
        slot: u32,
        record: ReplicaRecord,
        chunks: impl Iterator<Item = Option<Vec<StoredEntry>>>,
        checkpoints: u64,
    ) -> Result<Self> {
        let ReplicaRecord { volume, purged, applied, .. } = record;
        let applied_index = applied.map(|mark| mark.index);
        let changes = record.changes.unwrap_or_else(|| Changes::unknown_until(applied_index.unwrap_or(0)));
        let mut rs = Self {
            kind: match record.kind {
                SlotKind::Live | SlotKind::Truncated => Kind::Live,
                SlotKind::Deleted => Kind::Deleted,
                SlotKind::Shadow => Kind::Abandoned,
            },
            log: Log::restore(purged, record.committed, record.hard_state, record.kind == SlotKind::Truncated),
            apply: ApplyState::at(applied, record.blob.clone()),
            checkpoint: CheckpointState::restore(applied, record.blob, record.log, purged),
            rebuild: RebuildState::restore(changes),
            damage: DamageState::restore(record.integrity),
            ..Self::new(slot, volume, record.blocks, record.user)
        };
        rs.map.load(record.mapped, record.lineage, checkpoints);
        if rs.kind == Kind::Abandoned {
            rs.map.forget_snapshots();
        }
        let Some((first, last)) = record.log else { return Ok(rs) };
        let damaged = |why: &str| PoolError::metadata(format!("the log of volume {volume}"), why);
        for chunk in chunks {
            let chunk = chunk.ok_or_else(|| damaged("a chunk is damaged"))?;
            for stored in chunk.into_iter().filter(|entry| (first..=last).contains(&entry.mark.index)) {
                rs.check_next(stored.mark.index)?;
                rs.log.push(Entry::recovered(stored, 0), &rs.monitor);
            }
        }
        if rs.log.len() != last - first + 1 {
            return Err(damaged("entries are missing"));
        }
        if !rs.log.restore_dead(applied_index, &record.dead) {
            return Err(damaged("a dead block has no entry"));
        }
        rs.log.recovered_last();
        Ok(rs)
    }

    /// Whether the checkpoint includes a truncation that dropped this replayed entry's predecessor.
    pub(in crate::state) fn was_truncated_before(&self, index: u64) -> bool {
        self.log.is_truncating() && (self.check_next(index).is_err() || self.last().is_none() && index > FIRST)
    }

    pub(in crate::state) fn replay_append(&mut self, entry: StoredEntry, seq: u64) {
        self.push(Entry::recovered(entry, seq));
        self.log.recovered_last();
    }

    pub(in crate::state) fn replay_truncate(&mut self, after: Option<u64>, frees: &mut Vec<u64>) {
        self.drop_after(after, frees);
        self.mark_dirty();
        if after.is_none() {
            // From here on the journal has every entry.
            self.log.truncations_replayed();
        }
    }

    pub(in crate::state) fn replay_purge(&mut self, upto: LogMark, frees: &mut Vec<u64>) {
        if !self.log.is_purged(upto.index) {
            self.drop_upto(upto, frees);
        }
    }

    pub(in crate::state) fn replay_commit(&mut self, mark: LogMark) {
        self.log.replay_commit(mark);
        self.mark_dirty();
    }

    /// The replay has changed all leaves for the bulk apply at `mark`.
    pub(in crate::state) fn bulk_apply_replayed(&mut self, mark: LogMark) {
        self.apply.advance(mark, &self.monitor);
    }

    /// The journal already has the Applied record for everything that is applied.
    pub(in crate::state) fn applied_record_replayed(&mut self) {
        self.apply.take_record();
        self.mark_dirty();
    }

    /// Records that the entries from `index` on, whose payload is damaged, may be lost.
    pub(in crate::state) fn record_damaged_tail(&mut self, index: u64, tails: DamagedTails, frees: &mut Vec<u64>) {
        let Some(last) = self.last().filter(|_| self.entry(index).is_some()) else { return };
        let volume = self.volume;
        tracing::warn!(%volume, from = index, to = last.index, "log entries of the last batch are torn or corrupt");
        if tails == DamagedTails::Keep && !PoolBug::ForgottenTail.is_planted() {
            self.damage.doubt(Some(index));
        } else {
            self.drop_after(index.checked_sub(1), frees);
            self.log.uncommit_from(index);
        }
        self.lose_tail(LostTail::Upto(last));
    }

    /// Drops the log and the map without freeing blocks, because the map is unreadable.
    pub(in crate::state) fn give_up(&mut self) {
        self.kind = Kind::Abandoned;
        self.drop_log(&mut Vec::new());
        self.map.discard();
    }

    /// Ends the replay. Returns whether the replica needs a checkpoint soon.
    pub(in crate::state) fn finish_replay(&mut self) -> bool {
        self.apply.waive_record();
        self.log.finish_replay();
        // A checkpoint comes before any new write, so this need not be charged.
        self.map.take_growth();
        let (was_truncating, lineage) = (self.log.truncations_replayed(), self.map.lineage());
        // The clones that needed a hidden snapshot may be gone by now.
        if was_truncating || lineage.snapshots.iter().any(|s| s.visibility == Visibility::Hidden) {
            self.checkpoint.mark_dirty();
        }
        was_truncating || self.kind != Kind::Live || !lineage.dropped.is_empty()
    }
}
