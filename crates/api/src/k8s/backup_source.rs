//! VolumeBackupSource: a namespace's latest backups, which a PVC's `dataSourceRef` can name.

use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::backup::OBJECT_NAME;

/// Lists the latest backup of each PVC of a namespace. A new PVC whose `dataSourceRef` names this object is filled
/// from the latest backup of the PVC with its name.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[kube(group = "openebs.io", version = "v1alpha1", kind = "VolumeBackupSource", plural = "volumebackupsources")]
#[kube(namespaced, status = "VolumeBackupSourceStatus")]
#[kube(printcolumn(name = "Location", type_ = "string", json_path = ".spec.location"))]
#[kube(printcolumn(name = "Status", type_ = "string", json_path = ".status.phase"))]
#[kube(printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"))]
#[kube(printcolumn(name = "Message", type_ = "string", json_path = ".status.message"))]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct VolumeBackupSourceSpec {
    /// A VolumeBackupLocation in Ballast's namespace.
    #[schemars(length(max = 253), regex(pattern = OBJECT_NAME))]
    pub location: String,
    /// The namespace that was backed up. The default is this one; any other needs `sharedRestores` in the location.
    /// An object in Ballast's namespace may list any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63), regex(pattern = "^[a-z0-9]([-a-z0-9]*[a-z0-9])?$"))]
    pub source_namespace: Option<String>,
    /// If true, a PVC that has no backup starts empty, provided that the location holds a repository. By default
    /// it waits.
    #[serde(default)]
    pub allow_empty: bool,
}

/// The result of the last look at the location.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct VolumeBackupSourceStatus {
    /// "Available" or "Unavailable".
    pub phase: String,
    /// The generation of the spec that this status describes.
    pub observed_generation: i64,
    /// Why the backups cannot be listed.
    pub message: String,
    /// One entry for each PVC, by name. With more than 1000, the source is unavailable.
    pub claims: Vec<LatestBackup>,
}

/// The latest backup of one PVC.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct LatestBackup {
    /// The PVC that was backed up.
    pub name: String,
    /// The backup's name in the location. Empty if `problem` is set.
    pub stored_name: String,
    /// The instant that it shows, RFC 3339 with milliseconds.
    pub snapshot_time: String,
    /// The volume's size, in bytes.
    pub size_bytes: i64,
    /// The PVC's class.
    pub storage_class_name: String,
    /// The UUID of the volume.
    pub source_volume: String,
    /// The same for the PVCs that were backed up as a group; empty for others.
    pub group: String,
    /// Whether a continuous backup goes on from it, so that a standby reaches a later instant than a restore.
    pub continuous: bool,
    /// Why no backup can be chosen.
    pub problem: String,
}
