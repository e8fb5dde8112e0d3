//! Which devices make which pools: a pure function from a claim, the devices and the pools that exist.
//!
//! A claim without a list of devices gets one pool on each of `maxPools` nodes. A claim with a list is kept to: a node
//! with listed devices and no pool gets a pool of them; a pool gets what is listed newly on its node; a pool with a device
//! that is listed no more is replaced by one of those that are. (Stripes lie on all devices, so a pool cannot give one
//! of them away: its replicas move to other pools, and then all of it goes.) A mirror can: `mirrors.rs`.
//!
//! Invariants: one pool of a claim on a node, but for one that leaves beside its successor; a device is in one pool at
//! most; a device that carries anything (a file system, partitions, another pool's label) or is not there now is never
//! taken; pools are given up one at a time, and only when every listed device is there and everything new is in use.

use std::collections::{BTreeMap, BTreeSet};

use ballast_api::k8s::device::BlockDevice;
use ballast_api::k8s::labels;
use ballast_api::k8s::pool::{DeviceGroup, PoolDevice};
use ballast_api::k8s::{CStorPool, StoragePoolClaim};
use kube::ResourceExt as _;

pub use super::device::PickedDevice;
use super::device::{host_of, is_sparse, lasting_path, path_of, unfit};
use super::mirrors::{self, Swap};
pub use crate::compat::select::*;

/// Pools of a claim that does not say how many.
const DEFAULT_MAX_POOLS: usize = 3;

/// A pool to make.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pick {
    /// The node, by its label kubernetes.io/hostname.
    pub host_name: String,
    /// Names and paths of the devices, sorted by name; of a pool of mirrors, one mirror behind the other.
    pub devices: Vec<PickedDevice>,
}

/// Devices that a pool gets in addition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Growth {
    /// Name of the CStorPool.
    pub pool: String,
    /// Names and paths of the devices, sorted by name.
    pub devices: Vec<PickedDevice>,
}

/// What to make, and why not more.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// Pools to make now.
    pub picks: Vec<Pick>,
    /// Devices that pools get now.
    pub growths: Vec<Growth>,
    /// Devices that take the place of others in mirrors.
    pub swaps: Vec<Swap>,
    /// The CStorPool to be given up now.
    pub retire: Option<String>,
    /// How many pools the claim wants in all.
    pub wanted: usize,
    /// How many it has, without those that leave.
    pub present: usize,
    /// What keeps the claim from having them, for people.
    pub missing: Vec<String>,
}

impl Selection {
    /// Whether there is something to do.
    pub fn changes(&self) -> bool {
        !self.picks.is_empty() || !self.growths.is_empty() || !self.swaps.is_empty() || self.retire.is_some()
    }
}

