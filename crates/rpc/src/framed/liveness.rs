//! The timing by which a connection detects a peer that has stopped sending or reading.

use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior};

/// A connection is closed after this long without incoming data. Each side sends pings while it is idle.
pub(super) const SILENCE_TIMEOUT: Duration = Duration::from_secs(8);

/// Ticks are counted rather than time, so that a pause of this process is not blamed on the peer.
pub(super) const SILENT_TICKS: u32 = 4;

pub(super) fn ticks() -> Interval {
    let period = SILENCE_TIMEOUT / SILENT_TICKS;
    let mut ticks = tokio::time::interval_at(Instant::now() + period, period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}
