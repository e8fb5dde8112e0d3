//! Whether a device is in use, and by what.

use super::path;
use crate::content::Content;
use crate::tree::{Block, Tree};

/// Why a device is not offered to pools.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// A one-word reason, used as `spec.filesystem.fsType` if no type was detected.
    pub word: &'static str,
    /// The explanation for the user, with a remedy if there is one.
    pub message: String,
}

/// How a device is used.
#[derive(Debug, Default)]
pub(super) struct Usage {
    pub(super) fs_type: String,
    pub(super) mount_point: String,
    pub(super) partitioned: bool,
    pub(super) refusal: Option<Refusal>,
}

/// Partition types that are reserved even when empty, for firmware or the partition table itself. The GUIDs are GPT
/// types (UEFI section 5.3.3), and the numbers are MBR types.
const RESERVED: [&str; 9] = [
    // ZFS adds this 8 MiB partition to a whole disk.
    "6a945a3b-1dd2-11b2-99a6-080020736631",
    "c12a7328-f81f-11d2-ba4b-00a0c93ec93b",
    "21686148-6449-6e6f-744e-656564454649",
    "e3c9e316-0b5c-4db8-817d-f92df00215ae",
    "9e1a2d38-c612-4316-aa26-8b49521e5a8b",
    "0x5",
    "0xf",
    "0x85",
    "0xef",
];

/// `wipefs` alone erases only the signatures, and a device is offered only if its first MiB is zero.
const WIPE: &str = "run `wipefs -a DEVICE && dd if=/dev/zero of=DEVICE bs=1M count=1 conv=fsync`";

fn partitioned() -> String {
    format!("it has a partition table; its free partitions are listed. To erase the whole disk, {WIPE}")
}

pub(super) fn usage(tree: &Tree, block: &Block, content: &Content) -> Usage {
    let mut usage = Usage::default();
    let mount = tree.mounts.iter().find(|mount| tree.of_mount(mount).is_some_and(|found| found.name == block.name));
    match content {
        Content::Signature { kind, .. } => usage.fs_type = (*kind).to_owned(),
        Content::Unknown => usage.fs_type = "unknown".to_owned(),
        _ => {}
    }
    if let Some(mount) = mount {
        usage.fs_type.clone_from(&mount.fs_type);
        usage.mount_point.clone_from(&mount.point);
    }
    let table = matches!(content, Content::PartitionTable { .. });
    usage.partitioned = table || tree.partitions(&block.name).next().is_some();
    usage.refusal = refusal(tree, block, content, &usage);
    // The operator treats a device with no file system type and no partitions as free, so a refused device needs one of
    // the two.
    if let Some(refusal) = &usage.refusal
        && usage.fs_type.is_empty()
        && !usage.partitioned
    {
        usage.fs_type = refusal.word.to_owned();
    }
    usage
}

fn refusal(tree: &Tree, block: &Block, content: &Content, usage: &Usage) -> Option<Refusal> {
    let refuse = |word: &'static str, message: String| Some(Refusal { word, message });
    if !usage.mount_point.is_empty() {
        return refuse("mounted", format!("in use: mounted at {}", usage.mount_point));
    }
    let swap = |entry: &String| tree.by_path(entry).is_some_and(|found| found.name == block.name);
    if tree.swaps.iter().any(swap) {
        return refuse("swap", "in use: swap space".to_owned());
    }
    if !block.holders.is_empty() {
        let holders: Vec<String> = block.holders.iter().map(|name| path(name)).collect();
        return refuse("in_use", format!("in use by {}", holders.join(", ")));
    }
    if block.read_only {
        return refuse("read_only", "it is read-only".to_owned());
    }
    if block.removable {
        return refuse("removable", "its medium is removable".to_owned());
    }
    if usage.partitioned {
        return refuse("partitioned", partitioned());
    }
    let entry = block.udev.as_ref().and_then(|udev| udev.get("ID_PART_ENTRY_TYPE"));
    if entry.is_some_and(|entry| RESERVED.contains(&entry.to_ascii_lowercase().as_str())) {
        return refuse("reserved", "its partition type is reserved for firmware or the partition table".to_owned());
    }
    let by_udev = block.udev.as_ref().and_then(|udev| udev.get("ID_FS_TYPE")).filter(|kind| !kind.is_empty());
    if let (Content::Blank, Some(kind)) = (content, by_udev) {
        return refuse("in_use", format!("udev reports {kind} on it. To erase it, {WIPE}"));
    }
    content_refusal(content)
}

/// Why a device with these contents is not offered to pools.
pub(crate) fn content_refusal(content: &Content) -> Option<Refusal> {
    let refuse = |word: &'static str, message: String| Some(Refusal { word, message });
    match content {
        Content::Blank | Content::Pool(_) => None,
        Content::PoolOfOtherVersion(version) => {
            refuse("ballast", format!("it has a pool label of unsupported format version {version}"))
        }
        Content::Signature { kind, .. } => refuse("in_use", format!("it holds {kind}. To erase it, {WIPE}")),
        Content::PartitionTable { .. } => refuse("partitioned", partitioned()),
        Content::Unknown => refuse("unknown", format!("its first MiB holds unrecognised data. To erase it, {WIPE}")),
        Content::Unreadable(why) => refuse("unreadable", format!("it cannot be read: {why}")),
    }
}
