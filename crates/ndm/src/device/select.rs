//! Selects the block devices to probe and report.

use std::collections::{BTreeMap, BTreeSet};

use super::{Hardware, is_multipath, path};
use crate::config::Config;
use crate::tree::{Block, Tree};

/// Name prefixes that are excluded regardless of the configuration.
const EXCLUDED_PREFIXES: [&str; 6] = ["ram", "zram", "fd", "sr", "scd", "mtdblock"];
/// The vendor of Ballast's own iSCSI volumes. A pool on one of its own volumes would deadlock.
const OWN_VENDOR: &str = "BALLAST";
/// SCSI peripheral device type of a CD-ROM (SPC-4 table 138).
const CD_ROM: u32 = 5;

/// The result of [`select`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// The kernel names of the devices to report.
    pub listed: Vec<String>,
    /// The excluded devices, each with the reason.
    pub left_out: BTreeMap<String, String>,
    /// Devices that udev has not processed yet, deferred to a later scan. Until then, no device can be declared
    /// missing.
    pub unsettled: Vec<String>,
}

/// Selects the devices to report. With `wait`, defers those that udev has not processed yet.
pub fn select(tree: &Tree, config: &Config, wait: bool) -> Selection {
    let os = os_disks(tree, config);
    let mut selection = Selection::default();
    for block in tree.blocks.values() {
        if let Some(why) = built_in_exclusion(tree, block).or_else(|| configured_exclusion(tree, block, config, &os)) {
            selection.left_out.insert(block.name.clone(), why);
        } else if wait && tree.has_udev && block.udev.is_none() {
            selection.unsettled.push(block.name.clone());
        } else {
            selection.listed.push(block.name.clone());
        }
    }
    selection
}

fn built_in_exclusion(tree: &Tree, block: &Block) -> Option<String> {
    let numbered = |prefix: &str| {
        let number = block.name.strip_prefix(prefix);
        number.is_some_and(|rest| !rest.is_empty() && rest.bytes().all(|b| b.is_ascii_digit()))
    };
    if let Some(prefix) = EXCLUDED_PREFIXES.iter().find(|prefix| numbered(prefix)) {
        return Some(format!("devices named {prefix} are not disks"));
    }
    let disk = block.parent.as_ref().and_then(|parent| tree.blocks.get(parent)).unwrap_or(block);
    if disk.scsi_type == Some(CD_ROM) {
        return Some("a CD-ROM".to_owned());
    }
    if block.size == 0 {
        return Some("it has no medium, or its size is 0".to_owned());
    }
    if block.hidden {
        return Some("a hidden path of another device".to_owned());
    }
    if let Some(holder) = disk.holders.iter().filter_map(|holder| tree.blocks.get(holder)).find(|b| is_multipath(b)) {
        return Some(format!("one of the paths of {}", path(&holder.name)));
    }
    if tree.disks_of(&block.name).iter().filter_map(|name| tree.blocks.get(name)).any(|disk| is_own_volume(tree, disk))
    {
        return Some("a Ballast volume".to_owned());
    }
    None
}

/// NVMe has no vendor name. The kernel's model counts, because udev may not have seen the disk yet.
fn is_own_volume(tree: &Tree, disk: &Block) -> bool {
    disk.model.trim() == ballast_api::nvme::MODEL || Hardware::of(tree, disk).vendor.eq_ignore_ascii_case(OWN_VENDOR)
}

fn configured_exclusion(tree: &Tree, block: &Block, config: &Config, os: &BTreeSet<String>) -> Option<String> {
    if tree.disks_of(&block.name).iter().any(|disk| os.contains(disk)) {
        return Some("the operating system is on its disk (os-disk-exclude-filter)".to_owned());
    }
    let vendor = Hardware::of(tree, block).vendor;
    if !config.vendors.passes(|entry| entry.eq_ignore_ascii_case(&vendor)) {
        return Some(format!("its vendor is '{vendor}' (vendor-filter)"));
    }
    let path = path(&block.name);
    let lower = path.to_ascii_lowercase();
    if !config.paths.passes(|entry| lower.contains(&entry.to_ascii_lowercase())) {
        return Some(format!("its path is {path} (path-filter)"));
    }
    None
}

/// The whole disks behind the configured mount points. This process's mounts count as well as the node's: the kubelet
/// bind-mounts `/etc/hosts` into the pod from its own directory, which reveals the kubelet's disk.
fn os_disks(tree: &Tree, config: &Config) -> BTreeSet<String> {
    if !config.os_disks.enabled {
        return BTreeSet::new();
    }
    let points = &config.os_disks.exclude;
    let mounts = tree.mounts.iter().chain(&tree.own_mounts).filter(|mount| points.contains(&mount.point));
    mounts.filter_map(|mount| tree.of_mount(mount)).flat_map(|block| tree.disks_of(&block.name)).collect()
}
