//! Tables for people. What is not known is a `-`, never an old value.

use ballast_local::report::{
    DeviceReport, PoolReport, ProcessReport, ScrubReport, SnapshotReport, StatusReport, VolumeReport,
};
use ballast_local::size::ByteSize;
use comfy_table::{CellAlignment, Table};

/// All of `ballast status`.
pub(crate) fn status(report: &StatusReport) -> String {
    format!(
        "target {}   data {}\n\n{}\n{}\n{}",
        report.portal,
        report.data_dir,
        processes(&report.processes),
        pools(&report.pools),
        volumes(&report.volumes)
    )
}

/// The children.
fn processes(processes: &[ProcessReport]) -> String {
    let rows = processes.iter().map(|process| {
        vec![
            process.name.clone(),
            process.state.to_string().to_lowercase(),
            or_dash(process.pid),
            process.restarts.to_string(),
            or_dash(process.last_exit.as_ref()),
        ]
    });
    render(&["PROCESS", "STATE", "PID", "RESTARTS", "LAST EXIT"], &[2, 3], rows)
}

/// `ballast pool list`
pub(crate) fn pools(pools: &[PoolReport]) -> String {
    let rows = pools.iter().map(|pool| {
        vec![
            with_detail(&pool.name, if pool.draining { "draining" } else { "" }),
            with_detail(&pool.state, &pool.detail),
            size(pool.allocated_bytes),
            size(pool.deleted_bytes),
            size(pool.free_bytes),
            size(pool.capacity_bytes),
            or_dash(pool.replicas),
            pool.devices.iter().map(device).collect::<Vec<_>>().join("\n"),
        ]
    });
    render(
        &["POOL", "STATE", "ALLOCATED", "DELETED", "FREE", "CAPACITY", "REPLICAS", "DEVICES"],
        &[2, 3, 4, 5, 6],
        rows,
    )
}

fn device(device: &DeviceReport) -> String {
    match device.bad_blocks.unwrap_or(0) {
        0 => device.path.clone(),
        bad => format!("{} ({bad} bad blocks)", device.path),
    }
}

/// `ballast volume usage`
pub(crate) fn usage(volumes: &[VolumeReport]) -> String {
    let rows = volumes.iter().flat_map(|volume| volume.replicas.iter().map(move |replica| (volume, replica)));
    let rows = rows.map(|(volume, replica)| {
        let own = replica.mapped_bytes.zip(replica.shared_bytes).map(|(mapped, shared)| mapped.saturating_sub(shared));
        let known = own.zip(replica.snapshot_bytes).map(|(own, snapshots)| own + snapshots);
        let log = replica.allocated_bytes.zip(known).map(|(allocated, known)| allocated.saturating_sub(known));
        let clears = replica.clearing_percent.map(|done| format!("reclaiming deleted snapshots, {done} %"));
        vec![
            volume.name.clone(),
            replica.pool.clone(),
            ByteSize(volume.size_bytes).to_string(),
            size(replica.mapped_bytes),
            size(replica.shared_bytes),
            size(replica.snapshot_bytes),
            size(log),
            size(replica.allocated_bytes),
            clears.unwrap_or_default(),
        ]
    });
    let header = ["VOLUME", "POOL", "SIZE", "WRITTEN", "SHARED", "SNAPSHOTS", "LOG", "ALLOCATED", ""];
    render(&header, &[2, 3, 4, 5, 6, 7], rows)
}

/// `ballast volume list`: one line for each replica.
pub(crate) fn volumes(volumes: &[VolumeReport]) -> String {
    let rows = volumes.iter().map(|volume| {
        let replicas = volume.replicas.iter().chain(&volume.witness).map(|replica| {
            let index = replica.applied_index.map_or_else(String::new, |index| format!(" @{index}"));
            let line = format!("{} {}{index}", replica.pool, replica.role);
            with_detail(&line, &replica.detail)
        });
        vec![
            volume.name.clone(),
            ByteSize(volume.size_bytes).to_string(),
            with_detail(&volume.state, &volume.detail),
            volume.target_state.clone(),
            or_dash(volume.sessions),
            replicas.collect::<Vec<_>>().join("\n"),
            volume.iqn.clone(),
        ]
    });
    render(&["VOLUME", "SIZE", "STATE", "TARGET", "SESSIONS", "REPLICAS", "IQN"], &[1, 4], rows)
}

fn time(milliseconds: u64) -> String {
    let time = i64::try_from(milliseconds).ok().and_then(|time| jiff::Timestamp::from_millisecond(time).ok());
    or_dash(time.map(|time| time.strftime("%Y-%m-%d %H:%M:%S UTC").to_string()))
}

