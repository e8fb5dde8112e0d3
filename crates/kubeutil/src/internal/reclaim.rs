//! The annotations of a CStorVolume that tell a request to delete its data from an accident.

use k8s_openapi::api::core::v1::PersistentVolume;
use kube::ResourceExt;

/// The uid of the PersistentVolume that was last seen bound. The operator sets it.
pub const BOUND_TO: &str = "openebs.io/bound-to";
/// The `NAMESPACE/NAME` of that PersistentVolume's PVC, which need not be the one that the volume was created for.
pub const BOUND_CLAIM: &str = "openebs.io/bound-claim";
/// A kept volume has expired, has yielded or was purged. The value is its time of deletion, so that the annotation
/// does not apply again after an undelete.
pub const KEEPING_ENDED: &str = "openebs.io/keeping-ended";

/// Whether a PersistentVolume has a PVC.
pub fn is_bound(persistent: &PersistentVolume) -> bool {
    persistent.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Bound"))
}

/// Whether a PersistentVolume is not the one that was bound. Kubernetes reclaims a restored copy at once, because
/// the PVC that it names has another uid.
pub fn is_copy(persistent: &PersistentVolume, volume: &impl ResourceExt) -> bool {
    volume.annotations().get(BOUND_TO).is_some_and(|bound| Some(bound) != persistent.metadata.uid.as_ref())
}
