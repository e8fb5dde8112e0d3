//! The record of a volume that is kept after its PVC was deleted.

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::ResourceExt as _;
use serde::{Deserialize, Serialize};

use super::CStorVolume;
use super::records::{SNAPSHOTS_ONLY, is_set};

/// Annotation on a CStorVolume, beside [`SNAPSHOTS_ONLY`]: its [`Kept`] as JSON.
pub const KEPT: &str = "openebs.io/kept";
/// Annotation on a kept CStorVolume that is being bound again: `NAMESPACE/PVC`. It then neither expires nor yields.
pub const UNDELETING: &str = "openebs.io/undeleting";

/// What is needed to bind a deleted PVC's volume again.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct Kept {
    /// When the volume was deleted, in seconds since 1970.
    pub deleted_s: u64,
    /// For how long it is kept, in seconds.
    pub keep_s: u64,
    /// The deleted PersistentVolume, without the fields that the API server sets.
    pub persistent_volume: PersistentVolume,
    /// What is known of the deleted PVC.
    pub claim: PersistentVolumeClaim,
    /// The pools that were short of space, and in which it has given up its replica.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub yielded: Vec<String>,
}

impl Kept {
    /// `None` if the volume is not kept.
    pub fn of(volume: &CStorVolume) -> Option<Result<Self, serde_json::Error>> {
        volume.annotations().get(KEPT).map(|text| serde_json::from_str(text))
    }

    /// When it expires, in seconds since 1970.
    pub fn expires_s(&self) -> u64 {
        self.deleted_s.saturating_add(self.keep_s)
    }
}

/// Whether the volume is not deleted, or can be undeleted.
#[doc(hidden)]
pub fn is_live_or_kept(volume: &CStorVolume) -> bool {
    volume.metadata.deletion_timestamp.is_none()
        && (!is_set(volume, SNAPSHOTS_ONLY) || volume.annotations().contains_key(KEPT))
}
