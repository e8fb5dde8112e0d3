//! Which pods use a claim.

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;

use super::cluster::Cluster;
use crate::error::Error;

/// The pods that name the claim, in any phase. Finished ones still block its deletion.
pub(crate) async fn pods_of(cluster: &Cluster, namespace: &str, claim: &str) -> Result<Vec<Pod>, Error> {
    cluster.list(&cluster.within(namespace), "", |pod| names_claim(pod, claim)).await
}

pub(crate) fn names_claim(pod: &Pod, claim: &str) -> bool {
    pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()).any(|volume| {
        volume.persistent_volume_claim.as_ref().is_some_and(|source| source.claim_name == claim)
            || (volume.ephemeral.is_some() && format!("{}-{}", pod.name_any(), volume.name) == claim)
    })
}

/// Whether the pod has its volumes mounted, or may yet mount them.
pub(crate) fn is_active(pod: &Pod) -> bool {
    !matches!(pod.status.as_ref().and_then(|status| status.phase.as_deref()), Some("Succeeded" | "Failed"))
}
