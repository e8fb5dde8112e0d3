//! Creates a pool: superblocks, an empty metadata store, and then the labels.

use std::fs::OpenOptions;
use std::io;
use std::sync::Arc;

use ballast_api::PoolId;

use super::add_device::Growth;
use crate::device::labels::{is_side, lock, read_label};
use crate::device::mirror::Mirror;
use crate::device::probe::{Probe, probe};
use crate::device::{AlignedBuf, Device, MAX_DEVICES, PoolDevice, Purpose, SuperblockStore};
use crate::error::{PoolError, Result};
use crate::format::BLOCK;
use crate::format::label::{DATA_START, LABEL_OFFSETS, Label, Layout, MAX_SIDES, roster};
use crate::format::root::{ROOT_KEY, Root};
use crate::format::superblock::{Owner, Superblock};
use crate::journal::MIN_RING_BYTES;
use crate::meta::{Change, MetaStore, Pages, TreeStore, region_len};
use crate::types::{DeviceConfig, PoolConfig};

const MIB: u64 = 1 << 20;
/// The least room for data that a device must have.
const MIN_EXTENTS: u64 = 256 << 10;

/// Makes a missing file, sparse.
pub(crate) fn make_file(device: &DeviceConfig) -> io::Result<()> {
    let Some(size) = device.size else { return Ok(()) };
    match OpenOptions::new().write(true).create_new(true).open(&device.path) {
        Ok(file) => {
            file.set_len(size / BLOCK * BLOCK)?;
            file.sync_all()?;
            // The name must survive a power loss as well.
            match device.path.parent().filter(|parent| !parent.as_os_str().is_empty()) {
                Some(parent) => std::fs::File::open(parent)?.sync_all(),
                None => std::fs::File::open(".")?.sync_all(),
            }
        }
        // Between these two steps it may have been interrupted.
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists && is_absent(device) => {
            let file = OpenOptions::new().write(true).open(&device.path)?;
            file.set_len(size / BLOCK * BLOCK)?;
            file.sync_all()
        }
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        Err(e) => Err(e),
    }
}

/// Where things go on a new device that has so much of the pool's metadata.
pub(crate) fn layout(device: &PoolDevice, meta_bytes: u64, config: &PoolConfig) -> Result<Layout> {
    let size = device.raw().len();
    let journal = config.journal_bytes.unwrap_or((size / 32).clamp(32 * MIB, 256 * MIB).min(size / 4));
    let journal_bytes = journal.max(MIN_RING_BYTES) / BLOCK * BLOCK;
    let meta_bytes = meta_bytes / BLOCK * BLOCK;
    let journal_offset = DATA_START + meta_bytes;
    let layout = Layout {
        annexes: Default::default(),
        size: size / BLOCK * BLOCK,
        meta_offset: DATA_START,
        meta_bytes,
        journal_offset,
        journal_bytes,
        extents_offset: journal_offset + journal_bytes,
    };
    if layout.extents_offset + MIN_EXTENTS > layout.size {
        return Err(PoolError::BadLabel {
            device: device.name.clone(),
            why: format!(
                "the device has {} bytes but needs at least {}",
                layout.size,
                layout.extents_offset + MIN_EXTENTS
            ),
        });
    }
    Ok(layout)
}

/// Refuses more devices than a pool can have.
pub(crate) fn check_count(given: usize) -> Result<()> {
    if given > MAX_DEVICES { Err(PoolError::TooManyDevices { given, limit: MAX_DEVICES }) } else { Ok(()) }
}

/// Makes a pool on blank devices, or on those where its making was interrupted.
pub(crate) fn create_on(devices: &[Arc<dyn Device>], config: &PoolConfig) -> Result<PoolId> {
    let devices = wrap(devices);
    locked(&devices, || match probe(&devices)? {
        Probe::Pool { device, label, .. } => Err(PoolError::ForeignDevice { device, found: label }),
        Probe::Unfinished => {
            clear_labels(&devices)?;
            make(&devices, config)
        }
        Probe::Blank => make(&devices, config),
    })
}

