//! What a caller tells a shipper, and what it learns from it.

use std::time::Duration;

use ballast_backup::Traffic;
use serde::{Deserialize, Serialize};

use super::capture::Capture;
use crate::error::Problem;

/// The history of volumes without a rewind window.
const DEFAULT_HISTORY: Duration = Duration::from_secs(15 * 60);
const MIN_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(60);
const MAX_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(15 * 60);
const DEFAULT_IDLE_AFTER: Duration = Duration::from_secs(5 * 60);

/// How to ship.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ShipOptions {
    /// Tells this continuous backup from others of the same volume. It must stay the same across restarts.
    pub stream: String,
    /// The time between segments. The default is 5 s.
    pub interval: Duration,
    /// The default is a quarter of the history, within 1 to 15 minutes. It must exceed a second.
    pub checkpoint_interval: Option<Duration>,
    /// How far back a standby can be rewound. The default is the longest rewind window, or else 15 minutes.
    pub history: Option<Duration>,
    /// After this long without a change, uploads become rare until the next one. The default is 5 minutes.
    pub idle_after: Duration,
}

impl ShipOptions {
    /// The defaults.
    pub fn new(stream: String) -> Self {
        Self {
            stream,
            interval: Duration::from_secs(5),
            checkpoint_interval: None,
            history: None,
            idle_after: DEFAULT_IDLE_AFTER,
        }
    }

    pub(super) fn history(&self, capture: &Capture) -> Duration {
        let window = (capture.window_s > 0).then(|| Duration::from_secs(capture.window_s.into()));
        self.history.or(window).unwrap_or(DEFAULT_HISTORY)
    }

    pub(super) fn checkpoint_interval(&self, capture: &Capture) -> Duration {
        let default = (self.history(capture) / 4).clamp(MIN_CHECKPOINT_INTERVAL, MAX_CHECKPOINT_INTERVAL);
        self.checkpoint_interval.unwrap_or(default)
    }
}

/// The progress of a continuous backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Report {
    /// The newest instant that this process has stored, in milliseconds since 1970.
    pub instant_ms: Option<u64>,
    /// Why the last upload failed, or else why old checkpoints cannot be deleted.
    pub problem: Option<Problem>,
    /// That instant has every write, because no host had the volumes attached.
    pub is_final: bool,
    /// The space in one replica of each volume that only snapshots hold. It grows while uploads fail.
    pub snapshot_bytes: u64,
    /// Since the settings were created.
    pub traffic: Traffic,
}

/// What the caller may change while a shipper runs.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Control {
    /// The shipper returns once all earlier writes are stored, or with the next error.
    pub stop: bool,
    /// No host has any of the volumes attached. Segments are marked as final, unless a volume changes nevertheless.
    pub is_unused: bool,
}

impl Control {
    /// Creates it from its fields.
    pub fn new(stop: bool, is_unused: bool) -> Self {
        Self { stop, is_unused }
    }
}
