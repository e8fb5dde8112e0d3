//! The objects through which a PVC is filled from a VolumeBackupSource.

use ballast_api::k8s::backup::extended::VolumeRestore;
use ballast_api::k8s::backup::{RESTORING, VolumeRestoreSpec};
use ballast_api::k8s::backup_source::VolumeBackupSource;
use ballast_api::k8s::{labels, quantity};
use ballast_api::size::exact_quantity;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimSpec};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::{Resource as _, ResourceExt as _};

use super::claim::{self, CSI_DRIVER, FILESYSTEM, Mismatch, SELECTED_NODE, Stored, key};
use super::names;

/// Label of the populator's VolumeRestores: the uid of the PVC to fill. The populator creates their PVCs.
pub(crate) const POPULATES: &str = "openebs.io/populates";
/// The stored name in a VolumeRestore that only owns an empty temporary PVC. No backup can have it.
const NO_BACKUP: &str = "(none)";
/// The labels that the provisioner reads. With any other, schedules and GitOps tools would select the temporary PVC.
const PLACEMENT: [&str; 4] = [
    labels::REPLICA_ANTI_AFFINITY,
    labels::PREFERRED_REPLICA_ANTI_AFFINITY,
    labels::TARGET_AFFINITY,
    labels::STS_TARGET_AFFINITY,
];

/// Why a PVC cannot be filled.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("StorageClass {0} does not use Ballast's CSI driver")]
    ForeignClass(String),
    #[error("StorageClass {0} takes a parameter from the PVC's name or annotations; use a VolumeRestore instead")]
    Template(String),
    #[error("the PVC must have volumeMode {0}, like the one that was backed up")]
    Mode(String),
    #[error("the PVC must request at least the backup's size, {0}")]
    TooSmall(String),
    #[error(transparent)]
    Class(#[from] Mismatch),
}

/// Whether the `dataSourceRef` of a PVC in the source's namespace names it.
pub(crate) fn names_source(claim: &PersistentVolumeClaim, source: &VolumeBackupSource) -> bool {
    claim.spec.as_ref().and_then(|spec| spec.data_source_ref.as_ref()).is_some_and(|reference| {
        reference.api_group.as_deref() == Some(&*VolumeBackupSource::group(&()))
            && reference.kind == VolumeBackupSource::kind(&())
            && reference.name == source.name_any()
            && (reference.namespace.is_none() || reference.namespace == source.metadata.namespace)
    })
}

pub(crate) fn is_populator(restore: &VolumeRestore) -> bool {
    restore.labels().contains_key(POPULATES)
}

pub(crate) fn starts_empty(restore: &VolumeRestore) -> bool {
    is_populator(restore) && restore.spec.stored_name == NO_BACKUP
}

pub(crate) fn check_class(class: &StorageClass) -> Result<(), Refusal> {
    if class.provisioner != CSI_DRIVER {
        return Err(Refusal::ForeignClass(class.name_any()));
    }
    // These would be resolved for the temporary PVC, and name the wrong Secret.
    let mut values = class.parameters.iter().flatten().map(|(_, value)| value);
    if values.any(|value| value.contains("${pvc.name}") || value.contains("${pvc.annotations")) {
        return Err(Refusal::Template(class.name_any()));
    }
    Ok(())
}

pub(crate) fn check_backup(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    stored: &Stored,
) -> Result<(), Refusal> {
    let mode = claim.spec.as_ref().and_then(|spec| spec.volume_mode.as_deref()).unwrap_or(FILESYSTEM);
    if let Some(other) = stored.label(key::MODE).filter(|stored| *stored != mode) {
        return Err(Refusal::Mode(other.to_owned()));
    }
    if !claim::requested_size(claim).is_some_and(|size| claim::holds(size, class, stored)) {
        return Err(Refusal::TooSmall(exact_quantity(stored.size)));
    }
    Ok(claim::check_class(class, stored, mode)?)
}

/// Records which backup `claim` gets, if any.
pub(crate) fn restore(claim: &PersistentVolumeClaim, location: &str, stored_name: Option<&str>) -> VolumeRestore {
    let uid = claim.uid().unwrap_or_default();
    let name = names::temporary(&uid);
    let spec = VolumeRestoreSpec {
        location: location.to_owned(),
        stored_name: stored_name.unwrap_or(NO_BACKUP).to_owned(),
        claim_name: name.clone(),
        ..VolumeRestoreSpec::default()
    };
    let mut restore = VolumeRestore::new(&name, spec.into());
    restore.labels_mut().insert(POPULATES.to_owned(), uid);
    restore.owner_references_mut().extend(claim.owner_ref(&()));
    restore
}

/// A PVC like `claim` that the provisioner does not ignore. Kubernetes deletes it with `restore`.
pub(crate) fn temporary(claim: &PersistentVolumeClaim, restore: &VolumeRestore) -> PersistentVolumeClaim {
    let spec = claim.spec.clone().unwrap_or_default();
    let storage_class_name = Some(class_name(claim).to_owned());
    let spec = PersistentVolumeClaimSpec { storage_class_name, data_source: None, data_source_ref: None, ..spec };
    let mut temporary = PersistentVolumeClaim { spec: Some(spec), ..PersistentVolumeClaim::default() };
    temporary.metadata.name = Some(restore.name_any());
    temporary.owner_references_mut().extend(restore.owner_ref(&()));
    temporary.labels_mut().clone_from(claim.labels());
    temporary.labels_mut().retain(|key, _| PLACEMENT.contains(&key.as_str()));
    if let Some(node) = claim.annotations().get(SELECTED_NODE) {
        temporary.annotations_mut().insert(SELECTED_NODE.to_owned(), node.clone());
    }
    if !starts_empty(restore) {
        temporary.annotations_mut().insert(RESTORING.to_owned(), restore.uid().unwrap_or_default());
    }
    temporary
}

/// A user can create or expand the temporary PVC, and must not get a volume that way which no quota counts.
pub(crate) fn is_same_request(one: &PersistentVolumeClaim, other: &PersistentVolumeClaim) -> bool {
    let request = |claim: &PersistentVolumeClaim| {
        let spec = claim.spec.clone().unwrap_or_default();
        let bytes = claim::requested_size(claim).and_then(|size| quantity::parse_bytes(size).ok());
        let class = class_name(claim).to_owned();
        (bytes, class, spec.volume_attributes_class_name, spec.volume_mode, spec.access_modes)
    };
    request(one) == request(other)
}

/// Empty if the PVC has no class. The legacy annotation takes precedence, as in Kubernetes.
pub(crate) fn class_name(claim: &PersistentVolumeClaim) -> &str {
    let legacy = claim.annotations().get("volume.beta.kubernetes.io/storage-class");
    legacy.or_else(|| claim.spec.as_ref()?.storage_class_name.as_ref()).map_or("", String::as_str)
}