/// The same, unless there is a pool: then it grows by those devices that are blank. Opening tells whether it is whole.
pub(crate) fn create_or_grow(devices: &[Arc<dyn Device>], config: &PoolConfig, lost_sides: bool) -> Result<()> {
    let devices = wrap(devices);
    let grown = locked(&devices, || {
        let Some(found) = probe_unless_dead(&devices)? else { return Ok(()) };
        match found {
            Probe::Pool { contents, .. } => {
                if let Some(growth) = Growth::of(&devices, &contents, lost_sides)? {
                    growth.run(config)?;
                }
                return Ok(());
            }
            Probe::Unfinished => clear_labels(&devices)?,
            Probe::Blank => {}
        }
        make(&devices, config).map(drop)
    });
    match grown {
        // Opening tells whether the pool can do without it.
        Err(PoolError::Locked { .. }) if devices.iter().all(|device| is_side(device)) => Ok(()),
        grown => grown,
    }
}

/// `None`: a part of a device cannot be read, and there is a pool. Opening tells whether that can do without it.
fn probe_unless_dead(devices: &[Arc<PoolDevice>]) -> Result<Option<Probe>> {
    match probe(devices) {
        Err(PoolError::Io { .. }) if devices.iter().any(|device| read_label(device).is_ok()) => Ok(None),
        found => found.map(Some),
    }
}

/// Whether files may be made beside these devices, for a new pool or for one that grows. A file that is missing from a
/// pool is not made up for by an empty one.
pub(crate) fn takes_new_files(devices: &[Arc<dyn Device>], lost_sides: bool) -> Result<bool> {
    let devices = wrap(devices);
    locked(&devices, || match probe_unless_dead(&devices)? {
        Some(Probe::Blank) => Ok(true),
        Some(Probe::Unfinished) | None => Ok(false),
        Some(Probe::Pool { contents, .. }) => match Growth::of(&devices, &contents, lost_sides) {
            Err(PoolError::DeviceMissing { .. }) => Ok(false),
            // Nor is a side of a mirror.
            growth => Ok(growth?.is_some_and(|growth| growth.missing_sides().is_empty())),
        },
    })
}

/// Whether a file has to be made: it is missing, or its making was interrupted.
pub(crate) fn is_absent(device: &DeviceConfig) -> bool {
    device.size.is_some()
        && match std::fs::metadata(&device.path) {
            Ok(found) => found.is_file() && found.len() == 0,
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        }
}

fn wrap(devices: &[Arc<dyn Device>]) -> Vec<Arc<PoolDevice>> {
    devices.iter().map(|device| Arc::new(PoolDevice::new(Arc::clone(device)))).collect()
}

fn locked<T>(devices: &[Arc<PoolDevice>], work: impl FnOnce() -> Result<T>) -> Result<T> {
    let unlock = |devices: &[Arc<PoolDevice>]| devices.iter().for_each(|device| drop(device.raw().unlock()));
    for (at, device) in devices.iter().enumerate() {
        if let Err(error) = lock(device) {
            unlock(&devices[..at]);
            return Err(error);
        }
    }
    let result = work();
    unlock(devices);
    result
}

/// What a pool is made of: these devices, or mirrors of so many of them, in their order.
pub(crate) fn grouped(devices: &[Arc<PoolDevice>], sides: usize) -> Result<Vec<Arc<PoolDevice>>> {
    if sides <= 1 {
        return Ok(devices.to_vec());
    }
    if sides > MAX_SIDES {
        return Err(PoolError::WrongSides { why: format!("a mirror has at most {MAX_SIDES} legs, not {sides}") });
    }
    if !devices.len().is_multiple_of(sides) {
        let why = format!("{} devices cannot be divided into mirrors of {sides} legs", devices.len());
        return Err(PoolError::WrongSides { why });
    }
    let mirror = |sides: &[Arc<PoolDevice>]| Arc::new(PoolDevice::mirrored(Arc::new(Mirror::of_blank(sides))));
    Ok(devices.chunks(sides).map(mirror).collect())
}

fn clear_labels(devices: &[Arc<PoolDevice>]) -> Result<()> {
    for device in devices {
        tracing::warn!(device = device.name, "pool creation was interrupted; starting again");
        clear_label(device)?;
    }
    Ok(())
}

