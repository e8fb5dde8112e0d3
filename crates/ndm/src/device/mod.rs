//! Builds the list of reported devices from the device tree and the devices' contents, without I/O.

mod hardware;
mod keys;
mod select;
mod usage;

use std::collections::BTreeMap;

use ballast_pool::DeviceLabel;

use crate::content::Content;
use crate::tree::{Block, Tree};

pub use hardware::Hardware;
pub(crate) use keys::hash;
pub use keys::{Key, KeyKind};
pub use select::{Selection, select};
pub use usage::Refusal;
pub(crate) use usage::content_refusal;

/// A device that this node reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Device {
    /// "disk", "partition", "sparse", "loop", "lvm", "crypt", "mpath", "raid", "dm".
    pub kind: &'static str,
    /// `/dev/NAME`, or the path of a sparse file.
    pub path: String,
    /// Size in bytes.
    pub size: u64,
    /// Logical sector size in bytes.
    pub logical_sector: u32,
    /// Physical sector size in bytes.
    pub physical_sector: u32,
    /// Hardware sector size in bytes.
    pub hardware_sector: u32,
    /// "HDD", "SSD" or "".
    pub drive_type: &'static str,
    /// The hardware identity.
    pub hardware: Hardware,
    /// Links `/dev/disk/by-id/...`.
    pub by_id: Vec<String>,
    /// Links `/dev/disk/by-path/...`.
    pub by_path: Vec<String>,
    /// The file system or signature type, or a [`Refusal::word`]. Empty for a free device.
    pub fs_type: String,
    /// The mount point, or empty.
    pub mount_point: String,
    /// Whether it has partitions.
    pub partitioned: bool,
    /// For a partition, the path of its disk.
    pub parent: Option<String>,
    /// The pool label on the device.
    pub label: Option<DeviceLabel>,
    /// Whether the device is blank and has no partitions.
    pub blank: bool,
    /// Whether the device could be read. If not, it may have a label although `label` is `None`.
    pub readable: bool,
    /// Why the device is not offered to pools.
    pub refusal: Option<Refusal>,
    /// Identity keys, strongest first. Empty for a sparse file, which is identified by its path.
    pub keys: Vec<Key>,
}

/// Describes the devices that [`select`] listed. `contents` is keyed by kernel name.
pub fn devices(node: &str, tree: &Tree, selection: &Selection, contents: &BTreeMap<String, Content>) -> Vec<Device> {
    let unread = Content::Unreadable(String::from("it was not read"));
    let listed = selection.listed.iter().filter_map(|name| tree.blocks.get(name));
    listed.map(|block| device(node, tree, block, contents.get(&block.name).unwrap_or(&unread))).collect()
}

fn device(node: &str, tree: &Tree, block: &Block, content: &Content) -> Device {
    let hardware = Hardware::of(tree, block);
    let usage = usage::usage(tree, block, content);
    // Omit links that another device also claims, because they may resolve to either. A multipath device's own paths do
    // not count.
    let others =
        || tree.blocks.values().filter(|other| other.name != block.name && !block.slaves.contains(&other.name));
    let is_shared =
        |link: &String| others().filter_map(|other| other.udev.as_ref()).any(|udev| udev.links.contains(link));
    let links = |class: &str| -> Vec<String> {
        let prefix = format!("/dev/disk/{class}/");
        let links = block.udev.iter().flat_map(|udev| &udev.links);
        links.filter(|link| link.starts_with(&prefix) && !is_shared(link)).cloned().collect()
    };
    let label = match content {
        Content::Pool(label) => Some(label.clone()),
        _ => None,
    };
    let kind = kind(block);
    Device {
        kind,
        path: path(&block.name),
        size: block.size,
        logical_sector: block.logical_sector,
        physical_sector: block.physical_sector,
        hardware_sector: block.hardware_sector,
        drive_type: match block.rotational {
            Some(true) => "HDD",
            Some(false) => "SSD",
            None => "",
        },
        by_id: links("by-id"),
        by_path: links("by-path"),
        fs_type: usage.fs_type,
        mount_point: usage.mount_point,
        partitioned: usage.partitioned,
        parent: block.parent.as_deref().map(path),
        blank: *content == Content::Blank && !usage.partitioned,
        readable: !matches!(content, Content::Unreadable(_)),
        keys: keys::keys(node, tree, block, &hardware, content),
        refusal: usage.refusal,
        hardware,
        label,
    }
}

/// Converts a kernel name to its path in `/dev`. The kernel encodes `/` as `!`.
pub(crate) fn path(name: &str) -> String {
    format!("/dev/{}", name.replace('!', "/"))
}

fn kind(block: &Block) -> &'static str {
    let mapper = block.mapper.as_ref().map(|(_, uuid)| uuid.as_str());
    match mapper {
        _ if block.partition.is_some() => "partition",
        _ if block.raid.is_some() => "raid",
        _ if block.name.starts_with("loop") => "loop",
        Some(uuid) if uuid.starts_with("LVM-") => "lvm",
        Some(uuid) if uuid.starts_with("CRYPT-") => "crypt",
        Some(uuid) if uuid.starts_with("mpath-") => "mpath",
        Some(_) => "dm",
        None => "disk",
    }
}

/// Whether a device-mapper device joins several paths to one disk.
fn is_multipath(block: &Block) -> bool {
    block.mapper.as_ref().is_some_and(|(_, uuid)| uuid.starts_with("mpath-"))
}
