//! Returns the fields of a recreated PVC to their field managers.
//!
//! The creator of an object manages all of its fields, whatever `managedFields` it sends. The next server-side apply
//! of Helm or a GitOps tool would conflict with the plugin, so a patch replaces the entries after the creation.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ManagedFieldsEntry;
use kube::ResourceExt as _;
use serde_json::json;

use super::cluster::Cluster;
use crate::error::Error;

/// Manages the immutable fields that the plugin chose, so that an apply which omits them does not remove them.
/// Its entry also keeps the list from being empty, which would give every field to `before-first-apply`.
const MANAGER: &str = "ballast-handover";

fn is_own(entry: &ManagedFieldsEntry) -> bool {
    entry.manager.as_deref() == Some(MANAGER)
}

/// Sorted and without times, so that an apply which changes nothing does not outdate an export.
pub(crate) fn saved(claim: &PersistentVolumeClaim) -> Vec<ManagedFieldsEntry> {
    let kept = claim.managed_fields().iter().filter(|entry| entry.subresource.is_none() && !is_own(entry));
    let mut entries: Vec<_> = kept.map(|entry| ManagedFieldsEntry { time: None, ..entry.clone() }).collect();
    entries.sort_by_key(|entry| (entry.manager.clone(), entry.operation.clone()));
    entries
}

pub(crate) fn are_restored(claim: &PersistentVolumeClaim) -> bool {
    claim.managed_fields().iter().any(is_own)
}

/// Returns a warning if the API server refuses, because the PVC works without its managers.
pub(crate) async fn restore(
    cluster: &Cluster,
    claim: &PersistentVolumeClaim,
    saved: &[ManagedFieldsEntry],
) -> Result<Option<String>, Error> {
    let own = json!({
        "manager": MANAGER, "operation": "Update", "apiVersion": "v1", "fieldsType": "FieldsV1",
        "fieldsV1": {"f:spec": {"f:storageClassName": {}, "f:volumeName": {}}},
    });
    let entries: Vec<_> = saved.iter().map(|entry| json!(entry)).chain([own]).collect();
    let patch = json!({"metadata": {"uid": claim.uid(), "managedFields": entries}});
    let claims = cluster.within::<PersistentVolumeClaim>(&claim.namespace().unwrap_or_default());
    match cluster.merge(&claims, &claim.name_any(), &patch).await {
        Err(error @ Error::Request { code: Some(_), .. }) => {
            Ok(Some(format!("the next Helm upgrade or server-side apply may need --force-conflicts: {error}")))
        }
        result => result.map(|()| None),
    }
}
