//! Inspects a closed pool: labels, superblocks, journal, maps, allocator, and optionally every payload.
//!
//! The devices are only read. Recovery runs as usual, on an overlay that keeps its writes in memory.

mod report;

use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use report::{DeviceReport, InspectReport, KindReport, ReplicaReport, SnapshotReport};

use super::open::open;
use super::ownership::check;
use crate::background::scrub::Scrub;
use crate::device::labels::{members, read_label, read_superblock};
use crate::device::{Device, FileDevice, Overlay, PoolDevice};
use crate::error::{PoolError, Result};
use crate::format::BLOCK;
use crate::format::label::{LABEL_OFFSETS, Label};
use crate::format::lineage::{Snapshot, Visibility};
use crate::format::superblock::Superblock;
use crate::meta::MetaStore;
use crate::state::{DamagedTails, Kind, ReplicaState};
use crate::types::{OpenOptions, SideState, SideStats};

/// The first byte of each kind of key in the metadata store (`format/root.rs`), and its description.
const KINDS: [(char, &str); 10] = [
    ('R', "the root of the last checkpoint"),
    ('V', "replicas: size, marks, vote, snapshots"),
    ('L', "leaves of maps: 512 blocks of a volume each, with addresses, births and checksums"),
    ('O', "old leaf versions that snapshots use, as deltas"),
    ('D', "blocks that only snapshots hold"),
    ('E', "log entries, in chunks of 64, without their payload"),
    ('A', "used blocks, one bit each, in regions of 64 MiB"),
    ('H', "discarded free space"),
    ('P', "how far the journals of other pools had got"),
    ('s', "the scrub's record"),
];

/// Inspects a pool that is not open. With `verify`, every payload that is still needed is read and checked.
pub fn inspect(paths: &[PathBuf], verify: bool) -> Result<InspectReport, PoolError> {
    inspect_on(open_read_only(paths)?, verify)
}

pub(crate) fn open_read_only(paths: &[PathBuf]) -> Result<Vec<Arc<dyn Device>>> {
    let mut devices: Vec<Arc<dyn Device>> = Vec::new();
    for path in paths {
        let name = path.display().to_string();
        devices.push(Arc::new(FileDevice::open_read_only(path).map_err(|e| PoolError::io(&name, "open", e))?));
    }
    Ok(devices)
}

/// Like [`inspect()`], with open devices.
pub fn inspect_on(devices: Vec<Arc<dyn Device>>, verify: bool) -> Result<InspectReport, PoolError> {
    let overlays: Vec<Arc<dyn Device>> =
        devices.into_iter().map(|device| Arc::new(Overlay::new(device)) as _).collect();
    let plain: Vec<Arc<PoolDevice>> =
        overlays.iter().map(|device| Arc::new(PoolDevice::new(Arc::clone(device)))).collect();
    let members = members(plain)?;
    let devices = members.labels.iter().zip(&members.supers).zip(&members.devices);
    let reports = devices.map(|((label, sb), device)| device_report(label, sb, device)).collect();
    let name = format!("{} ({})", members.labels[0].name, members.labels[0].pool);
    let version = LABEL_OFFSETS.into_iter().find_map(|offset| {
        let mut block = vec![0; BLOCK as usize];
        members.devices[0].read_at(offset, &mut block).ok()?;
        Label::version_of(&block)
    });
    let engine = open(overlays, OpenOptions { manual: true, ..OpenOptions::default() }, DamagedTails::Cut)?;
    let state = engine.state();
    let check = check(&state, &*engine.meta, &engine.devices, verify)?;
    let mut replicas: Vec<ReplicaReport> = state.replicas().values().map(report).collect();
    replicas.sort_by_key(|replica| replica.volume);
    Ok(InspectReport {
        pool: name,
        version: version.unwrap_or(0),
        devices: reports,
        metadata: KINDS.into_iter().map(|kind| measure_kind(&*engine.meta, kind)).collect::<Result<_>>()?,
        scrub: Scrub::load(&*engine.meta, &engine.options).last(),
        journal: (state.journal().durable().seq - state.journal().live_batches(), state.journal().durable().seq),
        replicas,
        used_blocks: state.bitmap().used(),
        verified_blocks: check.verified,
        problems: check.problems.iter().map(ToString::to_string).collect(),
    })
}

/// Reports one device's label and superblock, for when the rest of its pool is missing or does not
/// match. Also returns a description of its place in that pool.
pub fn inspect_device(path: &Path) -> Result<(String, DeviceReport), PoolError> {
    let name = path.display().to_string();
    let device = FileDevice::open_read_only(path).map_err(|e| PoolError::io(&name, "open", e))?;
    let device = PoolDevice::new(Arc::new(device));
    let label = read_label(&device)?;
    let superblock = read_superblock(&device, &label)?;
    let side = label.mirror.as_ref().map_or_else(String::new, |mirror| format!(", mirror leg {}", mirror.leg));
    let place = format!("{} ({}), device {} of {}{side}", label.name, label.pool, label.index, label.devices);
    Ok((place, device_report(&label, &superblock, &device)))
}

fn device_report(label: &Label, sb: &Superblock, device: &PoolDevice) -> DeviceReport {
    DeviceReport {
        name: device.name.clone(),
        index: label.index,
        size: label.layout.size,
        metadata: (label.layout.meta_offset, label.layout.meta_bytes),
        journal: (label.layout.journal_offset, label.layout.journal_bytes),
        extents: (label.layout.extents_offset, label.layout.extent_blocks() * BLOCK),
        prepared: sb.preallocated * BLOCK,
        clean: sb.clean,
        incarnation: sb.incarnation,
        owner: format!("process {} on {}", sb.owner.pid, sb.owner.host),
        sides: device.mirror().map(|mirror| mirror.stats()).unwrap_or_default().into_iter().map(state_of).collect(),
    }
}

fn state_of(side: SideStats) -> (String, SideState) {
    (side.name, side.state)
}

fn measure_kind(meta: &dyn MetaStore, (key, what): (char, &'static str)) -> Result<KindReport> {
    let (from, mut found) = (key as u8, KindReport { key, what, count: 0, bytes: 0 });
    crate::meta::for_each(meta, &[from], &[from + 1], |(key, value)| {
        found.count += 1;
        found.bytes += (key.len() + value.len()) as u64;
        Ok(())
    })?;
    Ok(found)
}

fn report(rs: &ReplicaState) -> ReplicaReport {
    let snapshot = |snapshot: &Snapshot| SnapshotReport {
        id: snapshot.id,
        index: snapshot.mark.index,
        epoch: snapshot.generation,
        mapped: snapshot.mapped,
        hidden: snapshot.visibility != Visibility::Visible,
    };
    ReplicaReport {
        volume: rs.volume(),
        kind: match rs.kind() {
            Kind::Live => "replica",
            Kind::Deleted => "deleted replica",
            Kind::Staging | Kind::Abandoned => "unfinished install",
        },
        slot: rs.slot(),
        blocks: rs.capacity(),
        mapped: rs.map().mapped(),
        inherited: rs.map().lineage().inherited,
        held: rs.map().lineage().held,
        log_only: rs.log().log_only(),
        log: rs.log().bounds(),
        applied: rs.applied_index(),
        committed: rs.log().committed().map(|mark| mark.index),
        snapshots: rs.map().lineage().snapshots.iter().map(snapshot).collect(),
        origin: rs.map().lineage().origin.map(|origin| (origin.slot, origin.generation)),
    }
}
