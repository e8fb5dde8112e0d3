//! Identity keys, which recognise a device across scans.
//!
//! A device has several keys, from the strongest (its pool label) to the weakest (its kernel name). Each is a hash, so
//! it has a fixed length and fits in an object name. Only labels and world-wide names match across nodes.

use ballast_pool::DeviceLabel;
use sha2::{Digest as _, Sha256};

use super::Hardware;
use crate::content::Content;
use crate::tree::{Block, Tree};

/// The source of a key, ordered from strongest to weakest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum KeyKind {
    /// Ballast's label: pool and index.
    Label,
    /// World-wide name and serial number.
    Wwn,
    /// Serial number, scoped to this node because virtual machines reuse serial numbers.
    Serial,
    /// A partition's uuid, or a disk's GUID.
    Partition,
    /// The uuid of a device-mapper or RAID device.
    Mapper,
    /// The UUID of the file system or other signature.
    FileSystem,
    /// The bus path or loop backing file, scoped to this node.
    Place,
    /// The kernel name, scoped to this node.
    Name,
}

impl KeyKind {
    /// All kinds, from strongest to weakest.
    pub const ALL: [Self; 8] = [
        Self::Label,
        Self::Wwn,
        Self::Serial,
        Self::Partition,
        Self::Mapper,
        Self::FileSystem,
        Self::Place,
        Self::Name,
    ];

    /// The key's prefix in the identity annotation.
    pub fn word(self) -> &'static str {
        match self {
            Self::Label => "label",
            Self::Wwn => "wwn",
            Self::Serial => "serial",
            Self::Partition => "partition",
            Self::Mapper => "mapper",
            Self::FileSystem => "filesystem",
            Self::Place => "place",
            Self::Name => "name",
        }
    }

    /// Whether two devices that share such a key are duplicates: two paths to one disk, or a disk and its clone.
    pub fn must_be_unique(self) -> bool {
        matches!(self, Self::Label | Self::Wwn | Self::Serial)
    }

    /// Whether the key still matches after the device has moved to another node.
    pub fn moves(self) -> bool {
        matches!(self, Self::Label | Self::Wwn)
    }

    /// Whether the key identifies only a location or the current contents, rather than the device itself.
    pub fn is_weak(self) -> bool {
        matches!(self, Self::FileSystem | Self::Place | Self::Name)
    }
}

/// An identity key of a device.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    /// The source of the key.
    pub kind: KeyKind,
    /// 32 hexadecimal digits.
    pub hash: String,
}

impl Key {
    /// Hashes `kind` and `parts` into a key.
    pub fn new(kind: KeyKind, parts: &[&str]) -> Self {
        let mut all = vec![kind.word()];
        all.extend(parts);
        Self { kind, hash: hash(&all) }
    }

    /// Formats the key as `kind:hash`, for the identity annotation.
    pub fn text(&self) -> String {
        format!("{}:{}", self.kind.word(), self.hash)
    }

    /// Parses the output of [`Key::text`].
    pub fn parse(text: &str) -> Option<Self> {
        let (word, hash) = text.split_once(':')?;
        let kind = KeyKind::ALL.into_iter().find(|kind| kind.word() == word)?;
        Some(Self { kind, hash: hash.to_owned() })
    }
}

/// The first 128 bits of SHA-256 over the parts and their lengths (so that "ab","c" and "a","bc" differ).
pub(crate) fn hash(parts: &[&str]) -> String {
    let mut sha = Sha256::new();
    for part in parts {
        sha.update((part.len() as u64).to_le_bytes());
        sha.update(part.as_bytes());
    }
    sha.finalize().iter().take(16).map(|byte| format!("{byte:02x}")).collect()
}

/// The key for a pool label. Mirror legs share a device index, so their keys also include the device ID.
fn label_key(label: &DeviceLabel) -> Key {
    let (pool, index) = (label.pool.to_string(), label.index.to_string());
    let leg = label.is_side.then(|| label.device.iter().map(|byte| format!("{byte:02x}")).collect::<String>());
    let parts: Vec<&str> = [pool.as_str(), &index].into_iter().chain(leg.as_deref()).collect();
    Key::new(KeyKind::Label, &parts)
}

