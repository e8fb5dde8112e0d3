//! Rewind windows in the output of `ballast status` and `ballast volume list`.

use std::collections::BTreeMap;

use ballast_input::time;
use ballast_local::report::{DetailedStatus, PoolReport, ProcessReport, RewindReport, StatusReport, VolumeReport};
use ballast_local::size::ByteSize;
use jiff::SignedDuration;
use serde::Serialize;

/// By volume name.
pub(crate) type Windows = BTreeMap<String, RewindReport>;

/// The JSON of a volume.
#[derive(Serialize)]
pub(crate) struct Volume<'a> {
    #[serde(flatten)]
    report: &'a VolumeReport,
    rewind: Option<&'a RewindReport>,
}

/// The JSON of `ballast status`.
#[derive(Serialize)]
pub(crate) struct Status<'a> {
    portal: &'a str,
    data_dir: &'a str,
    processes: &'a [ProcessReport],
    pub(crate) volumes: Vec<Volume<'a>>,
    pools: &'a [PoolReport],
}

impl<'a> Status<'a> {
    pub(crate) fn of(status: &'a DetailedStatus) -> Self {
        let StatusReport { portal, data_dir, processes, volumes, pools } = &status.report;
        let volumes = volumes.iter().map(|report| Volume { report, rewind: status.rewind.get(&report.name) }).collect();
        Self { portal, data_dir, processes, volumes, pools }
    }
}

/// The lines below a volume's row.
pub(super) fn notes(rewind: &RewindReport, volume_bytes: u64) -> Vec<String> {
    let window = SignedDuration::from_secs(rewind.window_s.into());
    let budget = ByteSize(if rewind.budget_bytes == 0 { volume_bytes } else { rewind.budget_bytes });
    let mut notes = vec![format!("rewind window {window:#}; history uses {} of {budget}", ByteSize(rewind.used_bytes))];
    for range in &rewind.available {
        notes.push(format!("can rewind to {} through {}", time::format(range.first_s), time::format(range.last_s)));
    }
    notes.extend(rewind.paused.as_deref().map(|cause| match cause {
        "space" => "history is paused, because a pool is short of space".to_owned(),
        "rebuild" => "history is paused until a rebuild has finished".to_owned(),
        other => format!("history is paused: {other}"),
    }));
    notes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_show_the_window_its_seconds_and_a_pause() {
        let rewind = serde_json::json!({
            "window_s": 5400, "used_bytes": 1 << 20, "paused": "space", "available": [{"first_s": 0, "last_s": 61}],
        });
        let expected = [
            "rewind window 1h 30m; history uses 1 MiB of 1 GiB",
            "can rewind to 1970-01-01T00:00:00Z through 1970-01-01T00:01:01Z",
            "history is paused, because a pool is short of space",
        ];
        assert_eq!(notes(&serde_json::from_value(rewind).unwrap(), 1 << 30), expected);
    }
}
