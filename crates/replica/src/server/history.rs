//! Reports a volume's rewind history.

use ballast_api::BlockCount;
use ballast_api::control::{ActiveSecond, HistoryReport, RewindPause, RewindStatus, TimeRange, Timeline};

use crate::group::member::Member;
use crate::group::rewind::{gap, history_at};
use crate::model::rewind::history::{Activity, History};

/// The most intervals of the write rate, and the most ranges, in a status.
const INTERVALS: u32 = 60;
const RANGES: usize = 32;

/// With the present second. `None` if the volume has no window.
fn history(member: &Member) -> Option<(History, u32)> {
    member.view().policy().filter(|policy| policy.window > 0)?;
    let time = member.directory().prober().clock().now();
    Some((history_at(member, time).filter(|history| history.policy.window > 0)?, time.reading.second()))
}

fn available(history: &History) -> Vec<TimeRange> {
    history.available().iter().map(|range| TimeRange { first_s: range.start, last_s: range.end - 1 }).collect()
}

/// The intervals are aligned to the clock, so that they do not shift between two statuses.
fn bytes_by_interval(history: &History, now: u64, blocks: fn(&Activity) -> u64) -> Vec<u64> {
    let interval = history.policy.window.div_ceil(INTERVALS);
    let mut sums = vec![0; history.policy.window.div_ceil(interval) as usize];
    for activity in history.activity() {
        let age = (now / u64::from(interval)).checked_sub((activity.second / interval).into());
        if let Some(sum) = age.and_then(|age| sums.iter_mut().rev().nth(age as usize)) {
            *sum += BlockCount(blocks(&activity)).bytes();
        }
    }
    sums
}

pub(super) fn status(member: &Member) -> Option<RewindStatus> {
    let (history, now) = history(member)?;
    let (policy, mut available) = (history.policy, available(&history));
    let paused = if policy.is_frozen && policy.pause != RewindPause::None { RewindPause::Space } else { policy.pause };
    Some(RewindStatus {
        window_s: policy.window,
        budget_bytes: policy.budget,
        available: available.split_off(available.len().saturating_sub(RANGES)),
        used_bytes: BlockCount(history.used_blocks()).bytes(),
        paused: paused.into(),
        written_bytes: bytes_by_interval(&history, now.into(), |activity| activity.written),
        interval_s: policy.window.div_ceil(INTERVALS),
        now_s: now.into(),
    })
}

/// The additions to `status`.
pub(super) fn report(member: &Member, status: &RewindStatus) -> Option<HistoryReport> {
    let ((history, _), mut report) = (history(member)?, HistoryReport::default());
    report.volume = member.volume().to_bytes();
    report.frozen = history.policy.is_frozen;
    report.shortened = member.recorder().is_shortened(history.policy.window, tokio::time::Instant::now());
    report.before_wipe_s = history.before_wipe.map(|point| point.second.into());
    report.set_gap(gap(member, history.policy));
    report.trimmed_bytes = bytes_by_interval(&history, status.now_s, |activity| activity.trimmed);
    Some(report)
}

pub(super) fn timeline(member: &Member) -> Option<Timeline> {
    let ((history, now), mut timeline) = (history(member)?, Timeline::default());
    timeline.available = available(&history);
    timeline.now_s = now.into();
    timeline.frozen = history.policy.is_frozen;
    for activity in history.activity() {
        let mut second = ActiveSecond::default();
        second.time_s = activity.second.into();
        second.written_bytes = BlockCount(activity.written).bytes();
        second.trimmed_bytes = BlockCount(activity.trimmed).bytes();
        timeline.seconds.push(second);
    }
    Some(timeline)
}