/// `ballast pool scrub`
pub(crate) fn scrubs(scrubs: &[ScrubReport]) -> String {
    let rows = scrubs.iter().map(|scrub| {
        let state = scrub.state.clone().unwrap_or_else(|| "unknown".to_owned());
        let runs = scrub.state.as_deref().is_some_and(|state| state != "idle");
        let progress = format!("{} of {}", ByteSize(scrub.done_bytes), ByteSize(scrub.total_bytes));
        let found = |damaged: u64, left: u64| format!("{damaged} damaged, {left} not repaired");
        let last =
            scrub.last_damaged_blocks.zip(scrub.last_unrepaired_blocks).map(|(damaged, left)| found(damaged, left));
        vec![
            scrub.pool.clone(),
            with_detail(&state, &scrub.detail),
            if runs { progress } else { "-".to_owned() },
            or_dash(scrub.remaining_s.map(|left| format!("{} min", left.div_ceil(60)))),
            if runs { found(scrub.damaged_blocks, scrub.unrepaired_blocks) } else { "-".to_owned() },
            or_dash(scrub.last_finished_s.map(|finished| time(finished.saturating_mul(1000)))),
            or_dash(last),
        ]
    });
    render(&["POOL", "SCRUB", "READ", "LEFT", "FOUND", "LAST COMPLETE", "LAST RESULT"], &[], rows)
}

/// `ballast volume snapshot list`
pub(crate) fn snapshots(snapshots: &[SnapshotReport]) -> String {
    let rows = snapshots.iter().map(|snapshot| {
        vec![
            snapshot.name.clone(),
            time(snapshot.taken_ms),
            ByteSize(snapshot.size_bytes).to_string(),
            ByteSize(snapshot.mapped_bytes).to_string(),
            snapshot.unique_bytes.map_or(String::from("?"), |bytes| ByteSize(bytes).to_string()),
        ]
    });
    render(&["SNAPSHOT", "TAKEN", "SIZE", "WRITTEN", "UNIQUE"], &[2, 3, 4], rows)
}

/// Plain columns; those in `right` are numbers.
pub(crate) fn render(header: &[&str], right: &[usize], rows: impl Iterator<Item = Vec<String>>) -> String {
    let mut table = Table::new();
    table.load_style(comfy_table::presets::NOTHING);
    table.set_header(header.to_vec());
    table.add_rows(rows);
    for column in right {
        if let Some(column) = table.column_mut(*column) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    let text = table.to_string();
    text.lines().map(|line| format!("{}\n", line.trim_end())).collect()
}

fn with_detail(value: &impl std::fmt::Display, detail: &str) -> String {
    if detail.is_empty() { value.to_string() } else { format!("{value} ({detail})") }
}

fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

fn size(bytes: Option<u64>) -> String {
    or_dash(bytes.map(ByteSize))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ballast_local::report::{PoolState, ReplicaReport, VolumeState};

    #[test]
    fn unknown_values_are_dashes() {
        let pool: PoolReport = serde_json::from_value(serde_json::json!({
            "name": "pool-0", "state": "Unknown", "detail": "not responding", "devices": []
        }))
        .unwrap();
        assert_eq!(pool.state, PoolState::Unknown);
        let text = pools(&[pool]);
        let line = text.lines().nth(1).unwrap();
        assert!(line.contains("Unknown (not responding)"), "{text}");
        assert_eq!(line.split_whitespace().filter(|word| *word == "-").count(), 5, "{text}");
    }

    #[test]
    fn every_replica_has_its_line() {
        let replica = |pool: &str, role: &str, index| ReplicaReport {
            pool: pool.to_owned(),
            replica: 1,
            role: role.to_owned(),
            applied_index: index,
            last_index: index,
            allocated_bytes: index.map(|_| 7 << 20),
            mapped_bytes: index.map(|_| 5 << 20),
            shared_bytes: index.map(|_| 2 << 20),
            snapshot_bytes: index.map(|_| 1 << 20),
            clearing_percent: index.map(|_| 40),
            lag_bytes: None,
            lag_ms: None,
            detail: String::new(),
        };
        let volume = VolumeReport {
            name: "demo".to_owned(),
            id: String::new(),
            iqn: "iqn.x:demo".to_owned(),
            size_bytes: 1 << 30,
            state: VolumeState::Degraded,
            detail: "1 of 2 replicas take part".to_owned(),
            target_state: "online".to_owned(),
            sessions: Some(1),
            epoch: Some(2),
            tolerated_losses: Some(0),
            witness: None,
            replicas: vec![replica("pool-0", "leader", Some(7)), replica("pool-1", "unknown", None)],
        };
        let text = usage(std::slice::from_ref(&volume));
        let words = |line: usize| text.lines().nth(line).unwrap().split_whitespace().collect::<Vec<_>>().join(" ");
        assert_eq!(words(1), "demo pool-0 1 GiB 5 MiB 2 MiB 1 MiB 3 MiB 7 MiB reclaiming deleted snapshots, 40 %");
        assert_eq!(words(2), "demo pool-1 1 GiB - - - - -");
        let text = volumes(&[volume]);
        assert!(text.contains("pool-0 leader @7") && text.contains("pool-1 unknown\n"), "{text}");
        assert!(text.contains("1 GiB") && text.contains("iqn.x:demo"), "{text}");
    }
}
