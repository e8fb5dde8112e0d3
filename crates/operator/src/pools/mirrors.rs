//! Pools of mirrors: which devices are sides of the same one, and which take the place of others.
//!
//! A mirror is a group of the CStorPool. A claim with a list says by it which devices shall go: one that is not listed any more is
//! replaced by one that is listed newly on its node, side by side, while the pool is in use. The old one stays in its group, as not in
//! use, until the pool says that it has let go of it; only then is it given back and wiped.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use ballast_api::control::PoolStatus;
use ballast_api::k8s::device::BlockDevice;
use ballast_api::k8s::pool::{CStorPoolSpec, DeviceGroup, PoolDevice};
use ballast_api::k8s::{CStorPool, labels};
use kube::ResourceExt as _;

use super::device::{PickedDevice, path_of, same_disk};

/// How many devices hold the same in a pool of this type; `None`: there is no such type.
pub(crate) fn sides(pool_type: &str) -> Option<usize> {
    match pool_type {
        "striped" | "stripe" => Some(1),
        "mirrored" | "mirror" => Some(2),
        _ => None,
    }
}

pub(crate) fn sides_of(spec: &CStorPoolSpec) -> usize {
    sides(&spec.pool_spec.pool_type).unwrap_or(1)
}

/// A device that takes the place of another one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Swap {
    /// Name of the CStorPool.
    pub pool: String,
    /// Name of the BlockDevice that shall go.
    pub old: String,
    /// The new one.
    pub new: PickedDevice,
}

/// Divides devices into whole mirrors, largest first, and those that are left over. The legs of a mirror
/// are on different disks and as close in size as possible.
pub(super) fn whole(mut devices: Vec<&BlockDevice>, sides: usize) -> (Vec<&BlockDevice>, Vec<&BlockDevice>) {
    devices
        .sort_by_key(|device| (Reverse(if sides > 1 { device.spec.capacity.storage } else { 0 }), device.name_any()));
    let (mut mirrors, mut left) = (Vec::new(), Vec::new());
    while !devices.is_empty() {
        let mut legs = vec![devices.remove(0)];
        while legs.len() < sides
            && let Some(at) = devices.iter().position(|device| legs.iter().all(|leg| !same_disk(leg, device)))
        {
            legs.push(devices.remove(at));
        }
        if legs.len() == sides { &mut mirrors } else { &mut left }.extend(legs);
    }
    (mirrors, left)
}

/// Takes from `free` what shall replace devices of a pool that are not listed any more; says of those for which there is none.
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
        let devices_of = &group.block_device;
        let unlisted = |device: &PoolDevice| device.in_use_by_pool && !listed.contains(&device.name);
        let Some(at) = devices_of.iter().position(unlisted) else { continue };
        // The pool itself replaces one side after the other: those that are left hold its contents.
        let old = &devices_of[at];
        free.sort_by_key(|device| (device.spec.capacity.storage, device.name_any()));
        let stays = |device: &&BlockDevice| devices_of.iter().any(|leg| leg.name == device.name_any() && leg != old);
        let apart = |new: &BlockDevice| devices.iter().filter(stays).all(|leg| !same_disk(leg, new));
        match free.iter().position(|device| device.spec.capacity.storage >= size(&old.name) && apart(device)) {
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

/// More devices for a pool: striped ones in one group, each mirror in one of its own.
pub(crate) fn add_devices(spec: &mut CStorPoolSpec, devices: &[PickedDevice]) {
    spec.disks.disk_list.extend(devices.iter().map(|device| device.path.clone()));
    let sides = sides_of(spec);
    let group = |devices: &[PickedDevice]| DeviceGroup { block_device: devices.iter().map(in_use).collect() };
    match spec.group.first_mut() {
        Some(first) if sides == 1 => first.block_device.extend(devices.iter().map(in_use)),
        None if sides == 1 => spec.group.push(group(devices)),
        _ => spec.group.extend(devices.chunks(sides).map(group)),
    }
}

fn in_use(device: &PickedDevice) -> PoolDevice {
    PoolDevice { name: device.name.clone(), device_id: device.path.clone(), in_use_by_pool: true }
}

/// Notes that a device takes the place of another one; `false`: it does already, or there is no such device.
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

/// The devices that others are taking the place of.
pub(crate) fn leaving(spec: &CStorPoolSpec) -> impl Iterator<Item = &PoolDevice> {
    spec.group.iter().flat_map(|group| &group.block_device).filter(|device| !device.in_use_by_pool)
}

/// What becomes of a pool's devices when it says that new ones have everything, and that it has let go of old ones; `None`: nothing new.
pub(crate) fn let_go(spec: &CStorPoolSpec, answer: &PoolStatus) -> Option<CStorPoolSpec> {
    let sides = || answer.devices.iter().flat_map(|device| &device.sides);
    let uses = |device: &PoolDevice| sides().any(|side| side.path == device.device_id);
    let is_full = |device: &PoolDevice| sides().any(|side| side.path == device.device_id && side.detail.is_empty());
    let mut new = spec.clone();
    for group in &mut new.group {
        if group.block_device.iter().filter(|device| device.in_use_by_pool).all(is_full) {
            group.block_device.retain(|device| device.in_use_by_pool || uses(device));
        }
    }
    (new != *spec).then_some(new)
}

/// Whether an administrator has said that devices which are missing are lost for good.
pub(crate) fn gives_up_lost(pool: &CStorPool) -> bool {
    pool.annotations().get(labels::LOST_SIDES).is_some_and(|value| value == "true")
}
