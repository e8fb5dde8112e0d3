//! Human-readable tables, at most 100 columns wide. An unknown value is shown as `-`, never as a stale value. Text of
//! unbounded length, such as a cause or a path, goes below its row.

use ballast_kubectl::text::{Table, wrap};
use ballast_local::report::{
    DetailedStatus, DeviceReport, PoolReport, ProcessReport, ScrubReport, SnapshotReport, VolumeReport,
};
use ballast_local::size::ByteSize;
use ballast_overview::command::Flags;

use super::{hosts, rewind};

/// `ballast status`
pub(crate) fn status(status: &DetailedStatus) -> String {
    let report = &status.report;
    // Standalone processes have no data directory.
    let data = if report.data_dir.is_empty() { String::new() } else { format!("   data {}", report.data_dir) };
    let head = wrap(0, &format!("target {}{data}", report.portal));
    let volumes = volumes(status);
    format!("{head}\n{}\n{}\n{volumes}", processes(&report.processes), pools(&report.pools))
}

/// The supervisor's child processes.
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
    let header = ["POOL", "STATE", "ALLOCATED", "DELETED", "FREE", "CAPACITY", "REPLICAS"];
    let mut table = Table::new(&header, &[2, 3, 4, 5, 6]);
    for pool in pools {
        table.row([
            if pool.draining { format!("{} (draining)", pool.name) } else { pool.name.clone() },
            pool.state.to_string(),
            size(pool.allocated_bytes),
            size(pool.deleted_bytes),
            size(pool.free_bytes),
            size(pool.capacity_bytes),
            or_dash(pool.replicas),
        ]);
        table.note(&pool.detail);
        for one in &pool.devices {
            table.note(&device(one));
        }
    }
    table.to_string()
}

fn device(device: &DeviceReport) -> String {
    match device.bad_blocks.unwrap_or(0) {
        0 => device.path.clone(),
        bad => format!("{} ({bad} bad blocks)", device.path),
    }
}

/// `ballast volume usage`
pub(crate) fn usage(volumes: &[VolumeReport]) -> String {
    let header = ["VOLUME", "POOL", "SIZE", "WRITTEN", "SHARED", "SNAPSHOTS", "LOG", "ALLOCATED"];
    let mut table = Table::new(&header, &[2, 3, 4, 5, 6, 7]);
    for (volume, replica) in volumes.iter().flat_map(|volume| volume.replicas.iter().map(move |one| (volume, one))) {
        let own = replica.mapped_bytes.zip(replica.shared_bytes).map(|(mapped, shared)| mapped.saturating_sub(shared));
        let known = own.zip(replica.snapshot_bytes).map(|(own, snapshots)| own + snapshots);
        let log = replica.allocated_bytes.zip(known).map(|(allocated, known)| allocated.saturating_sub(known));
        table.row([
            volume.name.clone(),
            replica.pool.clone(),
            ByteSize(volume.size_bytes).to_string(),
            size(replica.mapped_bytes),
            size(replica.shared_bytes),
            size(replica.snapshot_bytes),
            size(log),
            size(replica.allocated_bytes),
        ]);
        if let Some(done) = replica.clearing_percent {
            table.note(&format!("reclaiming deleted snapshots, {done} %"));
        }
    }
    table.to_string()
}

/// `ballast volume list`: one line for each replica, and then the IQN and the causes.
pub(crate) fn volumes(status: &DetailedStatus) -> String {
    let flags = Flags::local(&status.report.data_dir);
    let mut table = Table::new(&["VOLUME", "SIZE", "STATE", "TARGET", "SESSIONS", "REPLICAS"], &[1, 4]);
    for volume in &status.report.volumes {
        let members = || volume.replicas.iter().chain(&volume.witness);
        let mut replicas = members().map(|replica| {
            let index = replica.applied_index.map_or_else(String::new, |index| format!(" @{index}"));
            format!("{} {}{index}", replica.pool, replica.role)
        });
        table.row([
            volume.name.clone(),
            ByteSize(volume.size_bytes).to_string(),
            volume.state.to_string(),
            volume.target_state.clone(),
            or_dash(volume.sessions),
            replicas.next().unwrap_or_default(),
        ]);
        for replica in replicas {
            table.row(["", "", "", "", "", &replica]);
        }
        table.note(&volume.iqn);
        table.note(&flags.apply(&volume.detail));
        for host in status.hosts.get(&volume.name).into_iter().flatten() {
            table.note(&hosts::note(host));
        }
        let notes =
            status.rewind.get(&volume.name).map(|window| rewind::notes(window, &volume.name, volume.size_bytes));
        for note in notes.unwrap_or_default() {
            table.note(&flags.apply(&note));
        }
        for replica in members().filter(|replica| !replica.detail.is_empty()) {
            table.note(&format!("{}: {}", replica.pool, replica.detail));
        }
    }
    table.to_string()
}

