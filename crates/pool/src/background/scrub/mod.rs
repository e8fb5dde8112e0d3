//! The scrub verifies every block periodically, to find damage while another replica has a good copy.
//!
//! ```text
//! each leaf, then the log -> direct reads -> checksums
//!   damaged -> Pool::damages -> read from another replica -> Replica::repair_block -> verified again
//! ```
//! It continues past a damaged leaf only when the repairs have ended. So at most one leaf's damage is
//! queued, and the outcome is read from the device. The next scrub finds unrepaired blocks again.
//! The position is stored once a minute.

mod check;
mod run;
mod state;
mod status;

use std::sync::Arc;
use std::time::Duration;

use ballast_api::BLOCK_SIZE;
use tokio::sync::mpsc;

use crate::engine::Engine;
use crate::error::Result;
use crate::format::leaf::LEAF_BLOCKS;
use crate::state::Kind;
use state::now;
use status::time;

pub use state::Damage;
pub(crate) use state::Scrub;
pub use status::{ScrubResult, ScrubState, ScrubStatus};

pub(crate) enum Command {
    Start,
    Pause,
    Resume,
    Cancel,
}

/// A scrub and the pool that it reads.
pub(crate) struct Scrubber<'a> {
    scrub: &'a Arc<Scrub>,
    engine: &'a Engine,
}

impl Scrub {
    pub(crate) fn on<'a>(self: &'a Arc<Self>, engine: &'a Engine) -> Scrubber<'a> {
        Scrubber { scrub: self, engine }
    }

    pub(crate) fn set_rate(&self, bytes: u64) {
        let mut state = self.state();
        state.limit = bytes;
        state.measure();
        drop(state);
        self.wake.notify_all();
    }

    /// Replaces the receiver of damage reports.
    pub(crate) fn subscribe(&self) -> mpsc::Receiver<Damage> {
        let (repairer, damages) = mpsc::channel(LEAF_BLOCKS as usize);
        let mut state = self.state();
        let before = if state.closed { None } else { state.repairer.replace(repairer) };
        // Dropping a queued report takes the lock.
        drop(state);
        drop(before);
        damages
    }

    /// The result of the last complete scrub.
    pub(crate) fn last(&self) -> Option<ScrubResult> {
        let last = self.state().record.last;
        last.map(|(round, finished)| ScrubResult {
            started: time(round.started),
            finished: time(finished),
            checked: round.checked,
            damaged: round.damaged,
            repaired: round.repaired,
            unrepaired: round.damaged - round.repaired,
        })
    }
}

impl Scrubber<'_> {
    /// Returns whether the command changed anything. The scrub thread stores the change.
    pub(crate) fn control(&self, command: Command) -> Result<bool> {
        let end = {
            let pool = self.engine.state();
            pool.check()?;
            pool.replicas().next_slot()
        };
        let mut state = self.scrub.state();
        let in_progress = state.record.round.is_some();
        let changed = match command {
            Command::Start => {
                if !in_progress {
                    state.begin(end);
                }
                !in_progress
            }
            Command::Pause => in_progress && !std::mem::replace(&mut state.record.paused, true),
            Command::Resume => in_progress && std::mem::take(&mut state.record.paused),
            Command::Cancel => {
                state.record.paused = false;
                if state.record.round.take().is_some() {
                    state.record.since = now();
                }
                in_progress
            }
        };
        if changed {
            state.changed();
        }
        drop(state);
        self.scrub.wake.notify_all();
        if self.engine.is_manual() {
            self.save(true)?;
        }
        Ok(changed)
    }

    pub(crate) fn status(&self) -> ScrubStatus {
        let state = self.scrub.state();
        let (record, (since, before)) = (state.record, state.measured);
        let mut round = record.round.unwrap_or_default();
        round.damaged += state.unrepaired.len() as u64;
        drop(state);
        let block = BLOCK_SIZE as u64;
        let total = match record.round {
            None => 0,
            Some(_) => {
                let state = self.engine.state();
                let live = state.replicas().values().filter(|rs| rs.kind() == Kind::Live && rs.slot() < round.end);
                live.map(|rs| rs.map().mapped() + rs.map().lineage().held + rs.log().log_only())
                    .sum::<u64>()
                    .max(round.checked)
                    * block
            }
        };
        let running = record.round.is_some() && !record.paused;
        let read = round.checked.saturating_sub(before) * block;
        let rate = if running { (read as f64 / since.elapsed().as_secs_f64().max(0.001)) as u64 } else { 0 };
        let done = round.checked * block;
        ScrubStatus {
            state: match (running, record.round) {
                (true, _) => ScrubState::Running,
                (false, Some(_)) => ScrubState::Paused,
                (false, None) => ScrubState::Idle,
            },
            started: record.round.map(|round| time(round.started)),
            done_bytes: done,
            total_bytes: total,
            rate,
            remaining: (total - done).checked_div(rate).map(Duration::from_secs),
            checked: round.checked,
            damaged: round.damaged,
            repaired: round.repaired,
            unrepaired: round.damaged - round.repaired,
            last: self.scrub.last(),
        }
    }
}
