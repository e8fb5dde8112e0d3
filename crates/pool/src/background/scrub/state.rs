//! A scrub's position, schedule and rate limit.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use ballast_api::pacing::BytePacer;
use ballast_api::{Lba, PoolId, VolumeId};
use tokio::sync::mpsc;

use crate::format::leaf::MapEntry;
use crate::format::scrub::{Round, SCRUB_KEY, ScrubRecord};
use crate::meta::MetaStore;
use crate::types::OpenOptions;

/// How often the position is saved.
const SAVE_EVERY: Duration = Duration::from_secs(60);
/// How long the scrub waits for repairs if none of them finishes.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The longest sleep between checks of the schedule. The clock may be set, or the machine suspended.
const MAX_SLEEP: Duration = Duration::from_secs(3600);

/// A block that a scrub found damaged. The subscriber reads it from another replica, calls
/// [`Replica::repair_block`](crate::Replica::repair_block), and drops this report. The scrub then
/// verifies the block again.
#[derive(Debug)]
pub struct Damage {
    /// The volume.
    pub volume: VolumeId,
    /// The block's address in the volume.
    pub lba: Lba,
    /// The expected checksum.
    pub crc: u32,
    /// The name of the block's device.
    pub device: String,
    /// The block on the device.
    pub block: u64,
    pub(super) scrub: Arc<Scrub>,
    pub(super) batch: u64,
}

impl Drop for Damage {
    fn drop(&mut self) {
        let mut state = self.scrub.state();
        if state.batch == self.batch {
            state.open_reports -= 1;
            state.progress = Instant::now();
            self.scrub.wake.notify_all();
        }
    }
}

/// The state that the pool's handles, the scrub thread and damage reports share.
#[derive(Debug)]
pub(crate) struct Scrub {
    pub(super) state: Mutex<State>,
    pub(super) wake: Condvar,
    pub(super) manual: bool,
}

#[derive(Debug)]
pub(super) struct State {
    pub(super) record: ScrubRecord,
    /// The store has an older record.
    pub(super) unsaved: bool,
    /// When the record was last saved; `None` if it should be saved immediately.
    pub(super) saved: Option<Instant>,
    pub(super) closed: bool,
    /// Counts starts, pauses and cancellations. Results from an earlier run are discarded.
    pub(super) run: u64,
    /// Bytes per second; 0 is no limit.
    pub(super) limit: u64,
    pub(super) every: Duration,
    pacer: BytePacer,
    /// Until this time the scrub reads even if the device is busy.
    pub(super) share: Instant,
    /// When the scrub started or resumed, and how many blocks it had verified by then.
    pub(super) measured: (Instant, u64),
    /// Damaged blocks of the current leaf, which may be under repair.
    pub(super) unrepaired: Vec<Target>,
    /// The number of blocks in that leaf.
    pub(super) leaf_blocks: u64,
    /// The slots and numbers of the first leaves that this round could not read. Another replica may yet repair them.
    pub(super) damaged_leaves: Vec<(u32, u64)>,
    pub(super) repairer: Option<mpsc::Sender<Damage>>,
    /// The number of the current batch of damage reports, and how many of those are not dropped yet.
    pub(super) batch: u64,
    pub(super) open_reports: usize,
    /// When a report was last dropped.
    pub(super) progress: Instant,
}

/// A block to verify, and its checksums.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Target {
    pub(super) lba: u64,
    pub(super) entry: MapEntry,
}

/// The leaf or log entry that a run of the scrub has reached. It ends before slot `end`.
#[derive(Clone, Copy)]
pub(super) struct Position {
    pub(super) run: u64,
    pub(super) slot: u32,
    pub(super) leaf: u64,
    pub(super) end: u32,
}

pub(super) fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

impl State {
    pub(super) fn is_running(&self) -> bool {
        self.record.round.is_some() && !self.record.paused && !self.closed
    }

    /// Begins to measure the rate.
    pub(super) fn measure(&mut self) {
        self.measured = (Instant::now(), self.record.round.map_or(0, |round| round.checked));
        self.pacer = BytePacer::default();
    }

    pub(super) fn begin(&mut self, end: u32) {
        self.record.round = Some(Round { started: now(), end, ..Round::default() });
        self.record.paused = false;
        self.damaged_leaves.clear();
        self.changed();
    }

    /// Starts a new run after a command, and makes the record due for saving.
    pub(super) fn changed(&mut self) {
        self.run += 1;
        self.unrepaired.clear();
        self.measure();
        self.unsaved = true;
        self.saved = None;
    }

    pub(super) fn must_be_saved(&self) -> bool {
        self.unsaved && self.saved.is_none_or(|saved| saved.elapsed() >= SAVE_EVERY)
    }
}

