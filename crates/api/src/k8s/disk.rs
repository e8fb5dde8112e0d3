//! Disk: the older object for a device, kept for scripts that list it.

use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::device::DevLink;

/// A device on a node, in cStor's older format. The node disk manager creates it beside the
/// BlockDevice.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[kube(group = "openebs.io", version = "v1alpha1", kind = "Disk", plural = "disks", shortname = "disk")]
#[kube(status = "DiskStatus")]
#[kube(printcolumn(name = "Size", type_ = "integer", json_path = ".spec.capacity.storage"))]
#[kube(printcolumn(name = "Status", type_ = "string", json_path = ".status.state"))]
#[kube(printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"))]
#[serde(rename_all = "camelCase")]
pub struct DiskSpec {
    /// The kernel's device path, such as /dev/sdb, or the path of a sparse file.
    #[serde(default)]
    pub path: String,
    /// The disk's size.
    #[serde(default)]
    pub capacity: DiskCapacity,
    /// The disk's hardware details.
    #[serde(default)]
    pub details: DiskDetails,
    /// Stable paths of the disk, grouped by kind.
    #[serde(default)]
    pub devlinks: Vec<DevLink>,
}

/// Size of a disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DiskCapacity {
    /// Size in bytes.
    #[serde(default)]
    pub storage: u64,
}

/// The hardware details of a disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DiskDetails {
    /// The model that the disk reports.
    #[serde(default)]
    pub model: String,
    /// The serial number that the disk reports.
    #[serde(default)]
    pub serial: String,
    /// The vendor that the disk reports.
    #[serde(default)]
    pub vendor: String,
}

/// The observed state of the disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DiskStatus {
    /// "Active", "Inactive" (the disk has disappeared) or "Unknown" (its node does not report).
    #[serde(default)]
    pub state: String,
}

/// A list of devices.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DiskList {
    /// In a StoragePoolClaim, names from `kubectl get disks`. In a CStorPool, device paths.
    #[serde(default)]
    pub disk_list: Vec<String>,
}
