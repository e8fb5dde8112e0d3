//! The backup kinds with all their fields.
//!
//! The structs of the parent module can be built with literals, so a new field would break their users. Each
//! struct here wraps one of those, adds the later fields, and dereferences to it.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};

use k8s_openapi::api::core::v1::{ResourceRequirements, Toleration};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{CustomResourceDefinition, JSONSchemaProps};
use kube::{CustomResource, CustomResourceExt};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Annotation on a scheduled VolumeSnapshot: the PersistentVolume that it was taken of.
pub const SOURCE_VOLUME: &str = "openebs.io/source-volume";

/// Annotation on a scheduled VolumeBackup whose snapshot is part of a group: `SIZE/ATTEMPT`, the same on
/// all members. The schedule takes that snapshot, and nothing else may.
pub const GROUP: &str = "openebs.io/group";
/// Annotation beside [`GROUP`], until every member has its snapshot.
pub const GROUP_PENDING: &str = "openebs.io/group-pending";

/// Annotation on a VolumeBackup that retention purges. It is deleted only after a newer one has been read back.
#[doc(hidden)]
pub const EXPIRED: &str = "openebs.io/expired";

/// The backup was read completely and has no damage.
pub const INTACT: &str = "Intact";
/// An object is missing or corrupt.
pub const DAMAGED: &str = "Damaged";
/// The backup could not be read to its end.
pub const INCONCLUSIVE: &str = "Inconclusive";

macro_rules! wraps {
    ($($name:ident),*) => {$(
        impl Deref for $name {
            type Target = super::$name;

            fn deref(&self) -> &Self::Target {
                &self.base
            }
        }

        impl DerefMut for $name {
            fn deref_mut(&mut self) -> &mut Self::Target {
                &mut self.base
            }
        }

        impl From<super::$name> for $name {
            fn from(base: super::$name) -> Self {
                Self { base, ..Self::default() }
            }
        }
    )*};
}

wraps!(VolumeBackupLocationSpec, VolumeBackupSpec, VolumeRestoreSpec, VolumeScheduleSpec);
wraps!(VolumeBackupLocationStatus, VolumeBackupStatus, VolumeRestoreStatus, VolumeScheduleStatus);

/// A bucket or a PVC that holds backups.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[kube(group = "openebs.io", version = "v1alpha1", kind = "VolumeBackupLocation", plural = "volumebackuplocations")]
#[kube(namespaced, status = "VolumeBackupLocationStatus")]
#[non_exhaustive]
pub struct VolumeBackupLocationSpec {
    #[serde(flatten)]
    base: super::VolumeBackupLocationSpec,
    /// "path" (the default) or "virtual-host": whether the bucket's name goes in the path or the host name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub addressing: Option<String>,
    /// URL of an HTTP proxy through which the operator and the Jobs reach the server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy: Option<String>,
    /// Uses a cloud role instead of keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<CloudRole>,
    /// Settings of the Jobs that use this location.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<JobSettings>,
}

/// Where temporary keys come from.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct CloudRole {
    /// A ServiceAccount in Ballast's namespace that has the role. The Jobs run under it. The operator's own
    /// ServiceAccount needs the role too.
    #[schemars(length(max = 253), regex(pattern = super::OBJECT_NAME))]
    pub service_account_name: String,
}

/// Settings of backup, restore, verification and purge Jobs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct JobSettings {
    /// Replaces the default: requests of 100m CPU and 256Mi, and a limit of 1Gi.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resources: Option<ResourceRequirements>,
    /// Taints that the pods tolerate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tolerations: Option<Vec<Toleration>>,
    /// Labels that a pod's node must have.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_selector: Option<BTreeMap<String, String>>,
    /// A Job fails after this many seconds. The default is seven days.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub active_deadline_seconds: Option<i64>,
}

/// The result of the last check of the bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct VolumeBackupLocationStatus {
    #[serde(flatten)]
    base: super::VolumeBackupLocationStatus,
    /// Up to 500 backups in which a verification, restore, purge or later backup has found damage.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub damaged_backups: Vec<String>,
    /// The namespaces that have backups, sorted; at most 5000.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub backed_up_namespaces: Vec<String>,
}

/// One backup of a PVC.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[kube(group = "openebs.io", version = "v1alpha1", kind = "VolumeBackup", plural = "volumebackups")]
#[kube(namespaced, status = "VolumeBackupStatus")]
#[non_exhaustive]
pub struct VolumeBackupSpec {
    #[serde(flatten)]
    base: super::VolumeBackupSpec,
    /// Upload all data, so that the backup shares no object with earlier ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub full: Option<bool>,
    /// Any text, such as a date. Each new value triggers one verification, which downloads and
    /// checks the completed backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253))]
    pub verify: Option<String>,
}

/// The progress and result of a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct VolumeBackupStatus {
    #[serde(flatten)]
    base: super::VolumeBackupStatus,
    /// The last finished verification.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verification: Option<Verification>,
}

/// A finished verification.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct Verification {
    /// The value of `spec.verify` that requested the verification.
    pub request: String,
    /// "Intact", "Damaged", or "Inconclusive" if the backup could not be read to its end.
    pub result: String,
    /// What is damaged, or why the verification did not complete.
    pub message: String,
    /// When the verification finished, RFC 3339.
    pub time: String,
}

