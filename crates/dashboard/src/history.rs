//! Turns cumulative I/O counters into the rates that the charts show. No I/O.

use std::collections::{BTreeMap, VecDeque};

use ballast_overview::IoSample;
use ballast_overview::model::{Counters, VolumeIo};
use serde::Serialize;

/// How long points are kept.
const WINDOW_MS: u64 = 5 * 60 * 1000;

/// The mean rates of one kind of command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Rate {
    iops: f32,
    /// Absent if no command completed.
    latency_us: Option<f32>,
}

/// The rates between two samples. A chart joins two points only if one starts where the other ends.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(crate) struct Point {
    from_ms: u64,
    to_ms: u64,
    read: Rate,
    write: Rate,
}

/// What a page needs of the history.
#[derive(Debug, Serialize)]
pub(crate) struct Charts {
    /// Of the selected volume, or the sum of all that reported. Oldest first.
    points: Vec<Point>,
    /// The newest point of each volume that has one from the last sample.
    latest: BTreeMap<String, Point>,
    /// Why counters are missing from the last sample, if any are.
    cause: Option<String>,
}

/// Recent rates of each volume and of the cluster.
#[derive(Default)]
pub(crate) struct History {
    /// The last sample and its time.
    baseline: Option<(u64, BTreeMap<String, VolumeIo>)>,
    cause: Option<String>,
    total: VecDeque<Point>,
    volumes: BTreeMap<String, VecDeque<Point>>,
}

impl History {
    /// Adds the rates since the last sample. A volume that is new, or whose counters restarted, gets no point.
    pub(crate) fn record(&mut self, now_ms: u64, sample: IoSample) {
        self.cause = sample.gaps.first().map(|gap| gap.why.clone());
        if let Some((from_ms, earlier)) = &self.baseline {
            let point = |read, write| Point { from_ms: *from_ms, to_ms: now_ms, read, write };
            let mut added = Vec::new();
            for now in &sample.volumes {
                if let Some((read, write)) = earlier.get(&now.volume).and_then(|earlier| rates(earlier, now)) {
                    self.volumes.entry(now.volume.clone()).or_default().push_back(point(read, write));
                    added.push((read, write));
                }
            }
            if !added.is_empty() {
                self.total.push_back(point(sum(added.iter().map(|r| r.0)), sum(added.iter().map(|r| r.1))));
            }
        }
        // Points from the future remain when the clock is set back.
        let window = now_ms.saturating_sub(WINDOW_MS)..=now_ms;
        for points in self.volumes.values_mut().chain([&mut self.total]) {
            points.retain(|point| window.contains(&point.to_ms));
        }
        self.volumes.retain(|_, points| !points.is_empty());
        self.baseline = Some((now_ms, sample.volumes.into_iter().map(|io| (io.volume.clone(), io)).collect()));
    }

    /// Forgets the last sample, so that a time without samples is a gap and not a long average.
    pub(crate) fn pause(&mut self) {
        self.baseline = None;
    }

    /// The points of `volume`, or of the whole cluster.
    pub(crate) fn charts(&self, volume: Option<&str>) -> Charts {
        let points = volume.map_or(Some(&self.total), |name| self.volumes.get(name));
        let sampled_ms = self.baseline.as_ref().map(|(time_ms, _)| *time_ms);
        let latest = self.volumes.iter().filter_map(|(name, points)| {
            points.back().filter(|point| Some(point.to_ms) == sampled_ms).map(|point| (name.clone(), *point))
        });
        Charts {
            points: points.into_iter().flatten().copied().collect(),
            latest: latest.collect(),
            cause: self.cause.clone(),
        }
    }
}

/// The read and write rates between two samples of a volume.
fn rates(earlier: &VolumeIo, now: &VolumeIo) -> Option<(Rate, Rate)> {
    let seconds = now.time_ms.checked_sub(earlier.time_ms).filter(|ms| *ms > 0)? as f64 / 1000.0;
    let rate = |earlier: Counters, now: Counters| {
        let ops = now.ops.checked_sub(earlier.ops)? as f64;
        let latency = Some(now.seconds - earlier.seconds).filter(|latency| *latency >= 0.0)?;
        Some(Rate { iops: (ops / seconds) as f32, latency_us: (ops > 0.0).then(|| (latency * 1e6 / ops) as f32) })
    };
    Some((rate(earlier.read, now.read)?, rate(earlier.write, now.write)?))
}

/// Adds up the IOPS, and weights each latency by them.
fn sum(rates: impl Iterator<Item = Rate>) -> Rate {
    let (iops, weighted) = rates.fold((0.0, 0.0), |(iops, weighted), rate| {
        (iops + rate.iops, weighted + rate.iops * rate.latency_us.unwrap_or(0.0))
    });
    Rate { iops, latency_us: (iops > 0.0).then(|| weighted / iops) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records the cumulative writes and seconds of each volume.
    fn record(history: &mut History, time_ms: u64, volumes: &[(&str, u64, f64)]) {
        let io = |&(name, ops, seconds): &(&str, u64, f64)| VolumeIo {
            volume: name.to_owned(),
            time_ms,
            write: Counters { ops, seconds, ..Counters::default() },
            ..VolumeIo::default()
        };
        history.record(time_ms, IoSample { volumes: volumes.iter().map(io).collect(), ..IoSample::default() });
    }

    fn spans(history: &History) -> Vec<(u64, u64)> {
        history.charts(None).points.iter().map(|point| (point.from_ms, point.to_ms)).collect()
    }

    #[test]
    fn the_total_weights_latency_by_commands() {
        let mut history = History::default();
        record(&mut history, 1000, &[("a", 100, 1.0), ("b", 0, 0.0)]);
        record(&mut history, 3000, &[("a", 1100, 1.5), ("b", 250, 2.0)]);
        let (a, total) = (history.charts(Some("a")).points[0], history.charts(None).points[0]);
        assert_eq!(a.write, Rate { iops: 500.0, latency_us: Some(500.0) });
        assert_eq!(total.write, Rate { iops: 625.0, latency_us: Some(2000.0) });
        assert_eq!(total.read, Rate { iops: 0.0, latency_us: None });
        assert!(history.charts(Some("c")).points.is_empty());
    }

    #[test]
    fn a_restart_a_missing_sample_and_a_pause_leave_gaps() {
        let mut history = History::default();
        for (time_ms, ops) in [(1, 10), (2, 20), (3, 5), (4, 6)] {
            record(&mut history, time_ms, &[("a", ops, 0.0)]);
        }
        assert_eq!(history.charts(None).latest.len(), 1);
        record(&mut history, 5, &[]);
        assert!(history.charts(None).latest.is_empty(), "an old rate is not the current one");
        record(&mut history, 6, &[("a", 7, 0.0)]);
        history.pause();
        record(&mut history, 7, &[("a", 8, 0.0)]);
        record(&mut history, 8, &[("a", 9, 0.0)]);
        assert_eq!(spans(&history), [(1, 2), (3, 4), (7, 8)]);
    }

    #[test]
    fn old_points_and_deleted_volumes_are_dropped() {
        let mut history = History::default();
        record(&mut history, 1, &[("a", 0, 0.0), ("b", 0, 0.0)]);
        record(&mut history, 2, &[("a", 0, 0.0), ("b", 0, 0.0)]);
        record(&mut history, WINDOW_MS + 3, &[("a", 0, 0.0)]);
        assert_eq!((spans(&history), history.volumes.len()), (vec![(2, WINDOW_MS + 3)], 1));
    }
}
