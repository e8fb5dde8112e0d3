//! `kubectl ballast top`: rates from two samples of the targets' counters.

use std::collections::BTreeSet;
use std::time::Duration;

use ballast_overview::IoSample;
use ballast_overview::kubernetes::Collector;
use ballast_overview::model::{Counters, Gap, Volume};
use serde::Serialize;

use crate::error::Error;
use crate::scope::Scope;
use crate::text::Table;
use crate::text::units::{latency, or_dash, size};

#[derive(Debug, Serialize)]
pub(crate) struct Load<'a> {
    #[serde(skip)]
    of: &'a Volume,
    volume: &'a str,
    namespace: Option<&'a String>,
    pvc: Option<&'a String>,
    read: Option<Rate>,
    write: Option<Rate>,
    /// Why the rates are unknown.
    cause: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
struct Rate {
    iops: f64,
    bytes_per_second: Option<f64>,
    mean_latency_seconds: Option<f64>,
}

/// Busiest first. Fails if no target could be read.
pub(crate) async fn measure<'a>(
    collector: &Collector,
    volumes: &[&'a Volume],
    interval: Duration,
    gaps: &mut Vec<Gap>,
) -> Result<Vec<Load<'a>>, Error> {
    let names: BTreeSet<&str> = volumes.iter().map(|volume| volume.name.as_str()).collect();
    let before = collector.io_of(|name| names.contains(name)).await;
    if let (true, Some(gap)) = (before.volumes.is_empty(), before.gaps.first()) {
        return Err(Error::Unreadable {
            what: String::from("I/O counters"),
            why: format!("{}: {}", gap.what, gap.why),
        });
    }
    tokio::time::sleep(interval).await;
    let after = collector.io_of(|name| names.contains(name)).await;
    gaps.extend(after.gaps.iter().filter(|gap| !names.contains(gap.what.as_str())).cloned());
    let mut loads: Vec<Load<'a>> = volumes.iter().map(|volume| load(volume, &before, &after)).collect();
    let iops = |load: &Load<'_>| load.read.iter().chain(&load.write).map(|rate| rate.iops).sum::<f64>();
    loads.sort_by(|a, b| iops(b).total_cmp(&iops(a)));
    Ok(loads)
}

fn load<'a>(volume: &'a Volume, before: &IoSample, after: &IoSample) -> Load<'a> {
    let [old, new] = [before, after].map(|sample| find(&sample.volumes, &volume.name, |io| &io.volume));
    let rates = match old.zip(new) {
        Some((old, new)) => {
            let seconds = new.time_ms.saturating_sub(old.time_ms) as f64 / 1000.0;
            let both = rate(old.read, new.read, seconds).zip(rate(old.write, new.write, seconds));
            both.ok_or_else(|| String::from("its target restarted"))
        }
        None => {
            let gap = [after, before].into_iter().find_map(|sample| find(&sample.gaps, &volume.name, |gap| &gap.what));
            Err(gap.map_or_else(|| String::from("no running target was found"), |gap| gap.why.clone()))
        }
    };
    let (read, write) = rates.as_ref().ok().copied().unzip();
    let (namespace, pvc) = (volume.namespace.as_ref(), volume.pvc.as_ref());
    Load { of: volume, volume: &volume.name, namespace, pvc, read, write, cause: rates.err() }
}

fn find<'a, T>(sorted: &'a [T], name: &str, name_of: impl Fn(&T) -> &str) -> Option<&'a T> {
    sorted.get(sorted.binary_search_by(|item| name_of(item).cmp(name)).ok()?)
}

/// `None` if the counters went back.
fn rate(old: Counters, new: Counters, seconds: f64) -> Option<Rate> {
    let ops = new.ops.checked_sub(old.ops).filter(|_| seconds > 0.0)? as f64;
    let bytes = new.bytes.zip(old.bytes).and_then(|(new, old)| new.checked_sub(old));
    Some(Rate {
        iops: ops / seconds,
        bytes_per_second: bytes.map(|bytes| bytes as f64 / seconds),
        mean_latency_seconds: (ops > 0.0).then(|| (new.seconds - old.seconds).max(0.0) / ops),
    })
}

pub(crate) fn text(loads: &[Load<'_>], scope: &Scope) -> String {
    let header = ["PVC", "R-IOPS", "READ/S", "R-LATENCY", "W-IOPS", "WRITE/S", "W-LATENCY"];
    let mut table = Table::new(&header, &[1, 2, 3, 4, 5, 6]);
    let cells = |rate: Option<Rate>| {
        [
            or_dash(rate.map(|rate| format!("{:.0}", rate.iops.ceil()))),
            size(rate.and_then(|rate| rate.bytes_per_second).map(|bytes| bytes as u64)),
            latency(rate.and_then(|rate| rate.mean_latency_seconds)),
        ]
    };
    for load in loads {
        table.row([scope.title(load.of)].into_iter().chain(cells(load.read)).chain(cells(load.write)));
        table.note(load.cause.as_deref().unwrap_or_default());
    }
    table.to_string()
}

#[cfg(test)]
mod tests {
    use ballast_overview::model::VolumeIo;

    use super::*;

    fn sample(time_ms: u64, ops: u64, seconds: f64) -> IoSample {
        let write = Counters { ops, seconds, bytes: Some(ops * 4096) };
        let io = VolumeIo { volume: String::from("v"), time_ms, write, ..VolumeIo::default() };
        IoSample { volumes: vec![io], gaps: Vec::new() }
    }

    fn row(before: &IoSample, after: &IoSample) -> String {
        let volume = Volume { name: String::from("v"), ..Volume::default() };
        let text = text(&[load(&volume, before, after)], &Scope(None));
        text.split_whitespace().skip(7).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn rates_are_differences() {
        assert_eq!(row(&sample(1000, 100, 5.0), &sample(3000, 612, 6.024)), "v 0 - - 256 1Mi 2.0ms");
    }

    #[test]
    fn unknown_rates_are_not_zero() {
        assert_eq!(row(&sample(1000, 100, 5.0), &sample(3000, 7, 0.1)), "v - - - - - - its target restarted");
        assert_eq!(row(&sample(1000, 1, 0.1), &IoSample::default()), "v - - - - - - no running target was found");
    }
}
