//! BlockDevice and BlockDeviceClaim: the devices that the node disk manager found, and claims on
//! them.

use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::labels;

/// A block device or sparse file on a node. The node disk manager creates and updates it.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[kube(group = "openebs.io", version = "v1alpha1", kind = "BlockDevice", plural = "blockdevices")]
#[kube(namespaced, shortname = "bd", status = "BlockDeviceStatus")]
#[kube(printcolumn(name = "NodeName", type_ = "string", json_path = ".spec.nodeAttributes.nodeName"))]
#[kube(printcolumn(name = "Path", type_ = "string", json_path = ".spec.path", priority = 1))]
#[kube(printcolumn(name = "FSType", type_ = "string", json_path = ".spec.filesystem.fsType", priority = 1))]
#[kube(printcolumn(name = "Size", type_ = "integer", json_path = ".spec.capacity.storage"))]
#[kube(printcolumn(name = "ClaimState", type_ = "string", json_path = ".status.claimState"))]
#[kube(printcolumn(name = "Status", type_ = "string", json_path = ".status.state"))]
#[kube(printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"))]
#[serde(rename_all = "camelCase")]
pub struct BlockDeviceSpec {
    /// The node that the device is attached to.
    #[serde(default)]
    pub node_attributes: NodeAttributes,
    /// The kernel's device path, such as /dev/sdb, or the path of a sparse file.
    #[serde(default)]
    pub path: String,
    /// The device's size and sector sizes.
    #[serde(default)]
    pub capacity: DeviceCapacity,
    /// The device's type and hardware details.
    #[serde(default)]
    pub details: DeviceDetails,
    /// The BlockDeviceClaim that is bound to the device. Absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim_ref: Option<ClaimRef>,
    /// Stable paths of the device, grouped by kind.
    #[serde(default)]
    pub devlinks: Vec<DevLink>,
    /// The file system on the device, if any.
    #[serde(default)]
    pub filesystem: FileSystemInfo,
    /// Whether the device has a partition table: "Yes" or "No".
    #[serde(default)]
    pub partitioned: String,
    /// For a partition, the disk that contains it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent_device: Option<String>,
}

/// The node of a device.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NodeAttributes {
    /// The name of the Node.
    #[serde(default)]
    pub node_name: String,
}

/// The size and sector sizes of a device.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DeviceCapacity {
    /// Size in bytes.
    #[serde(default)]
    pub storage: u64,
    /// Physical sector size in bytes.
    #[serde(default)]
    pub physical_sector_size: u32,
    /// Logical sector size in bytes.
    #[serde(default)]
    pub logical_sector_size: u32,
}

/// The type and hardware details of a device.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DeviceDetails {
    /// "disk", "partition", "sparse", "loop", "lvm", "crypt", "mpath" or "raid".
    #[serde(default)]
    pub device_type: String,
    /// "HDD", "SSD", or empty if unknown.
    #[serde(default)]
    pub drive_type: String,
    /// The model that the device reports.
    #[serde(default)]
    pub model: String,
    /// The serial number that the device reports.
    #[serde(default)]
    pub serial: String,
    /// The vendor that the device reports.
    #[serde(default)]
    pub vendor: String,
    /// Present for compatibility; always empty.
    #[serde(default)]
    pub compliance: String,
    /// The firmware revision that the device reports.
    #[serde(default)]
    pub firmware_revision: String,
    /// Logical block size in bytes.
    #[serde(default)]
    pub logical_block_size: u32,
    /// Physical block size in bytes.
    #[serde(default)]
    pub physical_block_size: u32,
    /// Hardware sector size in bytes.
    #[serde(default)]
    pub hardware_sector_size: u32,
}

/// A reference to a BlockDeviceClaim.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ClaimRef {
    /// The name of the BlockDeviceClaim.
    #[serde(default)]
    pub name: String,
    /// The namespace of the BlockDeviceClaim.
    #[serde(default)]
    pub namespace: String,
    /// The uid of the BlockDeviceClaim.
    #[serde(default)]
    pub uid: String,
}

