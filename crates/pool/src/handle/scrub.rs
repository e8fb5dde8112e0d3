//! Scrub control.

use tokio::sync::mpsc;

use super::Pool;
use crate::background::scrub::{Command, Damage, ScrubStatus};
use crate::error::PoolError;

impl Pool {
    fn control_scrub(&self, command: Command) -> Result<bool, PoolError> {
        self.inner.background.scrub.on(self.engine()).control(command)
    }

    /// Starts verifying every block of every replica. A scrub resumes after a restart. Returns `false` if one
    /// is in progress.
    pub fn start_scrub(&self) -> Result<bool, PoolError> {
        self.control_scrub(Command::Start)
    }

    /// Pauses the scrub, also across restarts. Returns `false` if none is running.
    pub fn pause_scrub(&self) -> Result<bool, PoolError> {
        self.control_scrub(Command::Pause)
    }

    /// Resumes a scrub. Returns `false` if none is paused.
    pub fn resume_scrub(&self) -> Result<bool, PoolError> {
        self.control_scrub(Command::Resume)
    }

    /// Cancels the scrub, and schedules the next one as if it had finished. Returns `false` if there is none.
    pub fn cancel_scrub(&self) -> Result<bool, PoolError> {
        self.control_scrub(Command::Cancel)
    }

    /// Sets the bytes per second that a scrub may read; 0 is no limit.
    pub fn set_scrub_rate(&self, bytes: u64) {
        self.inner.background.scrub.set_rate(bytes);
    }

    /// The progress of the current scrub, and the result of the last one.
    pub fn scrub_status(&self) -> ScrubStatus {
        self.inner.background.scrub.on(self.engine()).status()
    }

    /// Subscribes to the damaged blocks that scrubs find, replacing any earlier subscriber. The channel ends
    /// when the pool is closed or faulted, and does not keep it open.
    pub fn damages(&self) -> mpsc::Receiver<Damage> {
        self.inner.background.scrub.subscribe()
    }
}
