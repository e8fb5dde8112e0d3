//! Creates a pool: superblocks, an empty metadata store, and then the labels.

use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::sync::Arc;

use ballast_api::PoolId;

use super::add_device::Growth;
use super::initialize::{check_count, clear_label, first_label, first_superblock, grouped, layout, new_id};
use crate::device::labels::{is_leg, lock, read_label};
use crate::device::probe::{Probe, probe};
use crate::device::{Device, PoolDevice};
use crate::error::{PoolError, Result};
use crate::format::BLOCK;
use crate::format::label::{Label, roster};
use crate::format::root::{ROOT_KEY, Root};
use crate::meta::{Change, MetaStore, Pages, TreeStore, region_len};
use crate::types::{DeviceConfig, PoolConfig};

/// Creates a missing file, sparse. Only its owner may read it, because its directory may be open to all.
pub(crate) fn create_file(device: &DeviceConfig) -> io::Result<()> {
    let Some(size) = device.size else { return Ok(()) };
    match OpenOptions::new().write(true).create_new(true).mode(0o600).open(&device.path) {
        Ok(file) => {
            file.set_len(size / BLOCK * BLOCK)?;
            file.sync_all()?;
            // The name must survive a power loss as well.
            match device.path.parent().filter(|parent| !parent.as_os_str().is_empty()) {
                Some(parent) => std::fs::File::open(parent)?.sync_all(),
                None => std::fs::File::open(".")?.sync_all(),
            }
        }
        // An earlier attempt may have stopped between creating the file and setting its size.
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists && is_absent(device) => {
            let file = OpenOptions::new().write(true).open(&device.path)?;
            file.set_len(size / BLOCK * BLOCK)?;
            file.sync_all()
        }
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        Err(e) => Err(e),
    }
}

/// Creates a pool on blank devices, or on those of an interrupted creation.
pub(crate) fn create_on(devices: &[Arc<dyn Device>], config: &PoolConfig) -> Result<PoolId> {
    let devices = wrap(devices);
    locked(&devices, || match probe(&devices)? {
        Probe::Pool { device, label, .. } => Err(PoolError::ForeignDevice { device, found: label }),
        Probe::Unfinished => {
            clear_labels(&devices)?;
            format_devices(&devices, config)
        }
        Probe::Blank => format_devices(&devices, config),
    })
}

/// Like [`create_on`], but adds the blank devices to a pool that exists. Opening checks that the pool
/// is complete.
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
        format_devices(&devices, config).map(drop)
    });
    match grown {
        // Opening decides whether the pool needs the locked leg.
        Err(PoolError::Locked { .. }) if devices.iter().all(|device| is_leg(device)) => Ok(()),
        grown => grown,
    }
}

/// Returns `None` if a pool exists and a part of a device is unreadable. Opening decides whether the
/// pool needs that device.
fn probe_unless_dead(devices: &[Arc<PoolDevice>]) -> Result<Option<Probe>> {
    match probe(devices) {
        Err(PoolError::Io { .. }) if devices.iter().any(|device| read_label(device).is_ok()) => Ok(None),
        found => found.map(Some),
    }
}

/// Whether files may be created beside these devices, for a new or a growing pool. An empty file never
/// replaces a pool's missing device.
pub(crate) fn accepts_new_files(devices: &[Arc<dyn Device>], lost_sides: bool) -> Result<bool> {
    let devices = wrap(devices);
    locked(&devices, || match probe_unless_dead(&devices)? {
        Some(Probe::Blank) => Ok(true),
        Some(Probe::Unfinished) | None => Ok(false),
        Some(Probe::Pool { contents, .. }) => match Growth::of(&devices, &contents, lost_sides) {
            Err(PoolError::DeviceMissing { .. }) => Ok(false),
            // Neither does it replace a missing mirror leg.
            growth => Ok(growth?.is_some_and(|growth| growth.missing_legs().is_empty())),
        },
    })
}

/// Whether a file must be created, because it is missing or its creation was interrupted.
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

fn clear_labels(devices: &[Arc<PoolDevice>]) -> Result<()> {
    for device in devices {
        tracing::warn!(device = device.name, "pool creation was interrupted; starting again");
        clear_label(device)?;
    }
    Ok(())
}

fn format_devices(devices: &[Arc<PoolDevice>], config: &PoolConfig) -> Result<PoolId> {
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
    // Write the labels last, so that an interrupted creation leaves no pool.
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
