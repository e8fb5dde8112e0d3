//! The damage part of a replica: what it has lost, or cannot read.

use crate::error::PoolError;
use crate::format::integrity::{FORKED, Integrity, LostTail};

#[derive(Debug, Default)]
pub(crate) struct DamageState {
    integrity: Integrity,
    /// The error with which a part of the map could not be read. It is not stored.
    corrupt_map: Option<String>,
}

impl DamageState {
    /// For a replica that was loaded from a checkpoint.
    pub(super) fn restore(integrity: Integrity) -> Self {
        Self { integrity, corrupt_map: None }
    }

    pub(super) fn integrity(&self) -> &Integrity {
        &self.integrity
    }

    pub(super) fn map_fault(&self) -> Option<String> {
        let diverged = |index| match index {
            FORKED => {
                String::from("it may hold acknowledged writes that the other replicas lack, and is kept unchanged")
            }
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
    }

    pub(super) fn mark_diverged(&mut self, index: u64) {
        // A later verification must not turn a fork into an ordinary failure, which is replaced.
        if self.integrity.diverged_at != Some(FORKED) {
            self.integrity.diverged_at = Some(index);
        }
    }

    pub(super) fn clear_fork(&mut self) {
        self.integrity.diverged_at.take_if(|index| *index == FORKED);
    }

    pub(super) fn mark_map_corrupt(&mut self, error: &PoolError) {
        self.corrupt_map = Some(error.to_string());
    }
}