impl Scrub {
    /// Loads the scrub's record from the store.
    pub(crate) fn load(meta: &dyn MetaStore, options: &OpenOptions) -> Arc<Self> {
        let stored = meta.get(SCRUB_KEY).ok().flatten().as_deref().and_then(ScrubRecord::decode);
        let moment = Instant::now();
        let mut state = State {
            record: stored.unwrap_or_default(),
            unsaved: false,
            saved: Some(moment),
            closed: false,
            run: 0,
            limit: options.scrub_rate,
            every: options.scrub_every,
            pacer: BytePacer::default(),
            share: moment,
            measured: (moment, 0),
            unrepaired: Vec::new(),
            leaf_blocks: 0,
            damaged_leaves: Vec::new(),
            repairer: None,
            batch: 0,
            open_reports: 0,
            progress: moment,
        };
        // The schedule of a pool that was never scrubbed counts from its first opening.
        if !options.manual && state.record.since == 0 {
            state.record.since = now();
            state.unsaved = true;
        }
        state.measure();
        Arc::new(Self { state: Mutex::new(state), wake: Condvar::new(), manual: options.manual })
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stops the thread, and closes the channel of damage reports.
    pub(crate) fn close(&self) {
        let repairer = {
            let mut state = self.state();
            state.closed = true;
            state.repairer.take()
        };
        drop(repairer);
        self.wake.notify_all();
    }

    /// Returns the record if it is due for saving, and marks it as saved.
    pub(super) fn take_unsaved(&self, force: bool) -> Option<ScrubRecord> {
        let mut state = self.state();
        let due = state.must_be_saved() || (force && state.unsaved);
        if !due {
            return None;
        }
        state.unsaved = false;
        state.saved = Some(Instant::now());
        Some(state.record)
    }

    pub(super) fn position(&self) -> Option<Position> {
        let state = self.state();
        let round = state.record.round.filter(|_| state.is_running())?;
        Some(Position { run: state.run, slot: round.slot, leaf: round.leaf, end: round.end })
    }

    /// Waits until there is work. Returns `false` if the pool is closing. `end` returns the next unused
    /// slot.
    pub(super) fn wait_for_work(&self, pool: PoolId, end: impl Fn() -> u32) -> bool {
        loop {
            // Before taking this lock, because `end` takes the pool's.
            let end = end();
            let mut state = self.state();
            if state.closed {
                return false;
            }
            if state.is_running() || state.must_be_saved() {
                return true;
            }
            let mut wait = if state.unsaved { SAVE_EVERY } else { MAX_SLEEP };
            if state.record.round.is_none() && !state.every.is_zero() {
                let due = state.record.since.saturating_add(spread(state.every, pool).as_secs());
                match due.saturating_sub(now()) {
                    0 => {
                        state.begin(end);
                        tracing::info!(%pool, "scheduled scrub started");
                        return true;
                    }
                    left => wait = wait.min(Duration::from_secs(left)),
                }
            } else if !state.unsaved {
                drop(self.wake.wait(state).unwrap_or_else(PoisonError::into_inner));
                continue;
            }
            drop(self.wake.wait_timeout(state, wait).unwrap_or_else(PoisonError::into_inner));
        }
    }

    /// Waits until the rate limit and other I/O allow a read of `bytes`. Returns `false` if the scrub
    /// was paused or cancelled meanwhile.
    pub(super) fn pace(&self, run: u64, bytes: u64, busy: impl Fn() -> bool) -> bool {
        /// On a busy device, the scrub yields `TURNS` times for `TURN`, and then reads for `SHARE`
        /// regardless.
        const TURNS: u32 = 10;
        const TURN: Duration = Duration::from_millis(5);
        const SHARE: Duration = Duration::from_millis(20);
        let mut state = self.state();
        if self.manual {
            return state.run == run;
        }
        let mut turns = 0;
        loop {
            if state.run != run || !state.is_running() {
                return false;
            }
            let now = Instant::now();
            let delay = state.pacer.delay(now);
            let wait = if !delay.is_zero() {
                delay
            } else if now >= state.share && turns < TURNS && busy() {
                turns += 1;
                TURN
            } else {
                if turns == TURNS {
                    state.share = now + SHARE;
                }
                let limit = state.limit;
                state.pacer.charge(now, bytes, limit);
                return true;
            };
            state = self.wake.wait_timeout(state, wait).unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    /// Waits until all repairs of the last leaf have ended, or have stalled.
    pub(super) fn wait_for_repairs(&self, run: u64) {
        let mut state = self.state();
        while !self.manual && state.open_reports > 0 && state.run == run && state.is_running() {
            let left = TIMEOUT.saturating_sub(state.progress.elapsed());
            if left.is_zero() || state.repairer.as_ref().is_none_or(mpsc::Sender::is_closed) {
                return;
            }
            state = self.wake.wait_timeout(state, left).unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    /// Sleeps while a subscriber may be repairing leaves. Returns `false` if there is no point in that.
    pub(super) fn pause_for_repairs(&self, run: u64, pause: Duration) -> bool {
        let state = self.state();
        let has_repairer = state.repairer.as_ref().is_some_and(|repairer| !repairer.is_closed());
        let waits = !self.manual && has_repairer && state.run == run && state.is_running();
        if waits {
            drop(self.wake.wait_timeout(state, pause));
        }
        waits
    }

    /// Records a leaf's result, and advances past it.
    pub(super) fn leaf_done(&self, at: Position, change: impl FnOnce(&mut Round)) {
        let mut state = self.state();
        if state.run == at.run
            && let Some(round) = &mut state.record.round
        {
            change(round);
            (round.slot, round.leaf) = (at.slot, at.leaf + 1);
            state.unrepaired.clear();
            state.unsaved = true;
        }
    }
}

/// Shortens the interval by up to a quarter, differently for each pool, so that the replicas of a
/// volume are not all scrubbed at once.
pub(super) fn spread(every: Duration, pool: PoolId) -> Duration {
    every - every / 4 * u32::from(pool.as_bytes()[0]) / 255
}
