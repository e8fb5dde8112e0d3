//! VolumeStandby: PVCs that follow the backups of another cluster.

use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::backup::OBJECT_NAME;
use super::backup::extended::Traffic;

/// Label of a standby's PVCs: the name of the VolumeStandby. Until the promotion, they and their CStorVolumes also
/// have the annotation [`RESTORING`](super::backup::RESTORING) with its uid.
pub const STANDBY: &str = "openebs.io/standby";
/// Annotation on a standby's CStorVolume during a drill: the id of the snapshot that clones of its PVC get.
pub const DRILL_SNAPSHOT: &str = "openebs.io/drill-snapshot";
/// Label of a drill's PVCs: the value of `spec.drill`.
pub const DRILL: &str = "openebs.io/drill";

const LABEL: &str = "^[a-z0-9]([-a-z0-9]*[a-z0-9])?$";

/// Creates PVCs, and keeps them equal to their newest backups. No pod can use them until the promotion.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[kube(group = "openebs.io", version = "v1alpha1", kind = "VolumeStandby", plural = "volumestandbys")]
#[kube(namespaced, status = "VolumeStandbyStatus")]
#[kube(printcolumn(name = "Status", type_ = "string", json_path = ".status.phase"))]
#[kube(printcolumn(name = "Instant", type_ = "string", json_path = ".status.instant"))]
#[kube(printcolumn(name = "Lag", type_ = "integer", json_path = ".status.lagSeconds"))]
#[kube(printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"))]
#[kube(printcolumn(name = "Message", type_ = "string", json_path = ".status.message"))]
#[kube(validation = Rule::new("self.spec.claims == oldSelf.spec.claims && self.spec.location == oldSelf.spec.location").message("spec.claims and spec.location are immutable"))]
#[kube(validation = Rule::new("size(self.metadata.name) <= 63").message("the name has at most 63 characters"))]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct VolumeStandbySpec {
    /// A VolumeBackupLocation in Ballast's namespace.
    #[schemars(length(max = 253), regex(pattern = OBJECT_NAME))]
    pub location: String,
    /// 1 to 64 PVCs. Several always show one instant, so they must be backed up as a group.
    #[schemars(length(min = 1, max = 64))]
    pub claims: Vec<StandbyClaim>,
    /// Rewinds to the newest state at or before this time, RFC 3339, and stays there. That needs the location.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub time: Option<String>,
    /// Each new value clones every PVC once, as PVC-VALUE. The standby keeps following.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32), regex(pattern = LABEL))]
    pub drill: Option<String>,
    /// Stops following and makes the PVCs usable. It cannot be undone once the phase is Promoting.
    #[serde(default)]
    pub promote: bool,
    /// A larger lag raises an alert. The default is 300 for continuous backups, and 93600 (26 hours) otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub max_lag_seconds: Option<i64>,
}

/// One PVC of a standby.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct StandbyClaim {
    /// The PVC to create in this namespace. It must not exist.
    #[schemars(length(max = 253), regex(pattern = OBJECT_NAME))]
    pub name: String,
    /// The PVC that was backed up. The default is `name`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253), regex(pattern = OBJECT_NAME))]
    pub source_claim: Option<String>,
    /// Its namespace. The default is this one; any other needs `sharedRestores` in the location.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63), regex(pattern = LABEL))]
    pub source_namespace: Option<String>,
    /// The UUID of the volume to follow, if several volumes were backed up under that name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 36))]
    pub source_volume: Option<String>,
    /// A StorageClass of Ballast. The default is the class of the PVC that was backed up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253))]
    pub storage_class_name: Option<String>,
    /// To fail back: the PVC in this namespace from which the source was switched over. It is copied and not changed,
    /// so that only the later changes are downloaded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253), regex(pattern = OBJECT_NAME))]
    pub seed_claim: Option<String>,
}

/// "Pending" until the PVCs hold a whole backup. "Rewound" once `spec.time` is reached. "Failed" is not retried.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[allow(missing_docs)]
#[non_exhaustive]
pub enum Phase {
    #[default]
    Pending,
    Following,
    Rewinding,
    Rewound,
    Promoting,
    Promoted,
    Failed,
}

/// What a standby holds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct VolumeStandbyStatus {
    /// "Pending", "Following", "Rewinding", "Rewound", "Promoting", "Promoted" or "Failed".
    pub phase: Phase,
    /// The generation of the spec that this status describes.
    pub observed_generation: i64,
    /// A CamelCase identifier of what keeps the standby from advancing; empty if nothing does.
    pub reason: String,
    /// What the standby is waiting for, or why it cannot advance.
    pub message: String,
    /// The instant that the PVCs show, by the source's clock, RFC 3339 with milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub instant: Option<String>,
    /// The age of `instant` when this status was written. It is absent after the promotion.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lag_seconds: Option<i64>,
    /// The start of the continuous history that `spec.time` can reach, RFC 3339. Absent for scheduled backups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub earliest_time: Option<String>,
    /// The PVCs have the source's last write, because it was switched over while no pod used it.
    #[serde(rename = "final", skip_serializing_if = "std::ops::Not::not")]
    pub is_final: bool,
    /// The follower's use of the location.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub traffic: Option<Traffic>,
    /// Progress of the first download, 0 to 100.
    pub percent: i64,
    /// The PVCs that were created, in the order of the spec.
    pub claims: Vec<StandbyClaimStatus>,
    /// The latest drill.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drill: Option<DrillStatus>,
}

/// A PVC that a standby has created.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct StandbyClaimStatus {
    /// The PVC's name.
    pub name: String,
    /// The PVC's uid.
    pub uid: String,
    /// Its CStorVolume, once it is bound.
    pub volume: String,
    /// The UUID of the volume whose backups it follows.
    pub source_volume: String,
}

/// The clones of one drill.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct DrillStatus {
    /// The value of `spec.drill`.
    pub name: String,
    /// "Pending", "Completed" once all clones are bound, or "Failed".
    pub phase: String,
    /// What the drill is waiting for, or why it failed.
    pub message: String,
    /// The instant that the clones show, RFC 3339 with milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub instant: Option<String>,
    /// The names of the clones. They stay until you delete them.
    pub claims: Vec<String>,
}

impl VolumeStandby {
    /// Pending until the operator has written a status.
    pub fn phase(&self) -> Phase {
        self.status.as_ref().map_or(Phase::Pending, |status| status.phase)
    }
}
