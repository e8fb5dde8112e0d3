//! Looking at a pool without opening it: labels, superblocks, journal, maps, allocator, and (on request) every payload.
//!
//! The devices are only read. Recovery runs as it would at an opening, over a layer that keeps its writes in memory.

mod report;

use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

pub use report::{DeviceReport, InspectReport, KindReport, ReplicaReport, SnapshotReport};

use crate::error::{PoolError, Result};
use crate::format::BLOCK;
use crate::format::label::{LABEL_OFFSETS, Label};
use crate::format::lineage::{Snapshot, Standing};
use crate::format::superblock::Superblock;
use crate::io::{Device, FileDevice, PoolDevice};
use crate::members::{members, read_label, read_superblock};
use crate::meta::MetaStore;
use crate::ownership::check;
use crate::recover;
use crate::state::replica::{Kind, ReplicaState};
use crate::types::{OpenOptions, SideState, SideStats};

/// What the keys of the metadata store begin with (`format/root.rs`).
const KINDS: [(char, &str); 9] = [
    ('R', "the root of the last checkpoint"),
    ('V', "replicas: size, marks, vote, snapshots"),
    ('L', "leaves of maps: 512 blocks of a volume each, with addresses, births and checksums"),
    ('O', "old versions of leaves, which snapshots show: what the next one has otherwise"),
    ('D', "blocks that only snapshots hold"),
    ('E', "log entries, 64 together, without their payload"),
    ('A', "used blocks, one bit each, 64 MiB together"),
    ('H', "free space that was given back below"),
    ('s', "the scrub's record"),
];

/// Looks at a pool that nobody has open. With `verify` every payload is read and checked.
pub fn inspect(paths: &[PathBuf], verify: bool) -> Result<InspectReport, PoolError> {
    inspect_on(open_read_only(paths)?, verify)
}

fn open_read_only(paths: &[PathBuf]) -> Result<Vec<Arc<dyn Device>>> {
    let mut devices: Vec<Arc<dyn Device>> = Vec::new();
    for path in paths {
        let name = path.display().to_string();
        devices.push(Arc::new(FileDevice::open_read_only(path).map_err(|e| PoolError::io(&name, "open", e))?));
    }
    Ok(devices)
}

/// The same on given devices.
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
    let shared = recover::open(overlays, OpenOptions { manual: true, ..OpenOptions::default() })?;
    let core = shared.core();
    let check = check(&core, &*shared.meta, &shared.devices.iter().cloned().collect::<Vec<_>>(), verify)?;
    let mut replicas: Vec<ReplicaReport> = core.replicas.values().map(report).collect();
    replicas.sort_by_key(|replica| replica.volume);
    Ok(InspectReport {
        pool: name,
        version: version.unwrap_or(0),
        devices: reports,
        metadata: KINDS.into_iter().map(|kind| weigh(&*shared.meta, kind)).collect::<Result<_>>()?,
        scrub: shared.scrub.last(),
        journal: (core.journal.durable_seq - core.journal.live_batches(), core.journal.durable_seq),
        replicas,
        used_blocks: core.alloc.used(),
        verified_blocks: check.verified,
        problems: check.problems,
    })
}

/// What the label and the superblock of one device say: all there is to see when the others of its pool are missing, or do not fit. Also says
/// which pool it is of.
pub fn inspect_device(path: &Path) -> Result<(String, DeviceReport), PoolError> {
    let name = path.display().to_string();
    let device = FileDevice::open_read_only(path).map_err(|e| PoolError::io(&name, "open", e))?;
    let device = PoolDevice::new(Arc::new(device));
    let label = read_label(&device)?;
    let superblock = read_superblock(&device, &label)?;
    let side = label.mirror.as_ref().map_or_else(String::new, |mirror| format!(", side {} of a mirror", mirror.side));
    let of = format!("{} ({}), device {} of {}{side}", label.name, label.pool, label.index, label.devices);
    Ok((of, device_report(&label, &superblock, &device)))
}

