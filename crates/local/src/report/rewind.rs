//! The rewind window of a volume, which the CLI's JSON has as the volume's field `rewind`.

use ballast_api::control::{HistoryReport, RecordingGap, RewindPause, RewindStatus, TimeRange};
use serde::{Deserialize, Serialize};

const PAUSE_PREFIX: &str = "REWIND_PAUSE_";
const GAP_PREFIX: &str = "RECORDING_GAP_";

/// What the leader of a volume with a rewind window reports. Times are in seconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[serde(default)]
pub struct RewindReport {
    /// The window, as set.
    pub window_s: u32,
    /// The most space for history in each pool, as set. 0 means twice the volume's size.
    pub budget_bytes: u64,
    /// The seconds that can become a snapshot, oldest first.
    pub available: Vec<SecondsReport>,
    /// An upper estimate of the space that history holds in each pool.
    pub used_bytes: u64,
    /// Why no history is recorded at present: `space`, `rebuild`, `clock`, `revert` or `frozen`.
    pub paused: Option<String>,
    /// Bytes written in consecutive intervals, of which the last includes `now_s`.
    pub written_bytes: Vec<u64>,
    /// The length of each interval.
    pub interval_s: u32,
    /// The time by the clocks of most pools.
    pub now_s: u64,
    /// Bytes of data discarded in the intervals of `written_bytes`.
    pub trimmed_bytes: Vec<u64>,
    /// No history is deleted until it is released.
    pub frozen: bool,
    /// Seconds of the window were deleted early, for the budget or for space.
    pub shortened: bool,
    /// The second that stays available for three days, because most of the volume's data went right after it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub before_wipe_s: Option<u64>,
}

impl RewindReport {
    /// Adds what a [`RewindStatus`] cannot carry.
    pub(crate) fn with_history(self, history: Option<&HistoryReport>) -> Self {
        let Some(history) = history else { return self };
        let paused = match history.gap() {
            RecordingGap::None => self.paused,
            gap => Some(gap.as_str_name().trim_start_matches(GAP_PREFIX).to_lowercase()),
        };
        Self {
            paused,
            frozen: history.frozen,
            shortened: history.shortened,
            before_wipe_s: history.before_wipe_s,
            trimmed_bytes: history.trimmed_bytes.clone(),
            ..self
        }
    }
}

/// Decides who deletes the clone of a past second.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ClonePurpose {
    /// It stays until the user deletes it.
    Inspection,
    /// The volume's next such clone replaces it.
    Search,
}

/// Consecutive seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SecondsReport {
    /// The first.
    pub first_s: u64,
    /// The last, inclusive.
    pub last_s: u64,
}

impl From<&RewindStatus> for RewindReport {
    fn from(status: &RewindStatus) -> Self {
        let seconds = |range: &TimeRange| SecondsReport { first_s: range.first_s, last_s: range.last_s };
        let paused = Some(status.paused()).filter(|pause| *pause != RewindPause::None);
        Self {
            window_s: status.window_s,
            budget_bytes: status.budget_bytes,
            available: status.available.iter().map(seconds).collect(),
            used_bytes: status.used_bytes,
            paused: paused.map(|pause| pause.as_str_name().trim_start_matches(PAUSE_PREFIX).to_lowercase()),
            written_bytes: status.written_bytes.clone(),
            interval_s: status.interval_s,
            now_s: status.now_s,
            ..Self::default()
        }
    }
}

impl From<&RewindReport> for RewindStatus {
    fn from(report: &RewindReport) -> Self {
        let range = |seconds: &SecondsReport| TimeRange { first_s: seconds.first_s, last_s: seconds.last_s };
        let pause = |name: &String| RewindPause::from_str_name(&format!("{PAUSE_PREFIX}{}", name.to_uppercase()));
        Self {
            window_s: report.window_s,
            budget_bytes: report.budget_bytes,
            available: report.available.iter().map(range).collect(),
            used_bytes: report.used_bytes,
            paused: report.paused.as_ref().and_then(pause).unwrap_or_default().into(),
            written_bytes: report.written_bytes.clone(),
            interval_s: report.interval_s,
            now_s: report.now_s,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_json_is_stable_and_loses_nothing() {
        let json = serde_json::json!({
            "window_s": 60, "budget_bytes": 1, "available": [{"first_s": 2, "last_s": 3}], "used_bytes": 4,
            "paused": "space", "written_bytes": [5, 6], "interval_s": 7, "now_s": 8,
            "trimmed_bytes": [], "frozen": false, "shortened": false,
        });
        let status = RewindStatus::from(&serde_json::from_value::<RewindReport>(json.clone()).unwrap());
        assert_eq!(status.paused(), RewindPause::Space);
        assert_eq!(serde_json::to_value(RewindReport::from(&status)).unwrap(), json);
        assert_eq!(RewindReport::from(&RewindStatus::default()).paused, None);

        let mut history = HistoryReport::default();
        history.set_gap(RecordingGap::Clock);
        assert_eq!(RewindReport::from(&status).with_history(Some(&history)).paused.as_deref(), Some("clock"));
    }
}