/// The ID of an NVMe namespace without a unique identifier, parsed from the WWID that the kernel synthesises. It
/// distinguishes the namespaces of a controller, which share its serial number.
///
/// Returns `None` for namespace 1 and for all other disks. Existing object names depend on that.
fn namespace(tree: &Tree, block: &Block) -> Option<String> {
    let disk = block.parent.as_ref().and_then(|parent| tree.blocks.get(parent)).unwrap_or(block);
    let number = disk.wwid.trim().strip_prefix("nvme.")?.rsplit('-').next()?;
    u32::from_str_radix(number, 16).ok().filter(|number| *number > 1).map(|number| number.to_string())
}

pub(super) fn keys(node: &str, tree: &Tree, block: &Block, hardware: &Hardware, content: &Content) -> Vec<Key> {
    let mut keys = Vec::new();
    let number = block.partition.map(|n| n.to_string()).unwrap_or_default();
    if let Content::Pool(label) = content {
        keys.push(label_key(label));
    }
    let h = hardware;
    if !h.wwn.is_empty() {
        // For some models, the WWN is unique only within a node.
        let scope = if h.is_shared_model() { node } else { "" };
        keys.push(Key::new(KeyKind::Wwn, &[&h.wwn, &h.serial, scope, &number]));
    } else if !h.serial.is_empty() && !h.is_shared_model() {
        let namespace = namespace(tree, block);
        let parts = [node, &h.vendor, &h.model, &h.serial, &number].into_iter().chain(namespace.as_deref());
        keys.push(Key::new(KeyKind::Serial, &parts.collect::<Vec<_>>()));
    }
    let udev = |key: &str| block.udev.as_ref().and_then(|udev| udev.get(key));
    if block.partition.is_some() {
        keys.extend(udev("ID_PART_ENTRY_UUID").map(|uuid| Key::new(KeyKind::Partition, &["entry", uuid])));
    } else if let Content::PartitionTable { uuid: Some(uuid), .. } = content {
        keys.push(Key::new(KeyKind::Partition, &["disk", uuid]));
    }
    let mapper = block.mapper.as_ref().map(|(_, uuid)| uuid.as_str());
    let raid =
        block.raid.as_deref().map(|uuid| if uuid.is_empty() { udev("MD_UUID").unwrap_or_default() } else { uuid });
    if let Some(uuid) = mapper.or(raid).filter(|uuid| !uuid.is_empty()) {
        keys.push(Key::new(KeyKind::Mapper, &[uuid]));
    }
    if let Content::Signature { kind, uuid: Some(uuid) } = content {
        keys.push(Key::new(KeyKind::FileSystem, &[kind, uuid]));
    }
    let disk = block.parent.as_ref().and_then(|parent| tree.blocks.get(parent)).unwrap_or(block);
    let place = disk.udev.as_ref().and_then(|udev| udev.get("ID_PATH")).or(block.backing_file.as_deref());
    keys.extend(place.map(|place| Key::new(KeyKind::Place, &[node, place, &number])));
    keys.push(Key::new(KeyKind::Name, &[node, &block.name]));
    keys
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_round_trip_through_text() {
        for kind in KeyKind::ALL {
            let key = Key::new(kind, &["a", "b"]);
            assert_eq!(key.hash.len(), 32);
            assert_eq!(Key::parse(&key.text()), Some(key));
        }
        assert_eq!(Key::parse("tomorrow:12"), None);
    }

    #[test]
    fn mirror_legs_have_different_keys() {
        let label = |device: u8, is_side: bool| DeviceLabel {
            pool: ballast_api::PoolId::from_bytes([1; 16]),
            pool_name: String::from("tank"),
            device: [device; 16],
            index: 0,
            devices: 1,
            is_side,
        };
        assert_ne!(label_key(&label(1, true)), label_key(&label(2, true)));
        // Existing object names depend on this key.
        let pool = label(1, false).pool.to_string();
        assert_eq!(label_key(&label(1, false)), Key::new(KeyKind::Label, &[&pool, "0"]));
    }

    #[test]
    fn hashes_are_stable_and_depend_on_part_boundaries() {
        // Existing object names depend on this hash, so it must never change.
        assert_eq!(hash(&["wwn", "5000c500a1b2c3d4", "S1"]), hash(&["wwn", "5000c500a1b2c3d4", "S1"]));
        assert_eq!(Key::new(KeyKind::Name, &["node-1", "sdb"]).hash, "1370989a9d4092c6b3b641b6ae2554a7");
        assert_ne!(hash(&["ab", "c"]), hash(&["a", "bc"]));
    }
}
