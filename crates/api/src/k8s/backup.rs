//! Backups: VolumeBackupLocation, VolumeBackup, VolumeRestore and VolumeSchedule.
//!
//! New fields go in [`extended`].

pub mod extended;

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Label on what a VolumeSchedule creates: the schedule's name.
pub const SCHEDULE: &str = "openebs.io/schedule";

/// Annotation on a PVC and its CStorVolume: the uid of the VolumeRestore that fills the volume.
/// While a CStorVolume has it, the volume has no target and cannot be snapshotted or backed up.
pub const RESTORING: &str = "openebs.io/restoring";

/// The names of Kubernetes objects.
pub(super) const OBJECT_NAME: &str = "^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$";

/// An S3 bucket or a PVC that holds backups. Only locations in Ballast's namespace are used.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[kube(group = "openebs.io", version = "v1alpha1", kind = "VolumeBackupLocation", plural = "volumebackuplocations")]
#[kube(namespaced, status = "VolumeBackupLocationStatus")]
#[kube(printcolumn(name = "Status", type_ = "string", json_path = ".status.phase"))]
#[kube(printcolumn(name = "URL", type_ = "string", json_path = ".spec.url"))]
#[kube(printcolumn(name = "Backups", type_ = "integer", json_path = ".status.backupCount"))]
#[kube(printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"))]
#[kube(validation = Rule::new("self.spec.url == oldSelf.spec.url").message("spec.url is immutable"))]
#[serde(rename_all = "camelCase")]
pub struct VolumeBackupLocationSpec {
    /// `s3://BUCKET[/PREFIX]`, the same with `gs://` or `az://`, or `pvc://CLAIM[/DIRECTORY]` for a PVC in Ballast's
    /// namespace. The bucket or PVC must exist.
    #[schemars(length(max = 1024), regex(pattern = "^(s3|gs|az|pvc)://"))]
    pub url: String,
    /// URL of the server. The default is that of AWS, Google or Azure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// The bucket's region. The default is us-east-1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
    /// A Secret in Ballast's namespace with the keys `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`.
    /// The optional key `passphrase` encrypts the backups, and `ca.crt` verifies the server. A PVC or a cloud role
    /// needs no keys, and then the Secret is optional.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schemars(length(max = 253), regex(pattern = OBJECT_NAME))]
    pub secret_name: String,
    /// The namespaces that may use this location. "*" stands for all.
    pub namespaces: Vec<String>,
    /// Exceptions to the rule that a namespace can restore only its own backups.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shared_restores: Vec<SharedRestore>,
}

/// Lets one namespace restore the backups of another.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SharedRestore {
    /// The namespace that was backed up. "*" also covers backups created by `ballast backup create`.
    pub from: String,
    /// The namespace that may restore them, or "*".
    pub to: String,
}

/// The result of the last check of the bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct VolumeBackupLocationStatus {
    /// "Available" or "Unavailable".
    pub phase: String,
    /// Why the location is unavailable.
    pub message: String,
    /// The number of complete backups in the bucket, from any cluster.
    pub backup_count: i64,
    /// The names of the 500 newest backups, newest first.
    pub backups: Vec<String>,
}

/// One backup of a PVC. Deleting this object keeps the stored backup; see `purge`.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[kube(group = "openebs.io", version = "v1alpha1", kind = "VolumeBackup", plural = "volumebackups")]
#[kube(namespaced, status = "VolumeBackupStatus")]
#[kube(printcolumn(name = "PVC", type_ = "string", json_path = ".spec.claimName"))]
#[kube(printcolumn(name = "Status", type_ = "string", json_path = ".status.phase"))]
#[kube(printcolumn(name = "Percent", type_ = "integer", json_path = ".status.percent"))]
#[kube(printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"))]
#[kube(printcolumn(name = "Stored as", type_ = "string", json_path = ".status.storedName"))]
#[kube(validation = Rule::new("self.spec.claimName == oldSelf.spec.claimName && self.spec.location == oldSelf.spec.location").message("spec.claimName and spec.location are immutable"))]
#[serde(rename_all = "camelCase")]
pub struct VolumeBackupSpec {
    /// A PVC in this namespace.
    #[schemars(length(max = 253), regex(pattern = OBJECT_NAME))]
    pub claim_name: String,
    /// A VolumeBackupLocation in Ballast's namespace.
    #[schemars(length(max = 253), regex(pattern = OBJECT_NAME))]
    pub location: String,
    /// Set this to delete the stored backup, and then this object. It cannot be undone.
    #[serde(default)]
    pub purge: bool,
}

/// The progress and result of a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct VolumeBackupStatus {
    /// "Pending", "Running", "Completed", "Failed" or "Purging".
    pub phase: String,
    /// What the backup is waiting for, or why it failed.
    pub message: String,
    /// The backup's name in the location, which a VolumeRestore refers to.
    pub stored_name: String,
    /// The CStorVolume that is backed up.
    pub volume: String,
    /// Progress of the upload, 0 to 100.
    pub percent: i64,
    /// The volume's size, in bytes.
    pub size_bytes: i64,
    /// Bytes that this backup added to the location.
    pub uploaded_bytes: i64,
    /// When the snapshot was taken, RFC 3339. The backup holds every write acknowledged before then.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot_time: Option<String>,
    /// When the backup completed or failed, RFC 3339.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub completion_time: Option<String>,
}