fn device_report(label: &Label, sb: &Superblock, device: &PoolDevice) -> DeviceReport {
    DeviceReport {
        name: device.name.clone(),
        index: label.index,
        size: label.layout.size,
        metadata: (label.layout.meta_offset, label.layout.meta_bytes),
        journal: (label.layout.journal_offset, label.layout.journal_bytes),
        extents: (label.layout.extents_offset, label.layout.extent_blocks() * BLOCK),
        prepared: sb.prepared * BLOCK,
        clean: sb.clean,
        incarnation: sb.incarnation,
        owner: format!("process {} on {}", sb.owner.pid, sb.owner.host),
        sides: device.mirror().map(|mirror| mirror.stats()).unwrap_or_default().into_iter().map(state_of).collect(),
    }
}

fn state_of(side: SideStats) -> (String, SideState) {
    (side.name, side.state)
}

fn weigh(meta: &dyn MetaStore, (key, what): (char, &'static str)) -> Result<KindReport> {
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
        epoch: snapshot.epoch,
        mapped: snapshot.mapped,
        hidden: snapshot.standing != Standing::Visible,
    };
    ReplicaReport {
        volume: rs.volume,
        kind: match rs.kind {
            Kind::Live => "replica",
            Kind::Deleted => "deleted replica",
            Kind::Shadow { .. } => "unfinished install",
        },
        slot: rs.slot,
        blocks: rs.capacity,
        mapped: rs.mapped,
        inherited: rs.lineage.inherited,
        held: rs.lineage.held,
        log_only: rs.log_only,
        log: rs.log.front().zip(rs.log.back()).map(|(first, last)| (first.stored.mark.index, last.stored.mark.index)),
        applied: rs.applied_index(),
        committed: rs.committed.map(|mark| mark.index),
        snapshots: rs.lineage.snapshots.iter().map(snapshot).collect(),
        origin: rs.lineage.origin.map(|origin| (origin.slot, origin.epoch)),
    }
}

impl crate::Pool {
    /// Opens a stopped pool without writing to its devices. The pool is manual, and all changes,
    /// including those of recovery, stay in memory.
    pub fn open_in_memory(paths: &[PathBuf]) -> Result<Self, PoolError> {
        let overlays = open_read_only(paths)?.into_iter().map(|device| Arc::new(Overlay::new(device)) as _);
        Self::open_on(overlays.collect(), OpenOptions { manual: true, ..OpenOptions::default() })
    }

    /// Compares the allocator with maps and logs, as [`inspect()`] does, while the pool is open but idle; returns what
    /// is wrong.
    pub fn check(&self, verify: bool) -> Result<Vec<String>, PoolError> {
        let shared = self.shared();
        let _one = shared.no_checkpoint();
        let core = shared.core();
        check(&core, &*shared.meta, &shared.devices.iter().cloned().collect::<Vec<_>>(), verify)
            .map(|check| check.problems)
    }
}

/// A device whose writes stay in memory.
#[derive(Debug)]
struct Overlay {
    below: Arc<dyn Device>,
    pages: Mutex<HashMap<u64, Vec<u8>>>,
}

impl Overlay {
    fn new(below: Arc<dyn Device>) -> Self {
        Self { below, pages: Mutex::new(HashMap::new()) }
    }
}

impl Device for Overlay {
    fn name(&self) -> String {
        self.below.name()
    }

    fn len(&self) -> u64 {
        self.below.len()
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        self.below.read_at(offset, buf)?;
        let pages = self.pages.lock().unwrap_or_else(PoisonError::into_inner);
        let end = offset + buf.len() as u64;
        for page in offset / BLOCK..end.div_ceil(BLOCK) {
            if let Some(bytes) = pages.get(&page) {
                let (from, to) = ((page * BLOCK).max(offset), ((page + 1) * BLOCK).min(end));
                buf[(from - offset) as usize..(to - offset) as usize]
                    .copy_from_slice(&bytes[(from - page * BLOCK) as usize..(to - page * BLOCK) as usize]);
            }
        }
        Ok(())
    }

    fn write_many(&self, writes: &[(u64, &[u8])]) -> io::Result<()> {
        let mut pages = self.pages.lock().unwrap_or_else(PoisonError::into_inner);
        for (offset, bytes) in writes {
            for (at, block) in bytes.chunks(BLOCK as usize).enumerate() {
                pages.insert(offset / BLOCK + at as u64, block.to_vec());
            }
        }
        Ok(())
    }

    fn flush(&self) -> io::Result<()> {
        Ok(())
    }

    fn lock(&self) -> io::Result<bool> {
        self.below.lock()
    }

    fn unlock(&self) -> io::Result<()> {
        self.below.unlock()
    }
}