fn time(milliseconds: u64) -> String {
    let time = i64::try_from(milliseconds).ok().and_then(|time| jiff::Timestamp::from_millisecond(time).ok());
    or_dash(time.map(|time| time.strftime("%Y-%m-%d %H:%M:%S UTC").to_string()))
}

/// `ballast pool scrub`
pub(crate) fn scrubs(scrubs: &[ScrubReport]) -> String {
    let mut table = Table::new(&["POOL", "SCRUB", "READ", "LEFT", "LAST COMPLETE"], &[]);
    for scrub in scrubs {
        let runs = scrub.state.as_deref().is_some_and(|state| state != "idle");
        let progress = format!("{} of {}", ByteSize(scrub.done_bytes), ByteSize(scrub.total_bytes));
        table.row([
            scrub.pool.clone(),
            scrub.state.clone().unwrap_or_else(|| "unknown".to_owned()),
            or_dash(runs.then_some(progress)),
            or_dash(scrub.remaining_s.map(|left| format!("{} min", left.div_ceil(60)))),
            or_dash(scrub.last_finished_s.map(|finished| time(finished.saturating_mul(1000)))),
        ]);
        table.note(&scrub.detail);
        let results = [
            ("found so far", runs.then_some((scrub.damaged_blocks, scrub.unrepaired_blocks))),
            ("last result", scrub.last_damaged_blocks.zip(scrub.last_unrepaired_blocks)),
        ];
        for (name, result) in results {
            if let Some((damaged, left)) = result {
                table.note(&format!("{name}: {damaged} damaged, {left} not repaired"));
            }
        }
    }
    table.to_string()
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

/// Renders a plain table. `right` lists the right-aligned (numeric) columns.
pub(crate) fn render(header: &[&str], right: &[usize], rows: impl Iterator<Item = Vec<String>>) -> String {
    let mut table = Table::new(header, right);
    for row in rows {
        table.row(row);
    }
    table.to_string()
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

    fn status_of(volume: &VolumeReport) -> DetailedStatus {
        let report =
            serde_json::json!({"portal": "", "data_dir": "/data", "processes": [], "volumes": [volume], "pools": []});
        serde_json::from_value(serde_json::json!({ "report": report })).unwrap()
    }

    #[test]
    fn unknown_values_are_dashes() {
        let pool: PoolReport = serde_json::from_value(serde_json::json!({
            "name": "pool-0", "state": "Unknown", "detail": "not responding", "devices": []
        }))
        .unwrap();
        assert_eq!(pool.state, PoolState::Unknown);
        let text = pools(&[pool]);
        let line = text.lines().nth(1).unwrap();
        assert!(line.contains("Unknown") && text.ends_with("\n    not responding\n"), "{text}");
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
        assert_eq!(words(1), "demo pool-0 1 GiB 5 MiB 2 MiB 1 MiB 3 MiB 7 MiB");
        assert_eq!(words(2), "reclaiming deleted snapshots, 40 %");
        assert_eq!(words(3), "demo pool-1 1 GiB - - - - -");
        let text = volumes(&status_of(&volume));
        assert!(text.contains("pool-0 leader @7") && text.contains("pool-1 unknown\n"), "{text}");
        assert!(text.contains("1 GiB") && text.contains("iqn.x:demo"), "{text}");
    }

    #[test]
    fn long_names_and_degraded_volumes_fit_100_columns() {
        let (name, large) = ("n".repeat(63), (1023u64 << 30) + 4096);
        let detail = format!("rebuild stalled: \x1b[2J{}", "no space ".repeat(20));
        let replica = serde_json::json!({
            "pool": "pool-10", "replica": 1, "role": "follower", "applied_index": u32::MAX, "detail": detail,
            "allocated_bytes": large, "mapped_bytes": large, "shared_bytes": large, "snapshot_bytes": large,
        });
        let iqn = format!("iqn.2016-09.com.openebs.cstor:{name}");
        let volume: VolumeReport = serde_json::from_value(serde_json::json!({
            "name": name, "id": "", "iqn": iqn, "size_bytes": large, "state": "Degraded", "detail": detail,
            "target_state": "online", "replicas": [replica, replica, replica],
        }))
        .unwrap();
        let pool: PoolReport = serde_json::from_value(serde_json::json!({
            "name": name, "state": "Unknown", "detail": detail, "draining": true, "devices": [], "free_bytes": large,
        }))
        .unwrap();
        let listed = volumes(&status_of(&volume));
        assert!(
            listed.contains(&iqn) && listed.contains(" Degraded ") && listed.contains("pool-10: rebuild"),
            "{listed}"
        );
        for text in [listed, usage(&[volume]), pools(&[pool])] {
            assert!(text.lines().all(|line| line.len() <= 100 && !line.contains(char::is_control)), "{text}");
        }
    }
}
