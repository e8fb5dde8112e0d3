//! The data of `ballast volume stats`, which is also its JSON output.
//!
//! The JSON is stable: fields are added, never renamed or removed. Latencies are in microseconds, and `null` without
//! samples. With `--watch`, `seconds` is the length of the interval, from the second report on. If it is `null`, the
//! figures cover the time since the target began to serve the volume. The stages are defined in
//! `crates/target/src/latency`.
//!
//! ```text
//! ballast volume stats -o json
//! [{"name":"demo","id":"uuid","iqn":"iqn...:demo","seconds":null,
//!   "kinds":[{"kind":"write",
//!     "stages":[{"stage":"queue","count":9,"mean_us":3.1,"p50_us":2.5,"p90_us":4.5,"p99_us":6.2,"p999_us":6.2,"max_us":6.2}]}]}]
//! ```

use ballast_api::VolumeId;
use ballast_api::control::{LatencyReport, VolumeLatency};
use ballast_target::latency::Snapshot;
use serde::Serialize;

/// The command latencies of one volume.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct VolumeStats {
    pub(crate) name: String,
    /// The volume's UUID.
    pub(crate) id: String,
    pub(crate) iqn: String,
    /// The length of the interval; `None` for cumulative figures.
    pub(crate) seconds: Option<f64>,
    pub(crate) kinds: Vec<KindStats>,
}

/// The latencies of one kind of command.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct KindStats {
    /// `read`, `write`, `other`
    pub(crate) kind: String,
    /// In processing order, followed by the total.
    pub(crate) stages: Vec<StageStats>,
}

/// The latency distribution of one stage, in microseconds.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct StageStats {
    /// `queue`, `send`, `replicate`, `answer`, `total`
    pub(crate) stage: String,
    /// The number of commands.
    pub(crate) count: u64,
    pub(crate) mean_us: Option<f64>,
    pub(crate) p50_us: Option<f64>,
    pub(crate) p90_us: Option<f64>,
    pub(crate) p99_us: Option<f64>,
    /// The 99.9th percentile.
    pub(crate) p999_us: Option<f64>,
    pub(crate) max_us: Option<f64>,
}

impl StageStats {
    fn new(stage: &str, times: &Snapshot) -> Self {
        let us = |time: std::time::Duration| time.as_nanos() as f64 / 1000.0;
        let percentile = |q| times.percentile(q).map(us);
        Self {
            stage: stage.to_owned(),
            count: times.count(),
            mean_us: times.mean().map(us),
            p50_us: percentile(0.5),
            p90_us: percentile(0.9),
            p99_us: percentile(0.99),
            p999_us: percentile(0.999),
            max_us: times.max().map(us),
        }
    }
}

/// An earlier report, which is subtracted to get the figures of an interval.
pub(crate) struct Baseline<'a> {
    pub(crate) report: &'a LatencyReport,
    /// The age of the report.
    pub(crate) seconds: f64,
}

/// Merges the reports of several targets. Each volume's figures come from the target that serves it.
pub(crate) fn merge(reports: Vec<LatencyReport>) -> LatencyReport {
    let mut merged = LatencyReport::default();
    for report in reports {
        // Concatenate the ids, so that a restart of any target invalidates the baseline.
        merged.target = [&merged.target[..], &report.target].concat().into();
        for volume in report.volumes {
            match merged.volumes.iter_mut().find(|known| known.volume == volume.volume) {
                Some(known) if known.stages.is_empty() => *known = volume,
                Some(_) => {}
                None => merged.volumes.push(volume),
            }
        }
    }
    merged.volumes.sort_by(|a, b| a.name.cmp(&b.name));
    merged
}

/// The statistics of all volumes, or only of the volume `name`.
pub(crate) fn volumes(now: &LatencyReport, earlier: Option<&Baseline<'_>>, name: Option<&str>) -> Vec<VolumeStats> {
    let wanted = now.volumes.iter().filter(|volume| name.is_none_or(|name| name == volume.name));
    // A restarted target has reset its counters.
    let earlier = earlier.filter(|earlier| earlier.report.target == now.target);
    let one = |volume: &VolumeLatency| {
        let before = earlier.and_then(|earlier| {
            let before = earlier.report.volumes.iter().find(|before| before.volume == volume.volume)?;
            Some((before, earlier.seconds))
        });
        // A volume's counters are also reset if it is removed from the target and added again.
        let (seconds, times) = before
            .and_then(|(before, seconds)| Some((Some(seconds), differences(volume, before)?)))
            .unwrap_or_else(|| (None, volume.stages.iter().map(Snapshot::from_message).collect()));
        stats(volume, seconds, &times)
    };
    wanted.map(one).collect()
}

