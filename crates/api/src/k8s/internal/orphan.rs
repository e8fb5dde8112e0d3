//! What is left of a volume or a pool whose objects are lost. The operator writes it, and `kubectl ballast adopt`
//! reads it. The Rust items carry no compatibility promise, but the JSON is stored in pools.

use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolume};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::VolumeId;

/// The label of a ConfigMap that holds an [`Orphan`].
pub const LABEL: &str = "openebs.io/orphan";
/// The key of the [`Orphan`] in that ConfigMap.
pub const FILE: &str = "orphan.json";

/// The prefixes of annotations that controllers set, and that would be false for a new object.
const DERIVED: [&str; 6] = [
    "pv.kubernetes.io/bind-completed",
    "pv.kubernetes.io/bound-by-controller",
    "volume.kubernetes.io/selected-node",
    "volume.kubernetes.io/storage-resizer",
    "openebs.io/force-delete",
    "deletion.openebs.io/",
];

/// A volume without a CStorVolume, or an object that was deleted with its CRD.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Orphan {
    /// `None` unless it is a volume.
    pub volume: Option<Found>,
    /// The revision of `objects` in the pools.
    pub revision: u64,
    /// The objects to create again, made [`portable`]. It is empty for a volume from before version 0.3.0.
    pub objects: Vec<Value>,
}

/// What the pools report of a volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Found {
    /// Its id.
    pub id: VolumeId,
    /// The name of its CStorVolume.
    pub name: String,
    /// Its capacity.
    pub bytes: u64,
    /// The number of its data replicas.
    pub replicas: usize,
    /// Whether no block has been written.
    pub is_empty: bool,
    /// The StoragePoolClaim of its pools.
    pub pool_claim: String,
    /// The CStorPools that hold it.
    pub pools: Vec<String>,
}

impl Orphan {
    /// `None` if the ConfigMap holds none, or a malformed one.
    pub fn of(map: &ConfigMap) -> Option<Self> {
        serde_json::from_str(map.data.as_ref()?.get(FILE)?).ok()
    }

    /// The objects of one kind.
    pub fn all<'a>(&'a self, kind: &'a str) -> impl Iterator<Item = &'a Value> {
        self.objects.iter().filter(move |object| object["kind"] == kind)
    }
}

/// An object as it can be created again. It has no owner, because the garbage collector would delete it with a former one.
pub fn portable(object: &impl Serialize) -> Value {
    let object = json!(object);
    let mut metadata = object["metadata"].as_object().cloned().unwrap_or_default();
    metadata.retain(|key, _| ["name", "namespace", "labels", "annotations"].contains(&key.as_str()));
    if let Some(annotations) = metadata.get_mut("annotations").and_then(Value::as_object_mut) {
        // A replica that is kept must stay on record, but no request to delete one may return.
        annotations.retain(|key, value| value == "kept" || !DERIVED.iter().any(|prefix| key.starts_with(prefix)));
    }
    json!({ "apiVersion": object["apiVersion"], "kind": object["kind"], "metadata": metadata, "spec": object["spec"] })
}

/// Whether a PersistentVolume keeps its volume from being deleted. Only one that Kubernetes is getting rid of does not.
pub fn needs_its_volume(persistent: &PersistentVolume) -> bool {
    let phase = persistent.status.as_ref().and_then(|status| status.phase.as_deref());
    let policy = persistent.spec.as_ref().and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
    let is_reclaimed = matches!(phase, Some("Released" | "Failed")) && policy == Some("Delete");
    let is_leaving = persistent.metadata.deletion_timestamp.is_some() && phase != Some("Bound");
    !is_reclaimed && !is_leaving
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_portable_object_has_no_identity_owner_or_request_to_delete() {
        let annotations = json!({"a": "1", "deletion.openebs.io/x": "true", "deletion.openebs.io/y.2": "kept",
            "openebs.io/force-delete": "true"});
        let metadata =
            json!({"name": "n", "uid": "u", "ownerReferences": [{}], "finalizers": ["f"], "annotations": annotations});
        let object = json!({"apiVersion": "v1", "kind": "K", "metadata": metadata, "spec": {"a": 1}, "status": {}});
        let metadata = json!({"name": "n", "annotations": {"a": "1", "deletion.openebs.io/y.2": "kept"}});
        assert_eq!(portable(&object), json!({"apiVersion": "v1", "kind": "K", "metadata": metadata, "spec": {"a": 1}}));
    }

    #[test]
    fn only_a_persistent_volume_on_its_way_out_needs_no_volume() {
        let needs = |phase: &str, policy: &str, deleted: Option<&str>| {
            let spec = json!({"persistentVolumeReclaimPolicy": policy});
            let object = json!({"metadata": {"deletionTimestamp": deleted}, "spec": spec, "status": {"phase": phase}});
            needs_its_volume(&serde_json::from_value(object).unwrap())
        };
        let deleted = Some("2027-01-01T00:00:00Z");
        assert!(needs("Bound", "Delete", deleted) && needs("Available", "Delete", None));
        assert!(needs("Released", "Retain", None));
        assert!(!needs("Released", "Delete", None) && !needs("Released", "Retain", deleted));
    }
}
