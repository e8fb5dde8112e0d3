//! The target's metrics, encoded by `prometheus-client` in the Prometheus text format 0.0.4.
//!
//! Exported histograms have fewer buckets than internal ones, because a monitoring system stores one
//! series per bucket. The exported bounds are powers of two in microseconds. Each is also an internal
//! bound, so the counts are exact. `le` is in seconds.

use std::collections::HashMap;
use std::fmt;
use std::ops::RangeInclusive;

use ballast_api::BLOCK_SIZE;
use ballast_api::build::Build;
use ballast_api::control::{TargetVolumeStatus, VolumeLatency};
use ballast_client::{LOGICAL_BLOCK, VolumeState};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric as _, NoLabelSet, prometheus_text};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::registry::Registry;

use crate::latency::{Kind, Snapshot, Stage};

/// Exponents of the bucket bounds in microseconds: 16 us, 32 us, ... 16.8 s.
const BOUND_EXPONENTS: RangeInclusive<u32> = 4..=24;

/// The encoder writes bounds below 100 us with an exponent. Prometheus 2 compares `le` as a string, so
/// that spelling would start new series. Label values cannot match, because their quotes are escaped.
const DECIMAL_BOUNDS: [(&str, &str); 3] = [
    (r#"le="1.6e-05""#, r#"le="0.000016""#),
    (r#"le="3.2e-05""#, r#"le="0.000032""#),
    (r#"le="6.4e-05""#, r#"le="0.000064""#),
];

const MICROS_PER_SECOND: f64 = 1e6;
const NANOS_PER_SECOND: f64 = 1e9;
const GIB: f64 = (1u64 << 30) as f64;

/// Bytes read and bytes written, by IQN.
pub(crate) type Transferred = HashMap<String, (u64, u64)>;

/// The values of one scrape.
#[derive(Debug)]
pub(crate) struct Scrape {
    pub(crate) volumes: Vec<TargetVolumeStatus>,
    pub(crate) latencies: Vec<VolumeLatency>,
    pub(crate) transferred: Transferred,
}

/// Returns the body of the response to `GET /metrics`.
pub(crate) fn render(scrape: Scrape) -> String {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(scrape));
    let mut text = String::new();
    if let Err(error) = prometheus_text::encode(&mut text, &registry) {
        tracing::error!(%error, "cannot encode the metrics");
    }
    DECIMAL_BOUNDS.iter().fold(text, |text, (exponent, decimal)| text.replace(exponent, decimal))
}

impl Collector for Scrape {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        encode_build(&mut encoder)?;
        self.encode_status(&mut encoder)?;
        self.encode_latencies(&mut encoder)?;
        self.encode_traffic(&mut encoder)
    }
}

impl Scrape {
    fn encode_status(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        for (name, help, value) in STATUS {
            encode_per_volume(encoder, name, help, self.volumes.iter().map(|volume| (&*volume.name, value(volume))))?;
        }
        let help = "1 for the state that the volume is in.";
        let mut family = encoder.encode_descriptor("ballast_volume_state", help, None, MetricType::Gauge)?;
        for volume in &self.volumes {
            for state in VolumeState::ALL.map(VolumeState::name) {
                let labels = [("volume", &*volume.name), ("state", state)];
                family.encode_family(&labels)?.encode_gauge(&u64::from(volume.state == state))?;
            }
        }
        Ok(())
    }

    fn encode_latencies(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let help = "Time of commands by kind and stage.";
        let mut family = encoder.encode_descriptor("ballast_volume_io_seconds", help, None, MetricType::Histogram)?;
        for volume in &self.latencies {
            for stage in &volume.stages {
                let labels = [("volume", &*volume.name), ("kind", &*stage.kind), ("stage", &*stage.stage)];
                let snapshot = Snapshot::from_message(stage);
                let (sum, count) = (snapshot.sum_ns as f64 / NANOS_PER_SECOND, snapshot.count());
                family.encode_family(&labels)?.encode_histogram::<NoLabelSet>(sum, count, &buckets(&snapshot), None)?;
            }
        }
        Ok(())
    }

    fn encode_traffic(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let traffic: Vec<_> = self.volumes.iter().filter_map(|volume| self.traffic(volume)).collect();
        for (name, help, value) in TRAFFIC {
            encode_per_volume(encoder, name, help, traffic.iter().map(|t| (&*t.volume.name, value(t))))?;
        }
        let mut family =
            encoder.encode_descriptor("openebs_size_of_volume", "Capacity in GiB.", None, MetricType::Gauge)?;
        for Traffic { volume, .. } in &traffic {
            let gib = volume.blocks as f64 * BLOCK_SIZE as f64 / GIB;
            family.encode_family(&[("volume", &*volume.name)])?.encode_gauge(&gib)?;
        }
        Ok(())
    }

    /// `None` for a volume that was removed during the scrape. Zeroes would look like a counter reset.
    fn traffic<'a>(&'a self, volume: &'a TargetVolumeStatus) -> Option<Traffic<'a>> {
        let &(read_bytes, written_bytes) = self.transferred.get(&volume.iqn)?;
        let latency = self.latencies.iter().find(|latency| latency.iqn == volume.iqn);
        Some(Traffic { volume, read_bytes, written_bytes, latency })
    }
}

fn encode_build(encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let labels = [[("component", "target".to_owned())].as_slice(), &Build::current().labels()].concat();
    let mut family = encoder.encode_descriptor("ballast_build_info", "Always 1.", None, MetricType::Gauge)?;
    family.encode_family(&labels)?.encode_gauge(&1u64)
}

/// Encodes one series per volume: a counter if `name` ends in `_total`, and otherwise a gauge.
fn encode_per_volume<'a>(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    values: impl Iterator<Item = (&'a str, u64)>,
) -> fmt::Result {
    // The encoder appends the suffix of a counter itself.
    let counter = name.strip_suffix("_total");
    let kind = if counter.is_some() { MetricType::Counter } else { MetricType::Gauge };
    let mut family = encoder.encode_descriptor(counter.unwrap_or(name), help, None, kind)?;
    for (volume, value) in values {
        let labels = [("volume", volume)];
        let mut series = family.encode_family(&labels)?;
        match counter {
            Some(_) => ConstCounter::new(value).encode(series)?,
            None => series.encode_gauge(&value)?,
        }
    }
    Ok(())
}