/// The samples added to each stage since `before`; `None` if the counters were reset.
fn differences(now: &VolumeLatency, before: &VolumeLatency) -> Option<Vec<Snapshot>> {
    let of = |stage: &ballast_api::control::StageLatency| {
        let now = Snapshot::from_message(stage);
        let same = before.stages.iter().find(|old| old.kind == stage.kind && old.stage == stage.stage);
        same.map_or_else(|| Some(now.clone()), |old| now.since(&Snapshot::from_message(old)))
    };
    now.stages.iter().map(of).collect()
}

fn stats(volume: &VolumeLatency, seconds: Option<f64>, times: &[Snapshot]) -> VolumeStats {
    let mut kinds: Vec<KindStats> = Vec::new();
    for (stage, times) in volume.stages.iter().zip(times) {
        if kinds.last().is_none_or(|last| last.kind != stage.kind) {
            kinds.push(KindStats { kind: stage.kind.clone(), stages: Vec::new() });
        }
        if let Some(kind) = kinds.last_mut() {
            kind.stages.push(StageStats::new(&stage.stage, times));
        }
    }
    let id = VolumeId::from_slice(&volume.volume).map_or_else(|_| String::new(), |id| id.to_string());
    VolumeStats { name: volume.name.clone(), id, iqn: volume.iqn.clone(), seconds, kinds }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::time::Duration;

    use ballast_target::latency::{Histogram, Kind, Stage};

    use super::*;

    /// A report with these write latencies in microseconds. `run` identifies the target process.
    pub(crate) fn report(run: u8, times: &[u64]) -> LatencyReport {
        let histogram = Histogram::default();
        times.iter().for_each(|us| histogram.record(Duration::from_micros(*us)));
        let empty = Snapshot::default();
        let volume = VolumeLatency {
            volume: vec![9; 16].into(),
            name: "demo".to_owned(),
            iqn: "iqn.x:demo".to_owned(),
            stages: vec![
                empty.to_message(Kind::Read, Stage::Total),
                histogram.snapshot().to_message(Kind::Write, Stage::Replicate),
                histogram.snapshot().to_message(Kind::Write, Stage::Total),
            ],
        };
        LatencyReport { target: vec![run; 16].into(), volumes: vec![volume] }
    }

    fn writes(stats: &[VolumeStats]) -> (Option<f64>, u64) {
        (stats[0].seconds, stats[0].kinds[1].stages[0].count)
    }

    #[test]
    fn a_merged_report_uses_the_serving_target() {
        let mut standby = report(1, &[]);
        standby.volumes[0].stages.clear();
        for order in [[standby.clone(), report(2, &[7])], [report(2, &[7]), standby]] {
            let both = merge(order.to_vec());
            assert_eq!((both.volumes.len(), both.target.len()), (1, 32));
            assert_eq!(writes(&volumes(&both, None, None)).1, 1);
        }
    }

    #[test]
    fn stages_are_gathered_by_kind_in_microseconds() {
        let stats = volumes(&report(1, &[100, 100, 5000]), None, Some("demo"));
        let [read, write] = &stats[0].kinds[..] else { panic!("{stats:?}") };
        assert_eq!((&*read.kind, read.stages.len(), read.stages[0].count), ("read", 1, 0));
        assert_eq!((read.stages[0].mean_us, read.stages[0].p999_us), (None, None));
        let total = &write.stages[1];
        assert_eq!((&*write.kind, &*total.stage, total.count), ("write", "total", 3));
        assert_eq!(
            (total.mean_us, total.max_us),
            (Some(5200.0 / 3.0).map(|us: f64| (us * 1000.0).floor() / 1000.0), Some(5000.0))
        );
        assert!((96.0..112.0).contains(&total.p50_us.unwrap()));
        assert!(volumes(&report(1, &[]), None, Some("other")).is_empty());
    }

    #[test]
    fn the_baseline_is_subtracted_unless_the_counters_were_reset() {
        let old = report(1, &[100, 100]);
        let earlier = Baseline { report: &old, seconds: 5.0 };
        let since = |now: &LatencyReport| writes(&volumes(now, Some(&earlier), None));
        assert_eq!(since(&report(1, &[100, 100, 7])), (Some(5.0), 1));
        assert_eq!(since(&report(2, &[100, 100, 7])), (None, 3), "the target restarted");
        assert_eq!(since(&report(1, &[100])), (None, 1), "the volume was removed and added again");
    }

    #[test]
    fn the_json_is_as_documented() {
        let json = serde_json::to_value(volumes(&report(1, &[3]), None, None)).unwrap();
        assert_eq!(json[0]["name"], "demo");
        assert_eq!(json[0]["seconds"], serde_json::Value::Null);
        assert_eq!(json[0]["id"].as_str().map(str::len), Some(36));
        let stage = &json[0]["kinds"][1]["stages"][0];
        assert_eq!((stage["stage"].as_str(), stage["count"].as_u64()), (Some("replicate"), Some(1)));
        for field in ["mean_us", "p50_us", "p90_us", "p99_us", "p999_us", "max_us"] {
            assert!(stage[field].as_f64().is_some_and(|us| (3.0..=4.0).contains(&us)), "{field} of {stage}");
        }
    }
}