/// A device's stable paths of one kind.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DevLink {
    /// "by-id" or "by-path".
    #[serde(default)]
    pub kind: String,
    /// Symbolic links to the device.
    #[serde(default)]
    pub links: Vec<String>,
}

/// The file system of a device.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FileSystemInfo {
    /// The file system's type, such as "ext4" or "xfs". Empty if there is none.
    #[serde(default)]
    pub fs_type: String,
    /// Where the file system is mounted. Empty if it is not mounted.
    #[serde(default)]
    pub mount_point: String,
}

/// The observed state of the device.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BlockDeviceStatus {
    /// "Unclaimed", "Claimed" or "Released" (being wiped).
    #[serde(default)]
    pub claim_state: String,
    /// "Active", "Inactive" (the device has disappeared) or "Unknown" (its node does not report).
    #[serde(default)]
    pub state: String,
    /// Why the device is not available for pools, or the finding of its health check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// The UUID of the pool whose label is on the device.
    #[serde(default, rename = "poolID", skip_serializing_if = "Option::is_none")]
    pub pool_id: Option<String>,
}

/// The result of a device's SMART check. It is stored in the label [`labels::DEVICE_HEALTH`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum DeviceHealth {
    /// The device passed the check, or cannot be checked.
    NoKnownFault,
    /// An attribute has reached its threshold.
    ThresholdReached,
    /// The check timed out.
    NotResponding,
    /// The disk predicts its own failure.
    Failing,
}

impl DeviceHealth {
    const ALL: [Self; 4] = [Self::NoKnownFault, Self::ThresholdReached, Self::NotResponding, Self::Failing];

    /// The value of the label.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::NoKnownFault => "NoKnownFault",
            Self::ThresholdReached => "ThresholdReached",
            Self::NotResponding => "NotResponding",
            Self::Failing => "Failing",
        }
    }
}

impl BlockDevice {
    /// Whether an administrator has marked the pool on this device for adoption. Such a device is never wiped.
    pub fn is_adopted(&self) -> bool {
        let value = self.metadata.annotations.as_ref().and_then(|all| all.get(super::records::ADOPT));
        value.is_some_and(|value| value == "true")
    }

    /// `None` if the health is unknown, in which case the device may be failing.
    ///
    /// An older node disk manager sets no label, and reports a fault only in `status.message`. So
    /// a device without the label has no known fault only if it has no message either.
    pub fn health(&self) -> Option<DeviceHealth> {
        match self.metadata.labels.as_ref().and_then(|all| all.get(labels::DEVICE_HEALTH)) {
            Some(name) => DeviceHealth::ALL.into_iter().find(|health| health.as_str() == name),
            None => {
                let message = self.status.as_ref().and_then(|status| status.message.as_deref());
                message.is_none_or(str::is_empty).then_some(DeviceHealth::NoKnownFault)
            }
        }
    }
}

/// A claim on a BlockDevice. The operator creates a claim for each device of a pool.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[kube(group = "openebs.io", version = "v1alpha1", kind = "BlockDeviceClaim", plural = "blockdeviceclaims")]
#[kube(namespaced, shortname = "bdc", status = "BlockDeviceClaimStatus")]
#[kube(printcolumn(name = "BlockDeviceName", type_ = "string", json_path = ".spec.blockDeviceName"))]
#[kube(printcolumn(name = "Phase", type_ = "string", json_path = ".status.phase"))]
#[kube(printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"))]
#[serde(rename_all = "camelCase")]
pub struct BlockDeviceClaimSpec {
    /// The name of the requested BlockDevice.
    #[serde(default)]
    pub block_device_name: String,
    /// The device's node, by its label kubernetes.io/hostname.
    #[serde(default)]
    pub host_name: String,
    /// "sparse" or "blockdevice".
    #[serde(default)]
    pub device_type: String,
}

/// The state of the claim.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BlockDeviceClaimStatus {
    /// "Pending" or "Bound".
    #[serde(default)]
    pub phase: String,
    /// Why the claim is not bound.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}
