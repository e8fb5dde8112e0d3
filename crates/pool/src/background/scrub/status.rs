//! The public status of a scrub.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// What a scrub does at the moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ScrubState {
    /// None is in progress.
    Idle,
    /// Blocks are being read.
    Running,
    /// One is in progress and waits for [`Pool::resume_scrub`](crate::Pool::resume_scrub).
    Paused,
}

/// A complete scrub.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ScrubResult {
    /// When it began.
    pub started: SystemTime,
    /// When it was complete.
    pub finished: SystemTime,
    /// Blocks that were read.
    pub checked: u64,
    /// Of them damaged.
    pub damaged: u64,
    /// Of the damaged ones: put back, or overwritten meanwhile.
    pub repaired: u64,
    /// Of the damaged ones: still damaged at the end.
    pub unrepaired: u64,
}

/// How a scrub is getting on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ScrubStatus {
    /// What it does.
    pub state: ScrubState,
    /// When the one in progress began.
    pub started: Option<SystemTime>,
    /// Bytes read so far.
    pub done_bytes: u64,
    /// Bytes there are to read in all; changes as volumes are written.
    pub total_bytes: u64,
    /// Bytes per second, since it began or went on.
    pub rate: u64,
    /// How long the rest takes at this rate.
    pub remaining: Option<Duration>,
    /// Blocks that were read so far.
    pub checked: u64,
    /// Of them damaged.
    pub damaged: u64,
    /// Of the damaged ones: put back, or overwritten meanwhile.
    pub repaired: u64,
    /// Of the damaged ones: still damaged.
    pub unrepaired: u64,
    /// The last complete one; it outlives restarts.
    pub last: Option<ScrubResult>,
}

pub(super) fn time(seconds: u64) -> SystemTime {
    UNIX_EPOCH.checked_add(Duration::from_secs(seconds)).unwrap_or(UNIX_EPOCH)
}
