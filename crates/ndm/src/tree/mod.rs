//! A snapshot of a node's block devices, from sysfs, procfs and the udev database.
//!
//! [`Tree::read`] does all the I/O, and later decisions are functions of the [`Tree`]. The root directories are
//! configurable, so that a pod can read its node's `/proc` and a test can read a fixture.

mod mounts;
mod sysfs;
mod udev;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

pub use mounts::{Mount, parse_mountinfo, parse_swaps};
pub use udev::Udev;

/// The locations of the node's system directories.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Roots {
    /// Usually `/sys`.
    pub sys: PathBuf,
    /// Usually `/proc`; in a pod the node's, for example `/host/proc`.
    pub proc: PathBuf,
    /// Usually `/dev`.
    pub dev: PathBuf,
    /// Usually `/run/udev`.
    pub udev: PathBuf,
}

impl Roots {
    /// Translates a `/dev/...` path on the node to its path for this process.
    pub fn device(&self, path: &str) -> PathBuf {
        path.strip_prefix("/dev/").map_or_else(|| PathBuf::from(path), |name| self.dev.join(name))
    }
}

/// An error reading the device tree.
#[derive(Debug, thiserror::Error)]
pub enum TreeError {
    /// The block devices cannot be listed.
    #[error("{path}: {source}. Mount the node's /sys there, or set another path with --sys")]
    Sys {
        /// The directory.
        path: PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
    /// The node's mount table cannot be read. Without it, a mounted disk could appear free.
    #[error("{path}: {source}. Mount the node's /proc there, or set another path with --proc")]
    Proc {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
}

/// A block device as sysfs describes it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Block {
    /// The kernel's name: "sda", "nvme0n1p2", "dm-3".
    pub name: String,
    /// Major and minor number.
    pub devno: (u32, u32),
    /// Size in bytes.
    pub size: u64,
    /// Whether the device is read-only.
    pub read_only: bool,
    /// Whether the device or its medium is removable.
    pub removable: bool,
    /// A path that only the kernel uses (NVMe multipath).
    pub hidden: bool,
    /// For a partition, its number.
    pub partition: Option<u32>,
    /// For a partition, the name of its disk.
    pub parent: Option<String>,
    /// The devices stacked on this one.
    pub holders: Vec<String>,
    /// The devices underlying this one.
    pub slaves: Vec<String>,
    /// Whether the disk is rotational, if the kernel reports it.
    pub rotational: Option<bool>,
    /// Logical sector size in bytes.
    pub logical_sector: u32,
    /// Physical sector size in bytes.
    pub physical_sector: u32,
    /// Hardware sector size in bytes.
    pub hardware_sector: u32,
    /// Name and uuid of a device-mapper device.
    pub mapper: Option<(String, String)>,
    /// For a software RAID array, its UUID. The string is empty if the kernel does not report one.
    pub raid: Option<String>,
    /// The file behind a loop device.
    pub backing_file: Option<String>,
    /// Vendor name.
    pub vendor: String,
    /// Model.
    pub model: String,
    /// Serial number.
    pub serial: String,
    /// World-wide name as the kernel writes it: "naa.5000...", "eui.0025...".
    pub wwid: String,
    /// Firmware revision.
    pub revision: String,
    /// SCSI peripheral device type (SPC-4 table 138: 0 is a disk, 5 a CD-ROM).
    pub scsi_type: Option<u32>,
    /// The device's udev database entry.
    pub udev: Option<Udev>,
}

/// A node's block devices, mounts and swap areas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tree {
    /// Devices by name.
    pub blocks: BTreeMap<String, Block>,
    /// The node's mounts.
    pub mounts: Vec<Mount>,
    /// This process's mounts. In a pod, they reveal which disk the kubelet uses.
    pub own_mounts: Vec<Mount>,
    /// Devices and files that are swap space.
    pub swaps: Vec<String>,
    /// Whether udev runs on the node.
    pub has_udev: bool,
}

impl Tree {
    /// Reads the tree from the given directories. Blocks on I/O.
    pub fn read(roots: &Roots) -> Result<Self, TreeError> {
        let has_udev = roots.udev.join("data").is_dir();
        let mut blocks = sysfs::read(&roots.sys)?;
        for block in blocks.values_mut() {
            block.udev = udev::read(&roots.udev, block.devno);
        }
        let proc = |name: &str| {
            let path = roots.proc.join(name);
            std::fs::read_to_string(&path).map_err(|source| TreeError::Proc { path, source })
        };
        let mounts = parse_mountinfo(&proc("1/mountinfo")?);
        // Both are optional: a test fixture may lack the first, and a kernel without swap lacks the second.
        let own_mounts = proc("self/mountinfo").map(|text| parse_mountinfo(&text)).unwrap_or_default();
        let swaps = proc("swaps").map(|text| parse_swaps(&text)).unwrap_or_default();
        Ok(Self { blocks, mounts, own_mounts, swaps, has_udev })
    }

    /// The partitions of a disk, in order.
    pub fn partitions<'a>(&'a self, disk: &'a str) -> impl Iterator<Item = &'a Block> {
        self.blocks.values().filter(move |block| block.parent.as_deref() == Some(disk))
    }

    /// The device behind a path such as `/dev/sda1`, `/dev/mapper/vg-root` or `/dev/disk/by-uuid/...`.
    pub fn by_path(&self, path: &str) -> Option<&Block> {
        let name = path.strip_prefix("/dev/")?;
        // The kernel encodes `/` as `!`, as in `cciss!c0d0`.
        self.blocks.get(&name.replace('/', "!")).or_else(|| {
            self.blocks.values().find(|block| {
                let mapped = block.mapper.as_ref().map(|(mapper, _)| mapper.as_str());
                mapped.is_some_and(|mapper| name.strip_prefix("mapper/") == Some(mapper))
                    || block.udev.as_ref().is_some_and(|udev| udev.links.iter().any(|link| link == path))
            })
        })
    }

    /// Finds a mount's device by device number, or by source path if the file system uses anonymous numbers (btrfs). A
    /// pod's raw block volume appears as a bind mount of a device node.
    pub fn of_mount(&self, mount: &Mount) -> Option<&Block> {
        if mount.fs_type == "devtmpfs" && mount.root != "/" {
            return self.by_path(&format!("/dev{}", mount.root));
        }
        let by_number = || self.blocks.values().find(|block| block.devno == mount.devno);
        (mount.devno.0 != 0).then(by_number).flatten().or_else(|| self.by_path(&mount.source))
    }

    /// The whole disks underlying a device, through partitions, device-mapper and RAID.
    pub fn disks_of(&self, name: &str) -> BTreeSet<String> {
        let (mut disks, mut seen, mut pending) = (BTreeSet::new(), BTreeSet::new(), vec![name.to_owned()]);
        while let Some(name) = pending.pop() {
            if !seen.insert(name.clone()) {
                continue;
            }
            let Some(block) = self.blocks.get(&name) else { continue };
            match &block.parent {
                Some(parent) => pending.push(parent.clone()),
                None if block.slaves.is_empty() => {
                    disks.insert(name);
                }
                None => pending.extend(block.slaves.iter().cloned()),
            }
        }
        disks
    }
}
