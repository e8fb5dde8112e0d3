//! Properties of a BlockDevice: its node, its path, and whether a pool may use it.

use ballast_api::k8s::device::{BlockDevice, DeviceHealth};
use ballast_api::k8s::labels;
use kube::ResourceExt as _;

/// Smaller disks and partitions are used only when a claim lists them.
const MIN_DISK_BYTES: u64 = 1 << 30;

/// A device selected for a pool.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PickedDevice {
    /// Name of the BlockDevice.
    pub name: String,
    /// Path by which the pool opens it.
    pub path: String,
}

/// Whether the device is a sparse file.
pub(crate) fn is_sparse(device: &BlockDevice) -> bool {
    device.labels().get(labels::DEVICE_TYPE).is_some_and(|kind| kind == "sparse")
}

/// The device's kubernetes.io/hostname label, or else the name of its node.
pub(crate) fn host_of(device: &BlockDevice) -> String {
    device.labels().get(labels::HOSTNAME).unwrap_or(&device.spec.node_attributes.node_name).clone()
}

/// Whether two devices of one node are parts of the same physical disk.
pub(crate) fn same_disk(a: &BlockDevice, b: &BlockDevice) -> bool {
    a.spec.parent_device.is_some() && a.spec.parent_device == b.spec.parent_device
}

/// The reason that a pool cannot use the device, if any. `by_name`: the claim lists the device,
/// which waives the checks of type, tag, size and health.
pub(crate) fn ineligibility(device: &BlockDevice, sparse: bool, by_name: bool) -> Option<String> {
    let status = device.status.clone().unwrap_or_default();
    if is_sparse(device) != sparse && !by_name {
        return Some(String::from("its type does not match the claim"));
    }
    if !by_name && device.labels().contains_key(labels::DEVICE_TAG) {
        return Some(format!("it is reserved by the label {}", labels::DEVICE_TAG));
    }
    if device.metadata.deletion_timestamp.is_some() {
        return Some(String::from("it is being deleted"));
    }
    if status.state != "Active" {
        return Some(format!("its state is {}", if status.state.is_empty() { "unknown" } else { &status.state }));
    }
    if device.spec.claim_ref.is_some() || !["", "Unclaimed"].contains(&status.claim_state.as_str()) {
        return Some(format!("it is {}", if status.claim_state.is_empty() { "claimed" } else { &status.claim_state }));
    }
    if !device.spec.filesystem.fs_type.is_empty() || device.spec.partitioned == "Yes" {
        // The node disk manager's message explains whether and how to wipe the device.
        let found = match device.spec.filesystem.fs_type.as_str() {
            "" => String::from("it has partitions"),
            kind => format!("it contains {kind}"),
        };
        return Some(status.message.map_or_else(|| found.clone(), |message| format!("{found} ({message})")));
    }
    if !by_name && !sparse && device.spec.capacity.storage < MIN_DISK_BYTES {
        return Some(String::from("it is smaller than 1 GiB"));
    }
    if let Some(pool) = status.pool_id.filter(|id| !id.is_empty())
        && !(by_name && device.is_adopted())
    {
        return Some(format!("it has the label of pool {pool}"));
    }
    match device.health() {
        _ if by_name => None,
        Some(DeviceHealth::Failing) => Some(String::from("it is failing")),
        Some(_) => None,
        None => Some(String::from("its node disk manager has not labelled its health")),
    }
}

/// The device's most stable path: its by-id link, else its by-path link, else the kernel name.
pub(crate) fn path_of(device: &BlockDevice) -> String {
    stable_path(device).unwrap_or_else(|| device.spec.path.clone())
}

pub(crate) fn stable_path(device: &BlockDevice) -> Option<String> {
    let link = |kind: &str| {
        device.spec.devlinks.iter().filter(|links| links.kind == kind).flat_map(|links| &links.links).min().cloned()
    };
    link("by-id").or_else(|| link("by-path"))
}

/// Whether the disk manager of its node no longer finds the device.
pub(super) fn is_inactive(device: &BlockDevice) -> bool {
    device.status.as_ref().is_some_and(|status| status.state == "Inactive")
}