/// The upper bound in seconds and the count of each bucket. The encoder accumulates the counts and
/// adds the `+Inf` bucket.
fn buckets(snapshot: &Snapshot) -> Vec<(f64, u64)> {
    let mut previous = 0;
    let bucket = |exponent: u32| {
        let bound_us = 1u64 << exponent;
        let below = snapshot.below(bound_us);
        (bound_us as f64 / MICROS_PER_SECOND, below - std::mem::replace(&mut previous, below))
    };
    BOUND_EXPONENTS.map(bucket).collect()
}

type StatusValue = fn(&TargetVolumeStatus) -> u64;

const STATUS: [(&str, &str, StatusValue); 6] = [
    ("ballast_volume_sessions", "Initiators that are logged in.", |volume| volume.sessions.into()),
    ("ballast_volume_epoch", "Epoch that this target holds.", |volume| volume.epoch),
    ("ballast_volume_size_bytes", "Capacity.", |volume| volume.blocks.saturating_mul(BLOCK_SIZE as u64)),
    ("ballast_volume_reads_total", "Reads completed or in flight.", |volume| volume.reads),
    ("ballast_volume_writes_total", "Writes completed or in flight.", |volume| volume.writes),
    ("ballast_volume_retries_total", "Times the leader was lost.", |volume| volume.retries),
];

/// The I/O counters of one volume.
struct Traffic<'a> {
    volume: &'a TargetVolumeStatus,
    read_bytes: u64,
    written_bytes: u64,
    latency: Option<&'a VolumeLatency>,
}

impl Traffic<'_> {
    /// The summed latency of all completed commands of a kind.
    fn nanoseconds(&self, kind: Kind) -> u64 {
        let mut stages = self.latency.iter().flat_map(|latency| &latency.stages);
        let total = stages.find(|stage| stage.kind == kind.name() && stage.stage == Stage::Total.name());
        total.map_or(0, |stage| stage.sum_ns)
    }
}

