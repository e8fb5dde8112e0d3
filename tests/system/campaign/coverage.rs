//! Proof that a run has reached its handovers.

use anyhow::{Result, ensure};

/// Other faults prevent some handovers, but not this many in a row.
const ENOUGH_ATTEMPTS: u32 = 15;

#[derive(Debug, Default)]
pub(crate) struct Tally {
    attempted: u32,
    reached: u32,
}

impl Tally {
    pub(crate) fn count(&mut self, is_reached: bool) {
        self.attempted += 1;
        self.reached += u32::from(is_reached);
    }
}

/// The handovers over one protocol, during other faults and with a session.
#[derive(Debug, Default)]
pub(crate) struct Handovers {
    /// Reached if the successor owned the volume when the old target exited.
    pub(crate) completed: Tally,
    /// Reached if the old target still ran at the time of the kill.
    pub(crate) interrupted: Tally,
}

impl Handovers {
    pub(crate) fn check(&self) -> Result<()> {
        for tally in [&self.completed, &self.interrupted] {
            ensure!(tally.reached > 0 || tally.attempted < ENOUGH_ATTEMPTS, "a fault is never reached: {self:?}");
        }
        Ok(())
    }
}
