//! `ballast pool inspect`: checks the devices of a stopped pool, read-only. Fails if it finds a problem.
//!
//! The JSON is stable, like that of `ballast_local::report`:
//! ```text
//! {"pool":"pool-0 (uuid)","version":2,"devices":[{"name":"/path","index":0,"bytes":1,"journal_bytes":1,"extent_bytes":1,
//!   "prepared_bytes":1,"clean":true,"incarnation":1,"owner":"..","sides":["/path", ..]}],"checkpoint_batch":1,"last_batch":1,
//!  "metadata":[{"key":"R","values":1,"bytes":1}],
//!  "replicas":[{"volume":"uuid","kind":"replica","slot":1,"blocks":1,"mapped_blocks":1,"log_only_blocks":0,"snapshot_blocks":0,
//!   "first_index":1,"last_index":1,"applied_index":1,"committed_index":1,
//!   "snapshots":[{"id":"uuid","index":1,"mapped_blocks":1,"hidden":false}]}],"used_blocks":1,"verified_blocks":1,"problems":[]}
//! ```

use std::path::Path;

use anyhow::bail;
use ballast_pool::{InspectReport, SnapshotReport};
use serde::Serialize;

use crate::cli::PoolInspectArgs;
use crate::output::{Format, escape_lines, print};

#[derive(Serialize)]
struct Report<'a> {
    pool: &'a str,
    version: u16,
    devices: Vec<Device<'a>>,
    metadata: Vec<Kind>,
    checkpoint_batch: u64,
    last_batch: u64,
    replicas: Vec<Replica>,
    used_blocks: u64,
    verified_blocks: u64,
    problems: &'a [String],
}

#[derive(Serialize)]
struct Device<'a> {
    name: &'a str,
    index: u8,
    bytes: u64,
    journal_bytes: u64,
    extent_bytes: u64,
    prepared_bytes: u64,
    clean: bool,
    incarnation: u64,
    owner: &'a str,
    sides: Vec<&'a str>,
}

#[derive(Serialize)]
struct Kind {
    key: char,
    values: u64,
    bytes: u64,
}

#[derive(Serialize)]
struct Snapshot {
    id: String,
    index: u64,
    mapped_blocks: u64,
    hidden: bool,
}

#[derive(Serialize)]
struct Replica {
    volume: String,
    kind: &'static str,
    slot: u32,
    blocks: u64,
    mapped_blocks: u64,
    log_only_blocks: u64,
    snapshot_blocks: u64,
    first_index: Option<u64>,
    last_index: Option<u64>,
    applied_index: Option<u64>,
    committed_index: Option<u64>,
    snapshots: Vec<Snapshot>,
}

pub(super) fn run(args: &PoolInspectArgs) -> anyhow::Result<()> {
    let report = match ballast_pool::inspect(&args.paths, args.verify) {
        Ok(report) => report,
        Err(error) => {
            if args.output == Format::Table {
                print(&args.paths.iter().map(|path| escape_lines(&describe_device(path))).collect::<String>())?;
            }
            return Err(error.into());
        }
    };
    match args.output {
        Format::Table => print(&format!("{}\n", escape_lines(report.to_string().trim_end())))?,
        Format::Json => print(&ballast_kubectl::text::json(&wire(&report))?)?,
    }
    match report.problems.len() {
        0 => Ok(()),
        n => bail!("{n} problems found; copy the devices before you change anything (see docs/runbook.md)"),
    }
}

/// Describes a single device, for when the pool as a whole cannot be inspected.
fn describe_device(path: &Path) -> String {
    match ballast_pool::inspect_device(path) {
        Ok((pool, device)) => format!("member of pool {pool}\n{device}"),
        Err(error) => format!("{error}\n"),
    }
}

fn wire(report: &InspectReport) -> Report<'_> {
    let devices = report.devices.iter().map(|device| Device {
        name: &device.name,
        index: device.index,
        bytes: device.size,
        journal_bytes: device.journal.1,
        extent_bytes: device.extents.1,
        prepared_bytes: device.prepared,
        clean: device.clean,
        incarnation: device.incarnation,
        owner: &device.owner,
        sides: device.sides.iter().map(|(name, _)| name.as_str()).collect(),
    });
    let snapshot = |snapshot: &SnapshotReport| Snapshot {
        id: snapshot.id.to_string(),
        index: snapshot.index,
        mapped_blocks: snapshot.mapped,
        hidden: snapshot.hidden,
    };
    let replicas = report.replicas.iter().map(|replica| Replica {
        volume: replica.volume.to_string(),
        kind: replica.kind,
        slot: replica.slot,
        blocks: replica.blocks,
        mapped_blocks: replica.mapped,
        log_only_blocks: replica.log_only,
        snapshot_blocks: replica.held,
        first_index: replica.log.map(|(first, _)| first),
        last_index: replica.log.map(|(_, last)| last),
        applied_index: replica.applied,
        committed_index: replica.committed,
        snapshots: replica.snapshots.iter().map(snapshot).collect(),
    });
    Report {
        pool: &report.pool,
        version: report.version,
        devices: devices.collect(),
        metadata: report.metadata.iter().map(|m| Kind { key: m.key, values: m.count, bytes: m.bytes }).collect(),
        checkpoint_batch: report.journal.0,
        last_batch: report.journal.1,
        replicas: replicas.collect(),
        used_blocks: report.used_blocks,
        verified_blocks: report.verified_blocks,
        problems: &report.problems,
    }
}
