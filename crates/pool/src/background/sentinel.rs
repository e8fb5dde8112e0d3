//! Notices devices that are wiped, deleted or reverted under a running pool.
//!
//! Such a device keeps accepting writes, so nothing else fails until the next start. The sentinel
//! rereads each device's label and superblock. While a device is being written, it also advances the
//! superblock's generation, so that an older image of the device shows an older generation.

use std::time::Duration;

use crate::engine::Engine;
use crate::error::Result;

const INTERVAL: Duration = Duration::from_secs(1);
/// Rounds between two generations. Each costs a flush.
const ADVANCE_EVERY: u64 = 5;

/// The sentinel thread.
pub(super) fn thread(engine: &Engine) {
    let mut sentinel = Sentinel::default();
    while engine.sleep(INTERVAL).is_ok() && sentinel.step(engine).is_ok() {}
}

#[derive(Default)]
pub(crate) struct Sentinel {
    rounds: u64,
    /// The bytes written to each device when its generation was last advanced.
    written: Vec<u64>,
}

impl Sentinel {
    /// Checks every device once. A failure faults the pool.
    pub(crate) fn step(&mut self, engine: &Engine) -> Result<()> {
        self.rounds += 1;
        self.written.resize(engine.devices.len(), 0);
        for (superblock, written) in engine.devices.superblocks().zip(&mut self.written) {
            // A follower serves no reads, so this is the only sample of its read latency.
            let timed = engine.latency.begin_read(1);
            let mut result = superblock.verify_medium();
            drop(timed);
            if result.is_ok()
                && self.rounds.is_multiple_of(ADVANCE_EVERY)
                && superblock.device.written_total() != *written
            {
                result = superblock.rewrite();
                *written = superblock.device.written_total();
            }
            result.inspect_err(|error| engine.fault(superblock.device.failure().unwrap_or(&error.to_string())))?;
        }
        Ok(())
    }
}
