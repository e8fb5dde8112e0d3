//! Rewind windows and clocks in the output of `ballast status` and `ballast volume list`.

use std::net::SocketAddr;

use ballast_api::Frontend;
use ballast_input::time;
use ballast_local::internal::HostReport;
use ballast_local::report::{DetailedStatus, PoolReport, ProcessReport, RewindReport, StatusReport, VolumeReport};
use ballast_local::size::ByteSize;
use ballast_overview::rewind::wrong_clock;
use jiff::SignedDuration;
use serde::Serialize;

use super::health::Health;

/// The JSON of a volume.
#[derive(Serialize)]
pub(crate) struct Volume<'a> {
    #[serde(flatten)]
    report: &'a VolumeReport,
    rewind: Option<&'a RewindReport>,
    protocol: Frontend,
    hosts: &'a [HostReport],
}

/// The JSON of a pool.
#[derive(Serialize)]
struct Pool<'a> {
    #[serde(flatten)]
    report: &'a PoolReport,
    clock_offset_ms: Option<i64>,
    clock_wrong: bool,
}

/// The JSON of `ballast status`.
#[derive(Serialize)]
pub(crate) struct Status<'a> {
    portal: &'a str,
    nvme_portals: &'a [SocketAddr],
    data_dir: &'a str,
    health: Health,
    processes: &'a [ProcessReport],
    pub(crate) volumes: Vec<Volume<'a>>,
    pools: Vec<Pool<'a>>,
}

impl<'a> Status<'a> {
    pub(crate) fn of(status: &'a DetailedStatus) -> Self {
        let StatusReport { portal, data_dir, processes, volumes, pools } = &status.report;
        let volumes = volumes.iter().map(|report| Volume {
            report,
            rewind: status.rewind.get(&report.name),
            protocol: Frontend::of_name(&report.iqn),
            hosts: status.hosts.get(&report.name).map_or(&[], Vec::as_slice),
        });
        let pools = pools.iter().map(|report| {
            let clock_offset_ms = status.clock_offsets_ms.get(&report.name).copied();
            Pool { report, clock_offset_ms, clock_wrong: clock_offset_ms.and_then(wrong_clock).is_some() }
        });
        Self {
            portal,
            nvme_portals: &status.nvme_portals,
            data_dir,
            health: Health::of(status).0,
            processes,
            volumes: volumes.collect(),
            pools: pools.collect(),
        }
    }
}

/// Adds a wrong clock to the detail of its pool.
pub(crate) fn note_wrong_clocks(status: &mut DetailedStatus) {
    for pool in &mut status.report.pools {
        if let Some(note) = status.clock_offsets_ms.get(&pool.name).copied().and_then(wrong_clock) {
            pool.detail = if pool.detail.is_empty() { note } else { format!("{}; {note}", pool.detail) };
        }
    }
}

/// In bytes. A budget of 0 means twice the volume's size.
pub(crate) fn effective_budget(budget_bytes: u64, volume_bytes: u64) -> u64 {
    if budget_bytes == 0 { volume_bytes.saturating_mul(2) } else { budget_bytes }
}

/// The lines below a volume's row.
pub(super) fn notes(rewind: &RewindReport, volume: &str, volume_bytes: u64) -> Vec<String> {
    let window = SignedDuration::from_secs(rewind.window_s.into());
    let budget = ByteSize(effective_budget(rewind.budget_bytes, volume_bytes));
    let mut notes = vec![format!("rewind window {window:#}; history uses {} of {budget}", ByteSize(rewind.used_bytes))];
    for range in &rewind.available {
        notes.push(format!("can rewind to {} through {}", time::format(range.first_s), time::format(range.last_s)));
    }
    notes.extend(rewind.paused.as_deref().map(|cause| match cause {
        "space" => "history is paused, because a pool is short of space".to_owned(),
        "rebuild" => "history is paused until a rebuild has finished".to_owned(),
        "clock" => "history is paused, because the pools' clocks disagree or have jumped".to_owned(),
        "revert" => "history is paused until the revert or restore has finished".to_owned(),
        "frozen" => "history is paused, because the frozen history has reached its limit".to_owned(),
        other => format!("history is paused: {other}"),
    }));
    if rewind.shortened {
        notes.push(ballast_api::rewind::SHORTENED.to_owned());
    }
    notes.extend(rewind.before_wipe_s.map(|second| ballast_api::internal::describe_wipe(&time::format(second))));
    if rewind.frozen {
        notes.push(format!("history is frozen until you run `ballast volume rewind {volume} --release`"));
    }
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
            "rewind window 1h 30m; history uses 1 MiB of 2 GiB",
            "can rewind to 1970-01-01T00:00:00Z through 1970-01-01T00:01:01Z",
            "history is paused, because a pool is short of space",
        ];
        assert_eq!(notes(&serde_json::from_value(rewind).unwrap(), "db", 1 << 30), expected);
    }

    #[test]
    fn only_a_clock_beyond_the_limit_is_named() {
        let pools = ["a", "b"].map(|name| PoolReport { name: name.to_owned(), ..PoolReport::default() });
        let status = serde_json::json!({
            "report": {"portal": "", "data_dir": "", "processes": [], "volumes": [], "pools": pools},
            "clock_offsets_ms": {"a": 2000, "b": -299_990},
        });
        let mut status = serde_json::from_value(status).unwrap();
        note_wrong_clocks(&mut status);
        let pools = &serde_json::to_value(Status::of(&status)).unwrap()["pools"];
        assert!(pools[0]["clock_wrong"] == false && pools[0]["detail"] == "" && pools[1]["clock_wrong"] == true);
        assert_eq!(pools[1]["detail"], "its clock is 5m behind those of the other pools");
    }
}