/// Chooses devices for what `claim` still lacks. `usable` says whether a node may get a pool now.
pub fn select(
    claim: &StoragePoolClaim,
    devices: &[BlockDevice],
    pools: &[CStorPool],
    usable: &dyn Fn(&str) -> bool,
) -> Result<Selection, SelectError> {
    let pool_type = &claim.spec.pool_spec.pool_type;
    let sides = mirrors::sides(pool_type).ok_or_else(|| SelectError::PoolType(pool_type.clone()))?;
    let sparse = match claim.spec.type_.as_str() {
        // Listed devices may be of either type, so this only matters without a list.
        "sparse" | "" => true,
        "disk" => false,
        other => return Err(SelectError::Type(other.to_owned())),
    };
    let name = claim.name_any();
    let own = |pool: &&CStorPool| pool.labels().get(labels::STORAGE_POOL_CLAIM) == Some(&name);
    let listed = listed(claim);
    let (stay, leave): (Vec<&CStorPool>, Vec<&CStorPool>) =
        pools.iter().filter(own).partition(|pool| stays(pool, listed.as_ref()));
    let taken: BTreeSet<&str> = pools.iter().flat_map(device_names).collect();
    let wanted_node = |host: &str| {
        claim.spec.node_selector.is_empty() || claim.spec.node_selector.iter().any(|selected| selected == host)
    };

    let mut selection = Selection { present: stay.len(), ..Selection::default() };
    let mut by_node: BTreeMap<String, Vec<&BlockDevice>> = BTreeMap::new();
    let mut by_pool: BTreeMap<String, Vec<&BlockDevice>> = BTreeMap::new();
    for device in devices {
        let device_name = device.name_any();
        if listed.as_ref().is_some_and(|listed| !listed.contains(&device_name)) {
            continue;
        }
        let host = host_of(device);
        let pool = stay.iter().find(|pool| pool.spec.host_name == host);
        if taken.contains(device_name.as_str()) || !wanted_node(&host) || (pool.is_some() && listed.is_none()) {
            continue;
        }
        let why = match (unfit(device, sparse, listed.is_some()), pool) {
            (Some(why), _) if listed.is_some() => Some(format!("{device_name}: {why}")),
            (Some(_), _) => continue,
            (None, _) if listed.is_none() && !sparse && lasting_path(device).is_none() => {
                // After a restart of the node another disk may be there.
                Some(format!(
                    "{device_name}: it has no unique link in /dev/disk; list it by name if its path is stable"
                ))
            }
            (None, Some(pool)) if of_other_kind(device, pool, devices) => {
                Some(format!("{device_name}: sparse files and disks cannot be in one pool"))
            }
            (None, _) if !usable(&host) => Some(format!("node {host} is not ready or is cordoned")),
            (None, Some(pool)) => {
                by_pool.entry(pool.name_any()).or_default().push(device);
                None
            }
            (None, None) => {
                by_node.entry(host).or_default().push(device);
                None
            }
        };
        selection.missing.extend(why);
    }
    if let Some(listed) = &listed {
        let known: BTreeSet<String> = devices.iter().map(|device| device.name_any()).collect();
        let unknown = listed.difference(&known).filter(|name| !taken.contains(name.as_str()));
        selection.missing.extend(unknown.map(|name| format!("{name}: there is no such BlockDevice")));
    }
    let mut by_node: BTreeMap<String, Vec<PickedDevice>> = by_node
        .into_iter()
        .map(|(host, devices)| {
            let devices = picked(devices, sides, listed.is_some(), &mut selection.missing);
            (host, devices)
        })
        .collect();
    by_node.retain(|_, devices| !devices.is_empty());
    selection.wanted = match (&listed, claim.spec.max_pools) {
        (Some(_), _) => stay.len() + by_node.len(),
        (None, Some(max)) if max > 0 => usize::try_from(max).unwrap_or(DEFAULT_MAX_POOLS),
        (None, _) => DEFAULT_MAX_POOLS,
    };
    let lacking = selection.wanted.saturating_sub(stay.len());
    selection.picks =
        by_node.into_iter().take(lacking).map(|(host_name, devices)| Pick { host_name, devices }).collect();
    for pool in &stay {
        let Some(listed) = &listed else { break };
        let mut free = by_pool.remove(&pool.name_any()).unwrap_or_default();
        let sides = mirrors::sides_of(&pool.spec);
        if sides > 1 {
            selection.swaps.extend(mirrors::swaps(pool, listed, &mut free, devices, &mut selection.missing));
        }
        let devices = picked(free, sides, true, &mut selection.missing);
        let is_healthy = pool.status.as_ref().is_some_and(|status| status.phase == "Healthy");
        let own = pool.spec.group.iter().flat_map(|group| &group.block_device);
        let is_settled = own.into_iter().all(|device| device.in_use_by_pool && listed.contains(&device.name));
        if !devices.is_empty() && sides > 1 && !(is_healthy && is_settled) {
            // They may be meant to replace others, and a pool gives none back that it has grown by.
            let name = pool.name_any();
            selection.missing.push(format!("pool {name} expands once all its mirrors are healthy and listed"));
        } else if !devices.is_empty() {
            selection.growths.push(Growth { pool: pool.name_any(), devices });
        }
    }
    if selection.picks.len() < lacking && listed.is_none() {
        let kind = if sparse { "sparse" } else { "disk" };
        let devices = if sides > 1 { format!("{sides} free {kind} devices") } else { format!("a free {kind} device") };
        selection.missing.push(format!(
            "{lacking} more pools each need a node with {devices}, but only {} such nodes are available; see \
             `kubectl get blockdevices -A`",
            selection.picks.len()
        ));
    }
    selection.missing.sort();
    selection.missing.dedup();
    selection.retire = retire(&selection, &stay, &leave);
    Ok(selection)
}

