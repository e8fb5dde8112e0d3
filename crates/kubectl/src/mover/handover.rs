//! Giving a volume that was filled under a temporary claim to its real one.

use std::collections::BTreeMap;

use ballast_api::k8s::{CStorVolume, labels};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::{Api, ResourceExt as _};
use serde_json::json;

use super::cluster::Cluster;
use crate::error::Error;

/// Annotations that describe a claim's old binding or provisioner.
const STALE: [&str; 4] = [
    "pv.kubernetes.io/",
    "volume.kubernetes.io/",
    "volume.beta.kubernetes.io/",
    "kubectl.kubernetes.io/last-applied-configuration",
];

pub(crate) fn drop_stale(annotations: &mut BTreeMap<String, String>) {
    annotations.retain(|key, _| !STALE.iter().any(|prefix| key.starts_with(prefix)));
}

/// The claim's volume, if Kubernetes has bound one that existed already and may have data. The CSI provisioner names
/// a new volume after the UID of its claim.
pub(crate) fn reused_volume(claim: &PersistentVolumeClaim) -> Option<&str> {
    let volume = claim.spec.as_ref()?.volume_name.as_deref().filter(|name| !name.is_empty())?;
    claim.uid().is_none_or(|uid| !volume.ends_with(&uid)).then_some(volume)
}

/// Metrics and the target's placement take the PVC's name from the CStorVolume of this PersistentVolume.
pub(crate) async fn rename_claim(cluster: &Cluster, volume: &str, claim: &str) -> Result<(), Error> {
    let label = claim[..claim.floor_char_boundary(63)].trim_end_matches(['-', '.']);
    let key = labels::PERSISTENT_VOLUME_CLAIM;
    let patch = json!({"metadata": {"labels": {key: label}, "annotations": {key: claim}}});
    let selector = format!("{}={volume}", labels::PERSISTENT_VOLUME);
    for found in cluster.list(&cluster.all::<CStorVolume>(), &selector, |_| true).await? {
        let api: Api<CStorVolume> = cluster.within(&found.namespace().unwrap_or_default());
        cluster.merge(&api, &found.name_any(), &patch).await?;
    }
    Ok(())
}