/// Restores a stored backup into a new PVC.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[kube(group = "openebs.io", version = "v1alpha1", kind = "VolumeRestore", plural = "volumerestores")]
#[kube(namespaced, status = "VolumeRestoreStatus")]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct VolumeRestoreSpec {
    #[serde(flatten)]
    base: super::VolumeRestoreSpec,
    /// Restore what is readable and list the rest in the status, instead of failing at the first damage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skip_damaged: Option<bool>,
    /// Give the PVC the labels, the attributes class and the requested size of the one that was backed up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore_metadata: Option<bool>,
}

/// The progress and result of a restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct VolumeRestoreStatus {
    #[serde(flatten)]
    base: super::VolumeRestoreStatus,
    /// With `skipDamaged`: how many bytes of the volume may differ from the backup's snapshot.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub damaged_bytes: Option<i64>,
    /// Up to 64 ranges, as OFFSET+LENGTH in bytes, that cover all the damage. They hold zeroes or
    /// older data.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub damaged_ranges: Vec<String>,
}

/// Creates VolumeBackups or VolumeSnapshots, and deletes old ones.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[kube(group = "openebs.io", version = "v1alpha1", kind = "VolumeSchedule", plural = "volumeschedules")]
#[kube(namespaced, status = "VolumeScheduleStatus")]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct VolumeScheduleSpec {
    #[serde(flatten)]
    base: super::VolumeScheduleSpec,
    /// A cron expression. The first backup of each volume at or after each of its times is a full one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 256))]
    pub full_schedule: Option<String>,
    /// A cron expression. At each of its times, the newest completed backup of each volume is verified.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 256))]
    pub verify_schedule: Option<String>,
    /// Makes all PVCs of a run show one instant. With `snapshot`, each run is one VolumeGroupSnapshot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<ScheduledGroup>,
    /// With `backup`: also uploads the PVCs' changes every few seconds, for a VolumeStandby.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub continuous: Option<Continuous>,
}

/// Settings of a schedule's continuous backups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Continuous {
    /// The time between uploads, 1 to 300. The default is 5.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 300))]
    pub interval_seconds: Option<i32>,
    /// How far back a standby can be rewound, 60 to 604800. The default is the longest rewind window, or else 900.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 60, max = 604_800))]
    pub history_seconds: Option<i32>,
    /// Any text, such as a date. Once no pod uses the PVCs, their state is uploaded and marked as final.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253))]
    pub switchover: Option<String>,
}

/// The progress of a schedule's continuous backups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct ContinuousStatus {
    /// The location has all PVCs up to this instant, RFC 3339. It is refreshed about once a minute.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub instant: Option<String>,
    /// Why uploads are not advancing.
    pub message: String,
    /// The value of `spec.continuous.switchover`, while the location has the final state of all PVCs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub switchover: Option<String>,
    /// One for the group, or else for each PVC. Other PVCs are not uploaded continuously.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub uploads: Vec<UploadStatus>,
}

/// The continuous backup of a group or of one PVC.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct UploadStatus {
    /// The names of its PVCs.
    pub claims: Vec<String>,
    /// The space in one replica of each volume that only snapshots hold. It grows while uploads fail.
    pub snapshot_bytes: i64,
    /// Its use of the location.
    pub traffic: Traffic,
}

/// The requests and bytes of a worker, since its pod started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct Traffic {
    /// Requests that write an object.
    pub puts: i64,
    /// Requests that read an object.
    pub gets: i64,
    /// Requests for a page of a listing.
    pub lists: i64,
    /// Requests that delete an object.
    pub deletes: i64,
    /// The bytes of the objects that were written.
    pub uploaded_bytes: i64,
    /// The bytes that were read of objects.
    pub downloaded_bytes: i64,
}

/// Settings of a schedule's group snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ScheduledGroup {
    /// Only with `spec.snapshot`. The default is the driver's default VolumeGroupSnapshotClass.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253))]
    pub volume_group_snapshot_class_name: Option<String>,
}

/// When a schedule runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct VolumeScheduleStatus {
    #[serde(flatten)]
    base: super::VolumeScheduleStatus,
    /// The scheduled time of the last round of verifications, RFC 3339.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_verify_time: Option<String>,
    /// Present with `spec.continuous`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub continuous: Option<ContinuousStatus>,
}

/// The definition of `Base`, with the fields that `Extended` adds to its spec and status.
pub(in crate::k8s) fn crd<Base: CustomResourceExt, Extended: CustomResourceExt>() -> CustomResourceDefinition {
    fn fields<'a>(
        crd: &'a mut CustomResourceDefinition,
        part: &str,
    ) -> Option<&'a mut BTreeMap<String, JSONSchemaProps>> {
        let schema = crd.spec.versions.first_mut()?.schema.as_mut()?.open_api_v3_schema.as_mut()?;
        schema.properties.as_mut()?.get_mut(part)?.properties.as_mut()
    }
    let (mut base, mut extended) = (Base::crd(), Extended::crd());
    for part in ["spec", "status"] {
        if let (Some(old), Some(new)) = (fields(&mut base, part), fields(&mut extended, part)) {
            new.append(old);
            std::mem::swap(old, new);
        }
    }
    base
}
