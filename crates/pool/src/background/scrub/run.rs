//! Drives a scrub: each leaf and log entry in turn, and then the metadata store.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ballast_api::Lba;

use super::Scrubber;
use super::state::{Damage, Position, Target, now};
use crate::error::{PoolError, Result};
use crate::format::scrub::{Round, SCRUB_KEY, ScrubRecord};
use crate::format::{BLOCK, split_block};
use crate::meta::Change;
use crate::replica::damaged_leaves;

/// How long the end of a round waits for the repair of its damaged leaves, and how often it reads them again.
const LEAF_REPAIR_TIMEOUT: Duration = Duration::from_secs(10);
const LEAF_REPAIR_POLL: Duration = Duration::from_millis(500);
/// Further damaged leaves of a round count as not repaired.
const MAX_DAMAGED_LEAVES: usize = 1024;

impl Scrubber<'_> {
    /// The scrub thread.
    pub(crate) fn run(&self) {
        while self.scrub.wait_for_work(self.engine.id, || self.engine.state().replicas().next_slot()) {
            match self.step() {
                Ok(_) => {}
                Err(PoolError::Closed | PoolError::Fenced { .. }) => return,
                Err(error) => {
                    // The store has failed, and the next checkpoint will fault the pool.
                    tracing::error!(%error, "the scrub cannot continue until the pool is restarted");
                    return self.scrub.close();
                }
            }
        }
    }

    /// Saves the scrub's record if that is due, or with `force` if it has changed. A failure faults the
    /// pool, because the store's state is then unknown.
    pub(crate) fn save(&self, force: bool) -> Result<()> {
        let Some(record) = self.scrub.take_unsaved(force) else { return Ok(()) };
        let saved = self.engine.meta.commit(vec![Change::Put(SCRUB_KEY.to_vec(), record.encode())]);
        if let Err(error) = &saved {
            self.engine.fault(&format!("the scrub's position could not be saved: {error}"));
        }
        saved
    }

    /// Verifies one leaf, or rechecks the last leaf's damaged blocks. Returns `false` if no scrub is
    /// running.
    pub(crate) fn step(&self) -> Result<bool> {
        self.save(false)?;
        let Some(at) = self.scrub.position() else { return Ok(false) };
        let (unrepaired_blocks, checked) = {
            let state = self.scrub.state();
            (state.unrepaired.clone(), state.leaf_blocks)
        };
        if !unrepaired_blocks.is_empty() {
            self.scrub.wait_for_repairs(at.run);
            let damaged = unrepaired_blocks.len() as u64;
            let left = self.still_damaged(at.slot, at.leaf, unrepaired_blocks)?.len() as u64;
            self.scrub.leaf_done(at, |round| {
                round.checked += checked;
                round.damaged += damaged;
                round.repaired += damaged - left;
            });
            return Ok(true);
        }
        let Some((slot, leaf)) = self.next_position(at.slot, at.leaf, at.end)? else {
            if self.scrub_store(at)? {
                self.count_repaired_leaves(at);
                self.finish(at);
            }
            return self.save(true).map(|()| true);
        };
        let at = Position { slot, leaf, ..at };
        match self.check_leaf(at) {
            Ok(None) => {}
            Ok(Some((checked, damaged))) if damaged.is_empty() => {
                self.scrub.leaf_done(at, |round| round.checked += checked);
            }
            Ok(Some((checked, damaged))) => self.report_damage(at, checked, damaged),
            Err(error @ PoolError::BadMetadata { .. }) => {
                tracing::error!(%error, "a part of a volume's map cannot be read; its blocks are not scrubbed");
                self.scrub.leaf_done(at, |round| round.damaged += 1);
                let mut state = self.scrub.state();
                if state.run == at.run && state.damaged_leaves.len() < MAX_DAMAGED_LEAVES {
                    state.damaged_leaves.push((at.slot, at.leaf));
                }
            }
            Err(error) => return Err(error),
        }
        Ok(true)
    }

    /// Reads the damaged leaves of the round again, until all are repaired or the time is up.
    fn count_repaired_leaves(&self, at: Position) {
        let deadline = Instant::now() + LEAF_REPAIR_TIMEOUT;
        loop {
            let mut left = self.scrub.state().damaged_leaves.clone();
            let before = left.len();
            left.retain(|&(slot, leaf)| {
                !matches!(self.check_leaf(Position { slot, leaf, ..at }), Ok(Some((_, damaged))) if damaged.is_empty())
            });
            let (repaired, is_done) = ((before - left.len()) as u64, left.is_empty());
            let mut state = self.scrub.state();
            if state.run == at.run
                && let Some(round) = &mut state.record.round
            {
                round.repaired += repaired;
                state.damaged_leaves = left;
            }
            drop(state);
            if is_done || Instant::now() >= deadline || !self.scrub.pause_for_repairs(at.run, LEAF_REPAIR_POLL) {
                return;
            }
        }
    }

    /// Verifies the pages of the metadata store, about 0.2 % of the pool. Returns `false` if the scrub
    /// was paused or cancelled; it then restarts at the first page.
    fn scrub_store(&self, at: Position) -> Result<bool> {
        let (mut from, mut lost) = (Vec::new(), 0);
        loop {
            let found = self.engine.meta.scrub(&from)?;
            // Lost leaves that are not in memory were counted when their blocks could not be verified.
            lost += found.lost.iter().filter(|key| !matches!(key.first(), Some(b'L' | b'O'))).count() as u64;
            let repaired = found.repaired + damaged_leaves::restore_from_memory(self.engine, &found.lost)?;
            let mut state = self.scrub.state();
            if state.run == at.run
                && let Some(round) = &mut state.record.round
            {
                round.damaged += repaired + if found.next.is_none() { lost } else { 0 };
                round.repaired += repaired;
            }
            drop(state);
            let Some(next) = found.next else { return Ok(true) };
            let bytes = found.pages * BLOCK * self.engine.devices[0].copies() as u64;
            if !self.scrub.pace(at.run, bytes, || self.engine.devices[0].in_flight.any()) {
                return Ok(false);
            }
            from = next;
        }
    }

    /// Logs each damaged block, and repairs it locally or reports it to the subscriber.
    fn report_damage(&self, at: Position, checked: u64, damaged: Vec<Target>) {
        let users = self.engine.state().replicas().users_of(at.slot);
        let Some((_, volume)) = users.first().copied() else {
            // Deleted meanwhile.
            return self.scrub.leaf_done(at, |round| round.checked += checked);
        };
        let (repairer, batch) = {
            let mut state = self.scrub.state();
            if state.run != at.run {
                return;
            }
            let Some(round) = &mut state.record.round else { return };
            (round.slot, round.leaf) = (at.slot, at.leaf);
            state.unrepaired.clone_from(&damaged);
            state.leaf_blocks = checked;
            state.batch += 1;
            state.open_reports = damaged.len();
            state.progress = Instant::now();
            (state.repairer.clone(), state.batch)
        };
        for target in damaged {
            let (number, block) = split_block(target.entry.addr());
            let device = self.engine.devices[number].name.clone();
            self.engine.devices[number].bad_blocks.note(&device);
            tracing::warn!(device, block, %volume, lba = target.lba, "the scrub found a damaged block");
            let (lba, crc) = (Lba(target.lba), target.entry.crc);
            let damage = Damage { volume, lba, crc, device, block, scrub: Arc::clone(self.scrub), batch };
            if users.iter().any(|(slot, _)| self.repair_locally(*slot, &target)) {
                tracing::info!(%volume, lba = target.lba, "the damaged block was repaired from a good copy on this machine");
            } else if let Some(repairer) = &repairer {
                // If the channel is full or closed, the report is dropped and the block counts as
                // unrepaired.
                drop(repairer.try_send(damage));
            }
        }
    }

    fn finish(&self, at: Position) {
        let mut state = self.scrub.state();
        let Some(round) = state.record.round.filter(|_| state.run == at.run) else { return };
        let finished = now();
        state.record = ScrubRecord { since: finished, round: None, paused: false, last: Some((round, finished)) };
        state.changed();
        drop(state);
        let Round { checked, damaged, repaired, .. } = round;
        let unrepaired = damaged - repaired;
        if unrepaired > 0 {
            tracing::error!(checked, damaged, unrepaired, "scrub complete; damaged blocks remain");
        } else {
            tracing::info!(checked, damaged, "scrub complete");
        }
    }
}
