//! Mirrored pools: pairs devices into mirrors and replaces mirror legs. No I/O.
//!
//! Each device group of the CStorPool is one mirror. A leg that the claim no longer lists is
//! replaced by a newly listed device on the same node, one leg at a time, while the pool is in use.
//! The old leg stays in its group, marked as not in use, until the pool reports that it has
//! detached the leg. Only then is the device released and wiped.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use ballast_api::control::PoolStatus;
use ballast_api::k8s::device::BlockDevice;
use ballast_api::k8s::pool::{CStorPoolSpec, DeviceGroup, PoolDevice};
use ballast_api::k8s::{CStorPool, labels};
use kube::ResourceExt as _;

use super::device::{PickedDevice, path_of, same_disk};

/// The number of legs per mirror for this pool type: 1 for a stripe, `None` for an unsupported
/// type.
pub(crate) fn legs_for_type(pool_type: &str) -> Option<usize> {
    match pool_type {
        "striped" | "stripe" => Some(1),
        "mirrored" | "mirror" => Some(2),
        _ => None,
    }
}

pub(crate) fn legs_per_mirror(spec: &CStorPoolSpec) -> usize {
    legs_for_type(&spec.pool_spec.pool_type).unwrap_or(1)
}

/// The replacement of a mirror leg.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Swap {
    /// Name of the CStorPool.
    pub pool: String,
    /// Name of the BlockDevice to be replaced.
    pub old: String,
    /// The replacement device.
    pub new: PickedDevice,
}

/// Divides devices into complete mirrors, largest first, and leftovers. The legs of a mirror are on
/// different disks and as close in size as possible.
pub(super) fn pair_into_mirrors(
    mut devices: Vec<&BlockDevice>,
    width: usize,
) -> (Vec<&BlockDevice>, Vec<&BlockDevice>) {
    devices
        .sort_by_key(|device| (Reverse(if width > 1 { device.spec.capacity.storage } else { 0 }), device.name_any()));
    let (mut mirrors, mut left) = (Vec::new(), Vec::new());
    while !devices.is_empty() {
        let mut legs = vec![devices.remove(0)];
        while legs.len() < width
            && let Some(at) = devices.iter().position(|device| legs.iter().all(|leg| !same_disk(leg, device)))
        {
            legs.push(devices.remove(at));
        }
        if legs.len() == width { &mut mirrors } else { &mut left }.extend(legs);
    }
    (mirrors, left)
}

/// Takes a replacement from `free` for the first unlisted leg of each mirror. If no device fits,
/// adds the reason to `missing`.
pub(super) fn swaps(
    pool: &CStorPool,
    listed: &BTreeSet<String>,
    free: &mut Vec<&BlockDevice>,
    devices: &[BlockDevice],
    missing: &mut Vec<String>,
) -> Vec<Swap> {
    let size = |name: &str| {
        let device = devices.iter().find(|device| device.name_any() == name);
        device.map_or(0, |device| device.spec.capacity.storage)
    };
    let mut swaps = Vec::new();
    for group in &pool.spec.group {
        let legs = &group.block_device;
        let unlisted = |device: &PoolDevice| device.in_use_by_pool && !listed.contains(&device.name);
        let Some(at) = legs.iter().position(unlisted) else { continue };
        // The pool replaces one leg at a time; the remaining legs hold the data.
        let old = &legs[at];
        free.sort_by_key(|device| (device.spec.capacity.storage, device.name_any()));
        let stays = |device: &&BlockDevice| legs.iter().any(|leg| leg.name == device.name_any() && leg != old);
        let is_on_another_disk = |new: &BlockDevice| devices.iter().filter(stays).all(|leg| !same_disk(leg, new));
        match free
            .iter()
            .position(|device| device.spec.capacity.storage >= size(&old.name) && is_on_another_disk(device))
        {
            Some(at) => {
                let new = free.remove(at);
                let new = PickedDevice { name: new.name_any(), path: path_of(new) };
                swaps.push(Swap { pool: pool.name_any(), old: old.name.clone(), new });
            }
            None => missing.push(format!(
                "{} is a mirror leg of pool {}; to replace it, list another device of at least the same size \
                 on node {}",
                old.name,
                pool.name_any(),
                pool.spec.host_name
            )),
        }
    }
    swaps
}

/// Adds devices to a pool's spec. A striped pool has one group; each mirror has its own.
pub(crate) fn add_devices(spec: &mut CStorPoolSpec, devices: &[PickedDevice]) {
    spec.disks.disk_list.extend(devices.iter().map(|device| device.path.clone()));
    let width = legs_per_mirror(spec);
    let group = |devices: &[PickedDevice]| DeviceGroup { block_device: devices.iter().map(in_use).collect() };
    match spec.group.first_mut() {
        Some(first) if width == 1 => first.block_device.extend(devices.iter().map(in_use)),
        None if width == 1 => spec.group.push(group(devices)),
        _ => spec.group.extend(devices.chunks(width).map(group)),
    }
}

fn in_use(device: &PickedDevice) -> PoolDevice {
    PoolDevice { name: device.name.clone(), device_id: device.path.clone(), in_use_by_pool: true }
}

/// Records a replacement in the spec. Returns false if it is already recorded or the old device is
/// not in the pool.
pub(crate) fn swap(spec: &mut CStorPoolSpec, swap: &Swap) -> bool {
    let Some(group) = spec.group.iter_mut().find(|group| group.block_device.iter().any(|d| d.name == swap.old)) else {
        return false;
    };
    let Some(at) = group.block_device.iter().position(|device| device.name == swap.old && device.in_use_by_pool) else {
        return false;
    };
    let old = &mut group.block_device[at];
    old.in_use_by_pool = false;
    for path in spec.disks.disk_list.iter_mut().filter(|path| **path == old.device_id) {
        path.clone_from(&swap.new.path);
    }
    group.block_device.insert(at, in_use(&swap.new));
    true
}

/// The legs that are being replaced.
pub(crate) fn leaving(spec: &CStorPoolSpec) -> impl Iterator<Item = &PoolDevice> {
    spec.group.iter().flat_map(|group| &group.block_device).filter(|device| !device.in_use_by_pool)
}

/// The spec without the old legs that the pool has detached, in mirrors whose other legs are fully
/// resilvered. `None` if there is no such leg.
pub(crate) fn without_replaced_legs(spec: &CStorPoolSpec, response: &PoolStatus) -> Option<CStorPoolSpec> {
    let legs = || response.devices.iter().flat_map(|device| &device.sides);
    let is_attached = |device: &PoolDevice| legs().any(|leg| leg.path == device.device_id);
    let is_resilvered = |device: &PoolDevice| legs().any(|leg| leg.path == device.device_id && leg.detail.is_empty());
    let mut new = spec.clone();
    for group in &mut new.group {
        if group.block_device.iter().filter(|device| device.in_use_by_pool).all(is_resilvered) {
            group.block_device.retain(|device| device.in_use_by_pool || is_attached(device));
        }
    }
    (new != *spec).then_some(new)
}

/// Whether an administrator has declared the pool's missing legs permanently lost.
pub(crate) fn has_lost_legs_annotation(pool: &CStorPool) -> bool {
    pool.annotations().get(labels::LOST_SIDES).is_some_and(|value| value == "true")
}