/// Restores a stored backup into a new PVC. No pod can use the PVC until the restore has completed.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[kube(group = "openebs.io", version = "v1alpha1", kind = "VolumeRestore", plural = "volumerestores")]
#[kube(namespaced, status = "VolumeRestoreStatus")]
#[kube(printcolumn(name = "PVC", type_ = "string", json_path = ".spec.claimName"))]
#[kube(printcolumn(name = "Status", type_ = "string", json_path = ".status.phase"))]
#[kube(printcolumn(name = "Percent", type_ = "integer", json_path = ".status.percent"))]
#[kube(printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"))]
#[kube(validation = Rule::new("self.spec == oldSelf.spec").message("spec is immutable"))]
#[serde(rename_all = "camelCase")]
pub struct VolumeRestoreSpec {
    /// A VolumeBackupLocation in Ballast's namespace.
    #[schemars(length(max = 253), regex(pattern = OBJECT_NAME))]
    pub location: String,
    /// The backup's name in the location: `status.storedName` of its VolumeBackup.
    #[schemars(length(min = 1, max = 253))]
    pub stored_name: String,
    /// The PVC to create in this namespace. It must not exist.
    #[schemars(length(max = 253), regex(pattern = OBJECT_NAME))]
    pub claim_name: String,
    /// Labels of the new PVC, in addition to any that `restoreMetadata` gives it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub claim_labels: BTreeMap<String, String>,
    /// A StorageClass of Ballast. The default is the class of the PVC that was backed up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage_class_name: Option<String>,
    /// Size of the new PVC, a Kubernetes quantity. The default and minimum is the backup's size.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<String>,
    /// "Filesystem" or "Block". The default is the mode of the PVC that was backed up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume_mode: Option<String>,
}

/// The progress and result of a restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct VolumeRestoreStatus {
    /// "Pending", "Running", "Completed" or "Failed".
    pub phase: String,
    /// What the restore is waiting for, or why it failed.
    pub message: String,
    /// The uid of the PVC that was created.
    #[serde(rename = "claimUID")]
    pub claim_uid: String,
    /// The CStorVolume that is being restored.
    pub volume: String,
    /// Progress of the download, 0 to 100.
    pub percent: i64,
    /// When the restore completed or failed, RFC 3339.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub completion_time: Option<String>,
}

/// Creates VolumeBackups or VolumeSnapshots of the PVCs in its namespace, and deletes old ones.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[kube(group = "openebs.io", version = "v1alpha1", kind = "VolumeSchedule", plural = "volumeschedules")]
#[kube(namespaced, status = "VolumeScheduleStatus")]
#[kube(printcolumn(name = "Schedule", type_ = "string", json_path = ".spec.schedule"))]
#[kube(printcolumn(name = "Keep", type_ = "integer", json_path = ".spec.keep"))]
#[kube(printcolumn(name = "Status", type_ = "string", json_path = ".status.phase"))]
#[kube(printcolumn(name = "Last", type_ = "date", json_path = ".status.lastScheduleTime"))]
#[kube(printcolumn(name = "Next", type_ = "string", json_path = ".status.nextScheduleTime"))]
#[kube(validation = Rule::new("has(self.spec.backup) != has(self.spec.snapshot)").message("set exactly one of spec.backup and spec.snapshot"))]
#[kube(validation = Rule::new("size(self.metadata.name) <= 63").message("the name has at most 63 characters"))]
#[serde(rename_all = "camelCase")]
pub struct VolumeScheduleSpec {
    /// A cron expression with five fields, in UTC.
    #[schemars(length(max = 256))]
    pub schedule: String,
    /// Selects PVCs by label. The default is all PVCs of Ballast in this namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub selector: Option<LabelSelector>,
    /// How many successful backups or snapshots to keep of each PVC, 1 to 500.
    #[schemars(range(min = 1, max = 500))]
    pub keep: i32,
    /// Create VolumeBackups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<ScheduledBackup>,
    /// Create VolumeSnapshots. This needs CSI volumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<ScheduledSnapshot>,
    /// If true, the schedule creates and deletes nothing. The default is false.
    #[serde(default)]
    pub suspend: bool,
}

/// Settings of scheduled backups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ScheduledBackup {
    /// A VolumeBackupLocation in Ballast's namespace.
    #[schemars(length(max = 253), regex(pattern = OBJECT_NAME))]
    pub location: String,
}

/// Settings of scheduled snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ScheduledSnapshot {
    /// The VolumeSnapshotClass to use. The default is the cluster's default class for Ballast's CSI
    /// driver.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume_snapshot_class_name: Option<String>,
}

/// When a schedule runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct VolumeScheduleStatus {
    /// "Active", "Suspended" or "Invalid".
    pub phase: String,
    /// Why the schedule is invalid, or what its last run skipped.
    pub message: String,
    /// The scheduled time of the last run, RFC 3339.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_schedule_time: Option<String>,
    /// The time of the next run, RFC 3339.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_schedule_time: Option<String>,
}
