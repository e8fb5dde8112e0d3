//! The public status of a scrub.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Whether a scrub is in progress.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ScrubState {
    /// No scrub is in progress.
    Idle,
    /// Blocks are being read.
    Running,
    /// A scrub is paused until [`Pool::resume_scrub`](crate::Pool::resume_scrub).
    Paused,
}

/// A complete scrub.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ScrubResult {
    /// When the scrub started.
    pub started: SystemTime,
    /// When the scrub finished.
    pub finished: SystemTime,
    /// Blocks that were read.
    pub checked: u64,
    /// Blocks that were found damaged.
    pub damaged: u64,
    /// Damaged blocks that were repaired, or overwritten meanwhile.
    pub repaired: u64,
    /// Damaged blocks that remained so at the end.
    pub unrepaired: u64,
}

/// The progress of a scrub.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ScrubStatus {
    /// Whether a scrub is running.
    pub state: ScrubState,
    /// When the current scrub started.
    pub started: Option<SystemTime>,
    /// Bytes read so far.
    pub done_bytes: u64,
    /// Total bytes to read. This changes as volumes are written.
    pub total_bytes: u64,
    /// Bytes per second since the scrub started or resumed.
    pub rate: u64,
    /// The remaining time at this rate.
    pub remaining: Option<Duration>,
    /// Blocks that were read so far.
    pub checked: u64,
    /// Blocks that were found damaged.
    pub damaged: u64,
    /// Damaged blocks that were repaired, or overwritten meanwhile.
    pub repaired: u64,
    /// Damaged blocks that are not repaired.
    pub unrepaired: u64,
    /// The last complete scrub. It is kept across restarts.
    pub last: Option<ScrubResult>,
}

pub(super) fn time(seconds: u64) -> SystemTime {
    UNIX_EPOCH.checked_add(Duration::from_secs(seconds)).unwrap_or(UNIX_EPOCH)
}
