//! Recognises the volumes of OpenEBS's dynamic NFS provisioner. No I/O.
//!
//! The application's PVC has an NFS PersistentVolume. Its files are at the root of a backing PVC, `nfs-PV_NAME`, in
//! the NFS server's namespace. The backing PVC is exported, because NFS hides holes and extended attributes. It is
//! restored as the application's PVC.

use ballast_api::k8s::labels::CAS_TYPE;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use super::inventory::{Inventory, depends_on_cstor, volume_of};

pub(super) const BACKING_PREFIX: &str = "nfs-";

pub(super) enum Backing<'a> {
    /// The claim is not of this provisioner, or its data is not in cStor.
    None,
    InCstor(&'a PersistentVolumeClaim),
    /// Several namespaces have a PVC of this name.
    Ambiguous(String),
}

pub(super) fn backing<'a>(inventory: &'a Inventory, claim: &PersistentVolumeClaim) -> Backing<'a> {
    let Some(volume) = volume_of(inventory, claim) else { return Backing::None };
    if volume.labels().get(CAS_TYPE).is_none_or(|kind| kind != "nfs-kernel") {
        return Backing::None;
    }
    let name = format!("{BACKING_PREFIX}{}", volume.name_any());
    let named: Vec<_> = inventory.claims.iter().filter(|each| each.metadata.name.as_ref() == Some(&name)).collect();
    if !named.iter().any(|each| volume_of(inventory, each).is_some_and(depends_on_cstor)) {
        return Backing::None;
    }
    match named[..] {
        [only] => Backing::InCstor(only),
        _ => Backing::Ambiguous(name),
    }
}

/// The application's PVC, if `claim` is its backing PVC in cStor.
pub(super) fn served<'a>(inventory: &'a Inventory, claim: &PersistentVolumeClaim) -> Option<&'a PersistentVolumeClaim> {
    let volume = claim.metadata.name.as_ref()?.strip_prefix(BACKING_PREFIX)?;
    inventory.claims.iter().find(|each| {
        each.spec.as_ref().is_some_and(|spec| spec.volume_name.as_deref() == Some(volume))
            && matches!(backing(inventory, each), Backing::InCstor(_))
    })
}