/// Removes a label, or what is left of one, while the superblocks still say that it was never used.
pub(crate) fn clear_label(device: &PoolDevice) -> Result<()> {
    let zeroes = AlignedBuf::new(BLOCK as usize);
    let copies: Vec<(u64, &[u8])> = LABEL_OFFSETS.iter().map(|offset| (*offset, zeroes.as_slice())).collect();
    let mut blank = true;
    for offset in LABEL_OFFSETS {
        let mut bytes = vec![0; BLOCK as usize];
        device.read_at(offset, &mut bytes)?;
        blank &= bytes.iter().all(|byte| *byte == 0);
    }
    if blank {
        return Ok(());
    }
    device.write_many(&copies, |_| Purpose::Superblock)?;
    device.flush()
}

fn make(devices: &[Arc<PoolDevice>], config: &PoolConfig) -> Result<PoolId> {
    if devices.is_empty() {
        return Err(PoolError::invalid("a pool has at least one device"));
    }
    let devices = grouped(devices, usize::from(config.sides))?;
    check_count(devices.len())?;
    let total: u64 = devices.iter().map(|device| device.raw().len()).sum();
    let pool = PoolId::random();
    let mut layouts = Vec::new();
    for (index, device) in devices.iter().enumerate() {
        let meta_bytes = if index == 0 { config.meta_bytes.unwrap_or_else(|| region_len(total)) } else { 0 };
        layouts.push(layout(device, meta_bytes, config)?);
    }
    for (device, layout) in devices.iter().zip(&layouts) {
        first_superblock(device, pool, layout)?;
    }
    let store = TreeStore::create(&devices[0], pool, Pages::of(&devices, &layouts))?;
    let root = Root { heads: vec![0; devices.len()], next_slot: 1, ..Root::default() };
    store.commit(vec![Change::Put(ROOT_KEY.to_vec(), root.encode())])?;
    drop(store);
    // The labels last: a pool that was half made is no pool.
    let ids: Vec<[u8; 16]> = devices.iter().map(|device| new_id(device)).collect();
    for (index, (device, layout)) in devices.iter().zip(&layouts).enumerate() {
        let label = Label {
            pool,
            device: ids[index],
            index: index as u8,
            devices: devices.len() as u8,
            layout: *layout,
            name: config.name.clone(),
            roster: roster(&ids),
            mirror: None,
        };
        first_label(device, &label)?;
    }
    tracing::info!(%pool, name = config.name, devices = devices.len(), "pool created");
    Ok(pool)
}

/// Makes a blank device ready for its label: it has a superblock that says "never opened".
pub(crate) fn first_superblock(
    device: &Arc<PoolDevice>,
    pool: PoolId,
    layout: &Layout,
) -> Result<Arc<SuperblockStore>> {
    clear_label(device)?;
    let sparse = device.raw().needs_preparation();
    if sparse {
        device.preallocate(0, DATA_START, || MIB)?;
        device.preallocate(layout.journal_offset, layout.journal_bytes, || MIB)?;
        device.flush()?;
    }
    let superblock = Superblock {
        pool,
        generation: 0,
        incarnation: 0,
        clean: true,
        prepared: if sparse { 0 } else { layout.extent_blocks() },
        meta_len: 0,
        owner: Owner::default(),
    };
    let supers = Arc::new(SuperblockStore::new(Arc::clone(device), superblock));
    supers.update(|_| {})?;
    Ok(supers)
}

/// The id of a new device of a pool.
pub(crate) fn new_id(device: &PoolDevice) -> [u8; 16] {
    device.mirror().and_then(|mirror| mirror.label()).map_or_else(|| *PoolId::random().as_bytes(), |mirror| mirror.id)
}

/// Writes both copies of the label of a device that has none; of a mirror, those of all sides.
pub(crate) fn first_label(device: &PoolDevice, label: &Label) -> Result<()> {
    if let Some(mirror) = device.mirror() {
        return mirror.first_labels(label);
    }
    let bytes = label.encode();
    let copies: Vec<(u64, &[u8])> = LABEL_OFFSETS.iter().map(|offset| (*offset, bytes.as_slice())).collect();
    device.write_many(&copies, |_| Purpose::Superblock)?;
    device.flush()
}
