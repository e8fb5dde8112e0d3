//! Computes the desired state of the API objects from a scan.

use std::collections::{BTreeMap, BTreeSet};

use ballast_api::k8s::device::{
    BlockDeviceSpec, DevLink, DeviceCapacity, DeviceDetails, DeviceHealth, FileSystemInfo, NodeAttributes,
};
use ballast_api::k8s::disk::{DiskCapacity, DiskDetails, DiskSpec};
use ballast_api::k8s::labels;

use super::{Gone, Node, Objects, Scan};
use crate::device::{Device, KeyKind};
use crate::recognise::{Known, Verdict, recognise, sparse_name};

/// The desired state of one device's objects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Desired {
    /// Name of the BlockDevice.
    pub name: String,
    /// Its spec, without a claim.
    pub spec: BlockDeviceSpec,
    /// The labels that the node disk manager owns.
    pub labels: BTreeMap<String, String>,
    /// The identity annotation. `None` for a sparse file, which is identified by its path.
    pub identity: Option<String>,
    /// The status message.
    pub message: Option<String>,
    /// The pool ID in the device's label.
    pub pool_id: Option<String>,
    /// Whether the device is blank.
    pub blank: bool,
    /// Whether the device could be read. If not, the object keeps its recorded pool ID.
    pub readable: bool,
    /// Why the device must not be wiped.
    pub in_use: Option<String>,
    /// Name, spec and labels of the Disk.
    pub disk: (String, DiskSpec, BTreeMap<String, String>),
}

/// Returns the desired state of each device, and the other nodes that hold the object of a local device.
pub fn desired(node: &Node, scan: &Scan, objects: &Objects, gone: &Gone) -> (Vec<Desired>, BTreeSet<String>) {
    let is_sparse = |device: &&Device| device.kind == "sparse";
    let (files, blocks): (Vec<&Device>, Vec<&Device>) = scan.devices.iter().partition(is_sparse);
    let blocks: Vec<Device> = blocks.into_iter().cloned().collect();
    let known: Vec<Known> =
        objects.devices.values().filter(|o| o.spec.details.device_type != "sparse").map(Known::of).collect();
    let found = recognise(&node.name, &blocks, &known, gone);
    let files = files.into_iter().map(|file| {
        let name = sparse_name(&node.hostname, &file.path);
        desired_device(node, file, &Verdict { name, keys: Vec::new(), duplicate_of: None }, scan)
    });
    let blocks =
        blocks.iter().zip(&found.verdicts).map(|(device, verdict)| desired_device(node, device, verdict, scan));
    (blocks.chain(files).collect(), found.contested)
}

/// Adds the label [`labels::DEVICE_HEALTH`] to every device. `health` has the SMART results by path.
pub fn label_health(devices: &mut [Desired], health: &BTreeMap<String, DeviceHealth>) {
    for device in devices {
        let health = health.get(&device.spec.path).unwrap_or(&DeviceHealth::NoKnownFault);
        device.labels.insert(labels::DEVICE_HEALTH.to_owned(), health.as_str().to_owned());
    }
}

fn desired_device(node: &Node, device: &Device, verdict: &Verdict, scan: &Scan) -> Desired {
    let sparse = device.kind == "sparse";
    let mut fs_type = device.fs_type.clone();
    if verdict.duplicate_of.is_some() && fs_type.is_empty() {
        fs_type = "duplicate".to_owned();
    }
    let spec = BlockDeviceSpec {
        node_attributes: NodeAttributes { node_name: node.name.clone() },
        path: device.path.clone(),
        capacity: DeviceCapacity {
            storage: device.size,
            physical_sector_size: device.physical_sector,
            logical_sector_size: device.logical_sector,
        },
        details: DeviceDetails {
            device_type: device.kind.to_owned(),
            drive_type: device.drive_type.to_owned(),
            model: device.hardware.model.clone(),
            serial: device.hardware.serial.clone(),
            vendor: device.hardware.vendor.clone(),
            compliance: String::new(),
            firmware_revision: device.hardware.firmware.clone(),
            logical_block_size: device.logical_sector,
            physical_block_size: device.physical_sector,
            hardware_sector_size: device.hardware_sector,
        },
        claim_ref: None,
        devlinks: links(device),
        filesystem: FileSystemInfo { fs_type, mount_point: device.mount_point.clone() },
        partitioned: if device.partitioned { "Yes" } else { "No" }.to_owned(),
        parent_device: device.parent.clone(),
    };
    let owned_labels = |key: &str, kind: &str| {
        BTreeMap::from([
            (labels::HOSTNAME.to_owned(), node.hostname.clone()),
            (key.to_owned(), kind.to_owned()),
            (labels::NDM_MANAGED.to_owned(), "true".to_owned()),
        ])
    };
    Desired {
        labels: owned_labels(labels::DEVICE_TYPE, if sparse { "sparse" } else { "blockdevice" }),
        identity: (!sparse).then(|| verdict.keys.iter().map(|key| key.text()).collect::<Vec<_>>().join(" ")),
        message: message(device, verdict, scan.health.get(&device.path)),
        pool_id: device.label.as_ref().map(|label| label.pool.to_string()),
        blank: device.blank,
        readable: device.readable,
        in_use: verdict
            .duplicate_of
            .as_ref()
            .map(|other| duplicate(other))
            .or_else(|| device.refusal.as_ref().map(|refusal| refusal.message.clone())),
        disk: (
            disk_name(&verdict.name),
            disk_spec(&spec),
            owned_labels(labels::DISK_TYPE, if sparse { "sparse" } else { "disk" }),
        ),
        name: verdict.name.clone(),
        spec,
    }
}

fn links(device: &Device) -> Vec<DevLink> {
    let kinds = [("by-id", &device.by_id), ("by-path", &device.by_path)];
    let links = kinds.into_iter().filter(|(_, links)| !links.is_empty());
    links.map(|(kind, links)| DevLink { kind: kind.to_owned(), links: links.clone() }).collect()
}

/// Follows cStor's naming: `disk-...` and `sparse-...`.
pub(super) fn disk_name(device: &str) -> String {
    device.strip_prefix("blockdevice-").map_or_else(|| device.to_owned(), |hash| format!("disk-{hash}"))
}

fn disk_spec(spec: &BlockDeviceSpec) -> DiskSpec {
    DiskSpec {
        path: spec.path.clone(),
        capacity: DiskCapacity { storage: spec.capacity.storage },
        details: DiskDetails {
            model: spec.details.model.clone(),
            serial: spec.details.serial.clone(),
            vendor: spec.details.vendor.clone(),
        },
        devlinks: spec.devlinks.clone(),
    }
}

fn duplicate(other: &str) -> String {
    format!(
        "it has the same identity as {other}: a second path to one disk, a copy of it, or disks that report the same serial \
         number. Remove one, or set up multipath"
    )
}

fn message(device: &Device, verdict: &Verdict, health: Option<&String>) -> Option<String> {
    let mut parts = Vec::new();
    parts.extend(verdict.duplicate_of.as_ref().map(|other| format!("not offered: {}", duplicate(other))));
    parts.extend(device.refusal.as_ref().map(|refusal| format!("not offered: {}", refusal.message)));
    if parts.is_empty() && device.kind != "sparse" && verdict.keys.first().is_none_or(|key| key.kind >= KeyKind::Place)
    {
        parts.push(
            "it has no serial number or world-wide name: until it has a pool label, it is identified by its location on this node"
                .to_owned(),
        );
    }
    parts.extend(health.cloned());
    (!parts.is_empty()).then(|| parts.join("; "))
}
