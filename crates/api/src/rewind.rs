//! The state and the limits of the rewind window, and the limits of group snapshots.

mod timeline;

use serde::{Deserialize, Serialize};

pub use self::timeline::{Activity, Timeline};
use crate::control::{HistoryReport, PoolReport, RecordingGap, ReplicaStatus, RewindPause, RewindStatus};

/// The annotation of a CStorVolume that holds its [`Window`] as JSON.
pub const STATUS_ANNOTATION: &str = "openebs.io/rewind-status";

/// The note in the status of a volume whose history has yielded.
pub const SHORTENED: &str =
    "the rewind window is shortened: history exceeded its budget, or a pool ran short of data or metadata space";

/// The longest rewind window, in seconds. Each replica keeps about 100 bytes of memory for every
/// second with writes, and a rebuild takes one pass for each.
pub const MAX_WINDOW_SECONDS: u32 = 7200;
/// A clock that differs from its peers' by more than this many milliseconds is wrong.
pub const MAX_CLOCK_OFFSET_MS: u64 = 2000;
/// Starts the saved target state of a volume that a revert is writing.
pub const REVERT_MARKER: &[u8] = b"\xa7REVERT1";
/// Likewise for a restore or an import.
pub const RESTORE_MARKER: &[u8] = b"\xa7RESTORE1";
/// The longest that a group snapshot may delay a volume's writes, in milliseconds. A target leaves a
/// leader that is silent for three seconds.
pub const MAX_PAUSE_MS: u32 = 1000;
/// The most volumes in one group snapshot.
pub const MAX_GROUP_MEMBERS: usize = 64;

/// A [`RewindStatus`] for JSON. Times are in seconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Window {
    /// The length that is set.
    pub window_s: u32,
    /// The first and the last second of each range that can become a snapshot, oldest first.
    pub available: Vec<(u64, u64)>,
    /// An estimate of the space that only history holds in each pool.
    pub used_bytes: u64,
    /// Why no history is being recorded.
    pub paused: Option<String>,
    /// Bytes written in consecutive intervals, of which the last includes `now_s`.
    pub written_bytes: Vec<u64>,
    /// The length of those intervals. They start at its multiples.
    pub interval_s: u32,
    /// When the pool reported this.
    pub now_s: u64,
    /// Bytes of data discarded in the same intervals. Empty if the pool is too old to report them.
    pub trimmed_bytes: Vec<u64>,
    /// No history is deleted until it is released.
    pub frozen: bool,
    /// Seconds of the window were deleted early; see [`SHORTENED`].
    pub shortened: bool,
    /// The second that stays available for three days, because most of the volume's data went right after it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub before_wipe_s: Option<u64>,
}

impl Window {
    /// The window of a replica in `pool`, if it leads a volume that has one.
    pub fn of(pool: &PoolReport, replica: &ReplicaStatus) -> Option<Self> {
        let window = Self::from(replica.rewind.as_ref()?);
        Some(match pool.histories.iter().find(|history| history.volume == replica.volume) {
            Some(history) => window.with_report(history),
            None => window,
        })
    }

    /// Adds what a [`RewindStatus`] cannot carry.
    #[must_use]
    pub fn with_report(self, report: &HistoryReport) -> Self {
        let gap = match report.gap() {
            RecordingGap::None => None,
            RecordingGap::Clock => Some("the nodes' clocks disagree or have jumped"),
            RecordingGap::Revert => Some("a revert or restore is unfinished"),
            RecordingGap::Frozen => Some("the frozen history has reached its limit"),
        };
        let paused = gap.map(str::to_owned).or(self.paused);
        Self {
            paused,
            frozen: report.frozen,
            shortened: report.shortened,
            before_wipe_s: report.before_wipe_s,
            trimmed_bytes: report.trimmed_bytes.clone(),
            ..self
        }
    }
}

impl From<&RewindStatus> for Window {
    fn from(status: &RewindStatus) -> Self {
        let paused = match status.paused() {
            RewindPause::None => None,
            RewindPause::Space => Some("a pool is short of space"),
            RewindPause::Rebuild => Some("a rebuild has to finish first"),
        };
        Self {
            window_s: status.window_s,
            available: status.available.iter().map(|range| (range.first_s, range.last_s)).collect(),
            used_bytes: status.used_bytes,
            paused: paused.map(str::to_owned),
            written_bytes: status.written_bytes.clone(),
            interval_s: status.interval_s,
            now_s: status.now_s,
            ..Self::default()
        }
    }
}