/// Whether a pool is to be kept: nobody deletes it, and every device of it is still listed; of a mirror, one side that is in use.
fn stays(pool: &CStorPool, listed: Option<&BTreeSet<String>>) -> bool {
    let is_listed = |device: &PoolDevice| listed.is_none_or(|listed| listed.contains(&device.name));
    let is_kept = |group: &DeviceGroup| match mirrors::sides_of(&pool.spec) {
        1 => group.block_device.iter().all(is_listed),
        _ => group.block_device.iter().any(|device| device.in_use_by_pool && is_listed(device)),
    };
    pool.metadata.deletion_timestamp.is_none() && pool.spec.group.iter().all(is_kept)
}

/// The pool to be given up now: one that nobody deletes yet, when none is being given up, nothing is missing and all those that
/// stay are healthy, so that they can take its replicas.
pub(super) fn retire(selection: &Selection, stay: &[&CStorPool], leave: &[&CStorPool]) -> Option<String> {
    let deleting = |pool: &&&CStorPool| pool.metadata.deletion_timestamp.is_some();
    let healthy = |pool: &&CStorPool| pool.status.as_ref().is_some_and(|status| status.phase == "Healthy");
    let settled = !selection.changes() && selection.missing.is_empty();
    if !settled || leave.iter().any(|pool| deleting(&pool)) || !stay.iter().all(healthy) {
        return None;
    }
    leave.iter().map(|pool| pool.name_any()).min()
}

/// Names of the BlockDevices of a pool.
pub(crate) fn device_names(pool: &CStorPool) -> impl Iterator<Item = &str> {
    pool.spec.group.iter().flat_map(|group| &group.block_device).map(|device| device.name.as_str())
}

/// Whether the pool has files and the device is a disk, or the other way round: their pods differ.
fn of_other_kind(device: &BlockDevice, pool: &CStorPool, devices: &[BlockDevice]) -> bool {
    let known = device_names(pool).filter_map(|name| devices.iter().find(|device| device.name_any() == name));
    known.map(is_sparse).any(|sparse| sparse != is_sparse(device))
}

/// The devices that the claim names, if it names any.
pub(super) fn listed(claim: &StoragePoolClaim) -> Option<BTreeSet<String>> {
    let disks = claim.spec.disks.iter().flat_map(|list| &list.disk_list);
    let devices = claim.spec.block_devices.iter().flat_map(|list| &list.block_device_list);
    // A Disk and its BlockDevice have the same name but for the prefix.
    let device_name = |name: &String| name.strip_prefix("disk-").map_or(name.clone(), |id| format!("blockdevice-{id}"));
    let names: BTreeSet<String> = disks.chain(devices).filter(|name| !name.is_empty()).map(device_name).collect();
    (!names.is_empty()).then_some(names)
}

/// All of the devices that make whole mirrors, or as many as one of them needs; of a pool that is striped, the first one.
fn picked(devices: Vec<&BlockDevice>, sides: usize, all: bool, missing: &mut Vec<String>) -> Vec<PickedDevice> {
    let (mut devices, left) = mirrors::whole(devices, sides);
    if all {
        let alone = |device: &BlockDevice| {
            format!("{}: a mirror needs {sides} devices on a node, on different disks", device.name_any())
        };
        missing.extend(left.into_iter().map(alone));
    } else {
        devices.truncate(sides);
    }
    let device = |device: &BlockDevice| PickedDevice { name: device.name_any(), path: path_of(device) };
    devices.into_iter().map(device).collect()
}

#[cfg(test)]
mod tests;
