//! JSON annotations through which the CSI controller instructs the operator about a CStorVolume.

use k8s_openapi::api::core::v1::PodAffinity;
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt as _;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::CStorVolume;
use crate::placement::Topology;
use crate::{SnapshotId, VolumeId};

/// An annotation that cannot be decoded. It is never treated as absent.
#[derive(Debug, thiserror::Error)]
#[error("annotation {key} of CStorVolume {volume} is malformed: {source}")]
pub struct RecordError {
    key: &'static str,
    volume: String,
    source: serde_json::Error,
}

/// A value that is stored as JSON in one annotation of a CStorVolume.
pub trait Record: Serialize + DeserializeOwned {
    /// The annotation's key.
    const KEY: &'static str;

    /// Returns `None` if the volume has no such annotation.
    fn read(volume: &CStorVolume) -> Result<Option<Self>, RecordError> {
        let decoded = volume.annotations().get(Self::KEY).map(|text| serde_json::from_str(text)).transpose();
        decoded.map_err(|source| RecordError { key: Self::KEY, volume: volume.name_any(), source })
    }

    /// Sets the annotation on the object in memory.
    fn write(&self, volume: &mut CStorVolume) {
        volume.annotations_mut().insert(Self::KEY.to_owned(), serde_json::json!(self).to_string());
    }
}

/// The snapshot that a clone starts from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The CSI handle that was requested: `<volume>` or `<volume>@<snapshot>`.
    pub source: String,
    /// The uid of the source's CStorVolume.
    pub volume: VolumeId,
    /// The snapshot's id in the pools.
    pub snapshot: SnapshotId,
}

impl Record for Origin {
    const KEY: &'static str = "openebs.io/origin";
}

/// The parts of a CStorVolumePolicy that `cas.openebs.io/config` cannot express.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Placement {
    /// The pools to choose the initial replicas from; empty allows all.
    pub pools: Vec<String>,
    /// Pod affinity of the target pod.
    pub target_affinity: Option<PodAffinity>,
    /// Replaces the operator's priority class.
    pub target_priority_class: Option<String>,
}

impl Record for Placement {
    const KEY: &'static str = "openebs.io/placement";
}

/// The `allowedTopologies` of the volume's StorageClass.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
#[non_exhaustive]
pub struct AllowedTopologies {
    /// The node of each replica must match one of these.
    pub terms: Vec<Topology>,
}

impl Record for AllowedTopologies {
    const KEY: &'static str = "openebs.io/allowed-topologies";
}

impl AllowedTopologies {
    /// `None` if the class allows every node.
    pub fn of_class(class: &StorageClass) -> Option<Self> {
        // The API server refuses a key that occurs twice in one term.
        let terms = class.allowed_topologies.iter().flatten().map(|term| {
            term.match_label_expressions.iter().flatten().map(|one| (one.key.clone(), one.values.clone())).collect()
        });
        Some(Self { terms: terms.collect() }).filter(|allowed| !allowed.terms.is_empty())
    }
}

/// The last salvage of a volume. It is recorded before any replica is touched.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Salvage {
    /// The replica that the volume restarts from.
    pub survivor: u64,
    /// Replicas of earlier generations are ignored from now on.
    pub generation: u32,
    /// Whether the survivor has taken over.
    pub done: bool,
}

impl Record for Salvage {
    const KEY: &'static str = "openebs.io/salvaged";
}

/// Annotation with the name of a CStorPool: reports what a salvage from that pool would lose.
pub const SALVAGE_FROM: &str = "openebs.io/salvage-from";

/// Annotation "true": carries out the salvage of [`SALVAGE_FROM`].
pub const SALVAGE_CONFIRM: &str = "openebs.io/salvage-confirm";

/// Annotation of the operator: what the report that a confirmation would answer is about.
#[doc(hidden)]
pub const SALVAGE_REPORTED: &str = "openebs.io/salvage-reported";

/// Annotation on a CStorPool: why the operator has withdrawn the last request to delete a replica.
#[doc(hidden)]
pub const DISCARD_REFUSED: &str = "openebs.io/discard-refused";

/// Annotation with the id of a volume that exists in the pools: the CStorVolume adopts that volume.
pub const ADOPT: &str = "openebs.io/adopt";

/// Label "true" on the CStorVolumeReplica of a witness.
pub const WITNESS: &str = "openebs.io/witness";

/// The id of a volume in the pools: the adopted id if there is one, and otherwise the object's uid.
pub fn volume_id(volume: &CStorVolume) -> Option<VolumeId> {
    volume.annotations().get(ADOPT).or(volume.metadata.uid.as_ref())?.parse().ok()
}

/// Annotation "true": the target refuses logins even before the volume's first attachment.
pub const REQUIRE_ATTACHMENT: &str = "openebs.io/require-attachment";
/// Annotation "true": the volume was deleted and remains, without a target, only for its snapshots.
pub const SNAPSHOTS_ONLY: &str = "openebs.io/snapshots-only";

/// Whether a flag annotation is "true".
pub fn is_set(volume: &CStorVolume, flag: &str) -> bool {
    volume.annotations().get(flag).is_some_and(|value| value == "true")
}
