//! The damage part of a replica: what it has lost, or cannot read.

use std::collections::BTreeMap;

use crate::error::PoolError;
use crate::format::checksum::UNKNOWN_CRC;
use crate::format::integrity::{FORKED, Integrity, LEAF_LOST, LostTail};
use crate::format::leaf::LEAF_BLOCKS;

#[derive(Debug, Default)]
pub(crate) struct DamageState {
    integrity: Integrity,
    /// The error with which a part of the map could not be read. It is not stored, but the first block of a
    /// damaged leaf is in the list of damaged blocks, whose next review finds the error again.
    corrupt_map: Option<String>,
    /// The first entry whose payload may be torn. It is not stored; see [`crate::Replica::doubtful_from`].
    doubtful_from: Option<u64>,
    /// For leaves of lost blocks: the index since which those blocks have not changed. It is not stored.
    unchanged_since: BTreeMap<u64, u64>,
}

impl DamageState {
    /// For a replica that was loaded from a checkpoint.
    pub(super) fn restore(integrity: Integrity) -> Self {
        Self { integrity, ..Self::default() }
    }

    pub(super) fn integrity(&self) -> &Integrity {
        &self.integrity
    }

    pub(super) fn doubtful_from(&self) -> Option<u64> {
        self.doubtful_from
    }

    pub(super) fn doubt(&mut self, from: Option<u64>) {
        self.doubtful_from = from;
    }

    pub(super) fn map_fault(&self) -> Option<String> {
        let diverged = |index| match index {
            FORKED => {
                String::from("it may hold acknowledged writes that the other replicas lack, and is kept unchanged")
            }
            LEAF_LOST => String::from("a part of its block map was damaged, and those blocks are lost here"),
            _ => format!("its block map differs from those of the other replicas at log index {index}"),
        };
        self.corrupt_map.clone().or_else(|| self.integrity.diverged_at.map(diverged))
    }

    /// A rebuild replaces the map and the blocks, but does not make up for a lost tail.
    pub(super) fn inherit_lost_tail(&mut self, old: &Self) {
        self.integrity.lost_tail = old.integrity.lost_tail;
    }

    pub(super) fn lose_tail(&mut self, lost: LostTail) {
        self.integrity.lose_tail(lost);
    }

    pub(super) fn narrow_lost_tail(&mut self, known: LostTail, remaining: Option<LostTail>) {
        if self.integrity.lost_tail == Some(known) {
            self.integrity.lost_tail = remaining;
        }
    }

    pub(super) fn note_damaged(&mut self, lba: u64, crc: u32) {
        self.integrity.note_damaged(lba, crc);
    }

    pub(super) fn forget_damaged(&mut self, lba: u64, crc: u32) {
        self.integrity.damaged.remove(&(lba, crc));
        if crc == UNKNOWN_CRC && lba.is_multiple_of(LEAF_BLOCKS) {
            self.corrupt_map = None;
        }
    }

    pub(super) fn mark_diverged(&mut self, index: u64) {
        // A later verification must not turn a fork into an ordinary failure, which is replaced.
        let rank = |index: u64| (index == FORKED, index == LEAF_LOST);
        if self.integrity.diverged_at.is_none_or(|known| rank(known) <= rank(index)) {
            self.integrity.diverged_at = Some(index);
        }
    }

    /// Returns whether the list of damaged blocks has changed.
    pub(super) fn note_damaged_leaf(&mut self, number: u64, error: &PoolError) -> bool {
        let known = self.integrity.damaged.len();
        self.mark_map_corrupt(error);
        self.note_damaged(number * LEAF_BLOCKS, UNKNOWN_CRC);
        self.integrity.damaged.len() > known
    }

    pub(super) fn unchanged_since(&self, number: u64) -> Option<u64> {
        self.unchanged_since.get(&number).copied()
    }

    /// Lost blocks have replaced a damaged leaf, which had not changed after the entry `unchanged_since`.
    pub(super) fn leaf_lost(&mut self, number: u64, unchanged_since: u64) {
        self.unchanged_since.insert(number, unchanged_since);
        self.corrupt_map = None;
        self.mark_diverged(LEAF_LOST);
    }

    pub(super) fn accept_lost_leaves(&mut self) {
        self.integrity.diverged_at.take_if(|index| *index == LEAF_LOST);
        self.unchanged_since.clear();
    }

    pub(super) fn clear_fork(&mut self) {
        self.integrity.diverged_at.take_if(|index| *index == FORKED);
    }

    pub(super) fn mark_map_corrupt(&mut self, error: &PoolError) {
        self.corrupt_map = Some(error.to_string());
    }
}