type TrafficValue = fn(&Traffic<'_>) -> u64;

/// The `openebs_` series have the names, types and units of cStor's exporter, for its dashboards.
const TRAFFIC: [(&str, &str, TrafficValue); 11] = [
    ("ballast_volume_read_bytes_total", "Bytes of reads completed or in flight.", |t| t.read_bytes),
    ("ballast_volume_written_bytes_total", "Bytes of writes completed or in flight.", |t| t.written_bytes),
    ("openebs_reads", "Reads.", |t| t.volume.reads),
    ("openebs_writes", "Writes.", |t| t.volume.writes),
    ("openebs_total_read_bytes", "Bytes read.", |t| t.read_bytes),
    ("openebs_total_write_bytes", "Bytes written.", |t| t.written_bytes),
    ("openebs_read_block_count", "Sectors read.", |t| t.read_bytes / LOGICAL_BLOCK),
    ("openebs_write_block_count", "Sectors written.", |t| t.written_bytes / LOGICAL_BLOCK),
    ("openebs_read_time", "Summed time of reads in nanoseconds.", |t| t.nanoseconds(Kind::Read)),
    ("openebs_write_time", "Summed time of writes in nanoseconds.", |t| t.nanoseconds(Kind::Write)),
    ("openebs_sector_size", "Sector size in bytes.", |_| LOGICAL_BLOCK),
];

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::latency::Histogram;

    fn text(name: &str, times: &[u64]) -> String {
        let histogram = Histogram::default();
        times.iter().for_each(|us| histogram.record(Duration::from_micros(*us)));
        let stages = [Stage::Replicate, Stage::Total].map(|stage| histogram.snapshot().to_message(Kind::Write, stage));
        let stages = stages.to_vec();
        let status = TargetVolumeStatus {
            name: name.to_owned(),
            state: "online".to_owned(),
            sessions: 2,
            retries: 3,
            blocks: 2,
            ..TargetVolumeStatus::default()
        };
        let latency = VolumeLatency { name: name.to_owned(), stages, ..VolumeLatency::default() };
        let transferred = Transferred::from([(String::new(), (1024, 4096))]);
        render(Scrape { volumes: vec![status], latencies: vec![latency], transferred })
    }

    #[test]
    fn cstor_series_have_cstor_units() {
        let text = text("demo", &[10, 20]);
        for line in [
            "ballast_volume_written_bytes_total{volume=\"demo\"} 4096",
            "openebs_total_read_bytes{volume=\"demo\"} 1024",
            "openebs_write_block_count{volume=\"demo\"} 8",
            "openebs_write_time{volume=\"demo\"} 30000",
            "openebs_read_time{volume=\"demo\"} 0",
            "openebs_size_of_volume{volume=\"demo\"} 0.00000762939453125",
        ] {
            assert!(text.lines().any(|l| l == line), "{line} is missing in\n{text}");
        }
    }

    #[test]
    fn gauges_counters_and_states_are_exported() {
        let text = text("demo", &[]);
        for line in [
            "# TYPE ballast_volume_retries_total counter",
            "ballast_volume_sessions{volume=\"demo\"} 2",
            "ballast_volume_retries_total{volume=\"demo\"} 3",
            "ballast_volume_size_bytes{volume=\"demo\"} 8192",
            "ballast_volume_state{volume=\"demo\",state=\"online\"} 1",
            "ballast_volume_state{volume=\"demo\",state=\"waiting\"} 0",
        ] {
            assert!(text.lines().any(|l| l == line), "{line} is missing in\n{text}");
        }
    }

    #[test]
    fn buckets_are_cumulative_in_seconds_and_end_with_infinity() {
        let text = text("demo", &[10, 20, 20, 1_000_000, 100_000_000]);
        let labels = "volume=\"demo\",kind=\"write\",stage=\"replicate\"";
        for (name, count) in [
            (format!("_bucket{{{labels},le=\"0.000016\"}}"), "1"),
            (format!("_bucket{{{labels},le=\"0.000032\"}}"), "3"),
            (format!("_bucket{{{labels},le=\"1.048576\"}}"), "4"),
            (format!("_bucket{{{labels},le=\"16.777216\"}}"), "4"),
            (format!("_bucket{{{labels},le=\"+Inf\"}}"), "5"),
            (format!("_count{{{labels}}}"), "5"),
            (format!("_sum{{{labels}}}"), "101.00005"),
        ] {
            let line = format!("ballast_volume_io_seconds{name} {count}");
            assert!(text.lines().any(|l| l == line), "{line} is missing in\n{text}");
        }
    }

    #[test]
    fn bucket_bounds_are_written_as_plain_decimals() {
        let text = text("demo", &[]);
        let prefix = "ballast_volume_io_seconds_bucket{volume=\"demo\",kind=\"write\",stage=\"total\",le=\"";
        let bounds: Vec<_> = text.lines().filter_map(|line| line.strip_prefix(prefix)?.split('"').next()).collect();
        let released = "0.000016 0.000032 0.000064 0.000128 0.000256 0.000512 0.001024 0.002048 0.004096 0.008192 \
            0.016384 0.032768 0.065536 0.131072 0.262144 0.524288 1.048576 2.097152 4.194304 8.388608 16.777216 +Inf";
        assert_eq!(bounds.join(" "), released);
    }

    #[test]
    fn metric_names_and_types_are_stable() {
        let text = text("demo", &[]);
        let names = |kind: &str| {
            let declared = text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.strip_suffix(kind));
            declared.map(str::trim).collect::<Vec<_>>().join(" ")
        };
        let counters = "ballast_volume_reads_total ballast_volume_writes_total ballast_volume_retries_total \
            ballast_volume_read_bytes_total ballast_volume_written_bytes_total";
        let gauges = "ballast_build_info \
            ballast_volume_sessions ballast_volume_epoch ballast_volume_size_bytes ballast_volume_state \
            openebs_reads openebs_writes openebs_total_read_bytes openebs_total_write_bytes openebs_read_block_count \
            openebs_write_block_count openebs_read_time openebs_write_time openebs_sector_size openebs_size_of_volume";
        assert_eq!(names("counter"), counters);
        assert_eq!(names("gauge"), gauges);
        assert_eq!(names("histogram"), "ballast_volume_io_seconds");
    }

    #[test]
    fn volume_name_that_resembles_a_bucket_bound_is_unchanged() {
        assert!(text("a,le=\"1.6e-05\"", &[]).contains("ballast_volume_epoch{volume=\"a,le=\\\"1.6e-05\\\"\"} 0\n"));
    }

    #[test]
    fn volume_names_are_escaped_in_labels() {
        assert!(text("a\"} 1\n\\", &[]).contains("ballast_volume_epoch{volume=\"a\\\"} 1\\n\\\\\"} 0\n"));
    }
}
