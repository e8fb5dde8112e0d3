//! What a backup records about its PVC, and the PVC that a restore creates from that.

use std::collections::BTreeMap;

use ballast_api::k8s::backup::RESTORING;
use ballast_api::k8s::backup::extended::VolumeRestore;
use ballast_api::k8s::records::is_set;
use ballast_api::k8s::{CStorVolume, labels, quantity};
use ballast_api::size::exact_quantity;
use ballast_backup::BackupInfo;
use ballast_input::{fold, text};
use k8s_openapi::api::core::v1::{
    PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimSpec, VolumeResourceRequirements,
};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::ResourceExt as _;
use kube::api::ObjectMeta;

use super::metadata;

pub(crate) const CSI_DRIVER: &str = "cstor.csi.openebs.io";
const IN_TREE_PROVISIONER: &str = "openebs.io/provisioner-iscsi";
const DEFAULT_FILE_SYSTEM: &str = "ext4";
pub(crate) const FILESYSTEM: &str = "Filesystem";
const BLOCK: &str = "Block";
/// Annotation without which a PVC of a WaitForFirstConsumer class is not provisioned.
pub(crate) const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";

/// The CSI driver's annotations on a CStorVolume: whether it may be formatted, and whether it uses LUKS.
pub(crate) const CONTENT: &str = "openebs.io/content";
const LUKS: &str = "openebs.io/encrypted";
/// Annotation on a CStorVolume, which the CSI driver reads too: the first and last second of each period in
/// which reverts wrote, as JSON. The last is null until the volume is released.
pub(crate) const PERIODS: &str = "openebs.io/revert-periods";

/// The labels of a stored backup. Backups outlive releases, so these never change.
pub(crate) mod key {
    pub(crate) const NAMESPACE: &str = "namespace";
    pub(crate) const CLAIM: &str = "pvc";
    pub(crate) const CLASS: &str = "storageClass";
    pub(crate) const MODE: &str = "volumeMode";
    pub(super) const ACCESS: &str = "accessModes";
    pub(super) const FILE_SYSTEM: &str = "fsType";
    pub(super) const LUKS: &str = "luks";
    pub(crate) const UNUSED: &str = "unused";
    pub(super) const ATTRIBUTES_CLASS: &str = "attributesClass";
    pub(super) const REQUESTED_SIZE: &str = "requestedSize";
    /// `SCHEDULE/MEMBERS`, or empty outside a group. Earlier releases did not write it.
    pub(crate) const GROUP: &str = "group";
}

/// A complete backup in a location.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stored {
    /// The volume's size in bytes.
    pub size: u64,
    /// The bytes that it added to the location.
    pub uploaded: u64,
    /// Describes its PVC. Empty if Kubernetes did not create the backup.
    pub labels: BTreeMap<String, String>,
}

impl From<&BackupInfo> for Stored {
    fn from(backup: &BackupInfo) -> Self {
        Self { size: backup.snapshot.size, uploaded: backup.uploaded_bytes, labels: backup.labels.clone() }
    }
}

impl Stored {
    pub(crate) fn label(&self, key: &str) -> Option<&str> {
        self.labels.get(key).map(String::as_str)
    }

    /// The restored volume's [`CONTENT`]. Only one that no pod ever had may be formatted.
    pub(crate) fn content(&self) -> &'static str {
        if self.label(key::UNUSED) == Some("true") { "formatting" } else { "used" }
    }
}

/// Why a backup cannot be restored as requested.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Mismatch {
    #[error("the backup names no StorageClass; set spec.storageClassName")]
    NoClass,
    #[error("StorageClass {0} does not belong to Ballast; set spec.storageClassName")]
    ForeignClass(String),
    #[error("the StorageClass must have encrypted: \"{0}\", like the volume that was backed up")]
    Encryption(bool),
    #[error("the backup holds {stored}, but the StorageClass has fsType {class}")]
    FileSystem { stored: String, class: String },
    #[error("spec.size: {0}")]
    Size(#[from] quantity::QuantityError),
    #[error("spec.size must be at least the backup's {0} bytes")]
    TooSmall(u64),
    #[error("spec.volumeMode must be Filesystem or Block")]
    Mode,
}

/// Why a backup cannot replace the content of an existing volume.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unfit {
    #[error("has {stored} bytes, but the volume has only {volume}")]
    TooLarge { stored: u64, volume: u64 },
    #[error("has {key} {stored}, but the volume has {volume}")]
    Differs { key: &'static str, stored: String, volume: String },
    #[error("is of another volume, and encrypted volumes may have different passphrases")]
    OtherKey,
}

/// Refuses a backup that could not be mounted from `volume`. `own` is the result of [`describe`] for that.
pub(crate) fn check_revert(
    stored: &Stored,
    is_of_volume: bool,
    own: &BTreeMap<String, String>,
    volume: &CStorVolume,
) -> Result<(), Unfit> {
    for key in [key::MODE, key::FILE_SYSTEM, key::LUKS] {
        if let (Some(stored), Some(volume)) = (stored.label(key), own.get(key))
            && !stored.eq_ignore_ascii_case(volume)
        {
            return Err(Unfit::Differs { key, stored: stored.to_owned(), volume: volume.clone() });
        }
    }
    if is_set(volume, LUKS) && !is_of_volume {
        return Err(Unfit::OtherKey);
    }
    // The capacity is rounded up in the pools. The Job checks the exact size before it writes.
    match quantity::parse_bytes(&volume.spec.capacity) {
        Ok(volume) if volume.saturating_add(1 << 20) < stored.size => {
            Err(Unfit::TooLarge { stored: stored.size, volume })
        }
        _ => Ok(()),
    }
}

/// The name of the CStorVolume behind a PersistentVolume of either driver.
pub(crate) fn volume_name(persistent: &PersistentVolume) -> Option<&str> {
    let spec = persistent.spec.as_ref()?;
    match &spec.csi {
        Some(csi) => (csi.driver == CSI_DRIVER).then_some(csi.volume_handle.as_str()),
        None => spec.iscsi.as_ref()?.iqn.strip_prefix(labels::IQN_PREFIX),
    }
}

/// The labels to store with a backup. `volume` must have been read after the snapshot was taken.
pub(crate) fn describe(
    claim: &PersistentVolumeClaim,
    persistent: &PersistentVolume,
    volume: &CStorVolume,
) -> BTreeMap<String, String> {
    let spec = persistent.spec.clone().unwrap_or_default();
    let wanted = claim.spec.clone().unwrap_or_default();
    let mode = spec.volume_mode.unwrap_or_else(|| FILESYSTEM.to_owned());
    let file_system =
        spec.csi.and_then(|csi| csi.fs_type).or_else(|| spec.iscsi?.fs_type).filter(|name| !name.is_empty());
    let file_system = (mode == FILESYSTEM).then(|| file_system.unwrap_or_else(|| DEFAULT_FILE_SYSTEM.to_owned()));
    let unused = volume.annotations().get(CONTENT).is_some_and(|content| content == "blank" || content == "formatting");
    // A revert can move the record back, so it then says nothing about an earlier snapshot.
    let unused = unused && !volume.annotations().contains_key(PERIODS);
    let labels = [
        (key::NAMESPACE, claim.namespace()),
        (key::CLAIM, Some(claim.name_any())),
        (key::CLASS, spec.storage_class_name.filter(|name| !name.is_empty())),
        (key::ACCESS, wanted.access_modes.map(|modes| modes.join(","))),
        (key::MODE, Some(mode)),
        (key::FILE_SYSTEM, file_system),
        (key::LUKS, Some(is_set(volume, LUKS).to_string())),
        (key::UNUSED, Some(unused.to_string())),
        (key::ATTRIBUTES_CLASS, wanted.volume_attributes_class_name.filter(|name| !name.is_empty())),
        (key::REQUESTED_SIZE, requested_size(claim).map(str::to_owned)),
        (key::GROUP, Some(String::new())),
    ];
    let labels = labels.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?)));
    labels.filter(|(_, value)| value.len() <= metadata::MAX_VALUE).chain(metadata::record(claim)).collect()
}

/// The label of each backup of a group. It replaces an empty one in the result of [`describe`].
pub(crate) fn group_label(schedule: &str, members: usize) -> (String, String) {
    (key::GROUP.to_owned(), format!("{schedule}/{members}"))
}

/// The arguments of [`group_label`], from its value.
pub(crate) fn parse_group(label: &str) -> Option<(&str, usize)> {
    let (schedule, members) = label.rsplit_once('/')?;
    Some((schedule, members.parse().ok()?))
}

pub(crate) fn requested_size(claim: &PersistentVolumeClaim) -> Option<&str> {
    Some(claim.spec.as_ref()?.resources.as_ref()?.requests.as_ref()?.get("storage")?.0.as_str())
}

/// Whether a request of `size` gets a volume that is large enough. The CSI driver rounds up to whole GiB.
pub(crate) fn holds(size: &str, class: &StorageClass, stored: &Stored) -> bool {
    let unit = if class.provisioner == CSI_DRIVER { 1 << 30 } else { ballast_api::BLOCK_SIZE as u64 };
    quantity::parse_bytes(size).is_ok_and(|bytes| bytes.div_ceil(unit) >= stored.size.div_ceil(unit))
}

pub(crate) fn waits_for_consumer(class: &StorageClass) -> bool {
    class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer")
}

pub(crate) fn class_name<'a>(restore: &'a VolumeRestore, stored: &'a Stored) -> Result<&'a str, Mismatch> {
    restore.spec.storage_class_name.as_deref().or(stored.label(key::CLASS)).ok_or(Mismatch::NoClass)
}

/// Whether a node would mount, through `claim`, bytes that a pod wrote to a raw device.
pub(crate) fn mounts_raw_data(stored: &Stored, claim: &PersistentVolumeClaim) -> bool {
    let mode = claim.spec.as_ref().and_then(|spec| spec.volume_mode.as_deref());
    stored.label(key::MODE) == Some(BLOCK) && mode != Some(BLOCK)
}

/// The PVC for a restore. Its annotation makes the provisioners create a volume without a target.
pub(crate) fn for_restore(
    restore: &VolumeRestore,
    stored: &Stored,
    class: &StorageClass,
) -> Result<PersistentVolumeClaim, Mismatch> {
    let spec = &restore.spec;
    let mode = spec.volume_mode.as_deref().or(stored.label(key::MODE)).unwrap_or(FILESYSTEM);
    if mode != FILESYSTEM && mode != BLOCK {
        return Err(Mismatch::Mode);
    }
    check_class(class, stored, mode)?;
    let with_metadata = spec.restore_metadata == Some(true);
    let recorded = |key: &str| if with_metadata { stored.label(key).map(str::to_owned) } else { None };
    let size = match &spec.size {
        Some(size) if quantity::parse_bytes(size)? < stored.size => return Err(Mismatch::TooSmall(stored.size)),
        Some(size) => size.trim().to_owned(),
        // A manifest with the original request could not be applied to a PVC that requests more.
        None => recorded(key::REQUESTED_SIZE)
            .filter(|size| holds(size, class, stored))
            .unwrap_or_else(|| exact_quantity(stored.size)),
    };
    // Only the CSI driver has shared modes, and they mean different things for a device and a file system.
    let keeps_access = stored.label(key::MODE) == Some(mode) && class.provisioner == CSI_DRIVER;
    let access = stored.label(key::ACCESS).filter(|_| keeps_access).unwrap_or("ReadWriteOnce");
    let attributes_class = if class.provisioner == CSI_DRIVER { recorded(key::ATTRIBUTES_CLASS) } else { None };
    let mut claim = PersistentVolumeClaim {
        metadata: ObjectMeta {
            name: Some(spec.claim_name.clone()),
            namespace: restore.namespace(),
            labels: Some(spec.claim_labels.clone()),
            annotations: Some([(RESTORING.to_owned(), restore.uid().unwrap_or_default())].into()),
            ..ObjectMeta::default()
        },
        spec: Some(PersistentVolumeClaimSpec {
            access_modes: Some(access.split(',').map(str::to_owned).collect()),
            resources: Some(VolumeResourceRequirements {
                requests: Some([(String::from("storage"), Quantity(size))].into()),
                limits: None,
            }),
            storage_class_name: Some(class.name_any()),
            volume_attributes_class_name: attributes_class,
            volume_mode: Some(mode.to_owned()),
            ..PersistentVolumeClaimSpec::default()
        }),
        status: None,
    };
    if with_metadata {
        metadata::apply(&stored.labels, &mut claim);
    }
    Ok(claim)
}

/// Refuses a class whose volumes could not be mounted after the restore.
pub(crate) fn check_class(class: &StorageClass, stored: &Stored, mode: &str) -> Result<(), Mismatch> {
    let is_csi = class.provisioner == CSI_DRIVER;
    if !is_csi && class.provisioner != IN_TREE_PROVISIONER {
        return Err(Mismatch::ForeignClass(class.name_any()));
    }
    let parameter = |name: &str| {
        let (_, value) = class.parameters.iter().flatten().find(|(key, _)| fold(key) == fold(name))?;
        Some(value.trim().to_ascii_lowercase()).filter(|value| !value.is_empty())
    };
    let encrypts = parameter("encrypted").and_then(|value| text::flag(&value)) == Some(true);
    if stored.label(key::LUKS).is_some_and(|luks| (luks == "true") != encrypts) {
        return Err(Mismatch::Encryption(!encrypts));
    }
    let class = parameter("csi.storage.k8s.io/fstype").or_else(|| parameter("fsType"));
    let class = class.unwrap_or_else(|| DEFAULT_FILE_SYSTEM.to_owned());
    match stored.label(key::FILE_SYSTEM) {
        Some(stored) if is_csi && mode == FILESYSTEM && !stored.eq_ignore_ascii_case(&class) => {
            Err(Mismatch::FileSystem { stored: stored.to_owned(), class })
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use ballast_api::k8s::backup::VolumeRestoreSpec;
    use ballast_api::k8s::volume::CStorVolumeSpec;
    use serde_json::{Value, from_value, json};

    use super::*;

    fn backup(mode: &str, file_system: &str, annotations: Value) -> Stored {
        let claim =
            json!({"metadata": {"name": "db", "namespace": "shop"}, "spec": {"accessModes": ["ReadWriteOncePod"]}});
        let csi = json!({"driver": CSI_DRIVER, "volumeHandle": "pvc-1", "fsType": file_system});
        let persistent = json!({"metadata": {}, "spec": {"csi": csi, "volumeMode": mode, "storageClassName": "fast"}});
        let mut volume = CStorVolume::new("pvc-1", CStorVolumeSpec::default());
        volume.metadata.annotations = from_value(annotations).unwrap();
        let labels = describe(&from_value(claim).unwrap(), &from_value(persistent).unwrap(), &volume);
        Stored { size: 3 << 30, uploaded: 0, labels }
    }

    fn restore(stored: &Stored, size: Option<&str>, parameters: Value) -> Result<Value, Mismatch> {
        let spec = VolumeRestoreSpec { size: size.map(str::to_owned), ..VolumeRestoreSpec::default() };
        let class = json!({"metadata": {"name": "fast"}, "provisioner": CSI_DRIVER, "parameters": parameters});
        for_restore(&VolumeRestore::new("r", spec.into()), stored, &from_value(class).unwrap())
            .map(|claim| json!(claim.spec))
    }

    #[test]
    fn the_new_claim_is_like_the_old_one() {
        let wanted = json!({
            "accessModes": ["ReadWriteOncePod"], "resources": {"requests": {"storage": "3Gi"}},
            "storageClassName": "fast", "volumeMode": "Block",
        });
        assert_eq!(restore(&backup("Block", "", json!({})), None, json!({"fsType": "xfs"})), Ok(wanted));
    }

    /// A backup of a PVC with this metadata, and the PVC that `restoreMetadata` creates from it.
    fn round_trip(metadata: Value, request: &str) -> (Stored, Value) {
        let spec = json!({"volumeAttributesClassName": "gold", "resources": {"requests": {"storage": request}}});
        let claim = from_value(json!({"metadata": metadata, "spec": spec})).unwrap();
        let volume = CStorVolume::new("pvc-1", CStorVolumeSpec::default());
        let labels = describe(&claim, &PersistentVolume::default(), &volume);
        let stored = Stored { size: 3 << 30, uploaded: 0, labels };
        let mut restore = VolumeRestore::new("r", VolumeRestoreSpec::default().into());
        restore.spec.claim_labels.insert("tier".into(), "new".into());
        let class = from_value(json!({"metadata": {"name": "fast"}, "provisioner": CSI_DRIVER})).unwrap();
        assert_eq!(for_restore(&restore, &stored, &class).unwrap().labels().len(), 1);
        restore.spec.restore_metadata = Some(true);
        let claim = json!(for_restore(&restore, &stored, &class).unwrap());
        (stored, claim)
    }

    #[test]
    fn metadata_returns_on_request_and_never_becomes_a_label_of_the_backup() {
        let labels = json!({"pvc": "other", "ballast.content": "", "tier": "old", "openebs.io/standby": "s"});
        let annotations = json!({"meta.helm.sh/release-name": "shop", "note": "private"});
        let (stored, claim) = round_trip(json!({"name": "db", "labels": labels, "annotations": annotations}), "3G");
        assert_eq!([stored.label("pvc"), stored.label("ballast.content")], [Some("db"), None]);
        assert_eq!(claim["metadata"]["labels"], json!({"pvc": "other", "ballast.content": "", "tier": "new"}));
        assert_eq!(claim["metadata"]["annotations"], json!({"meta.helm.sh/release-name": "shop", RESTORING: ""}));
        assert_eq!(claim["spec"]["volumeAttributesClassName"], "gold");
        assert_eq!(claim["spec"]["resources"]["requests"]["storage"], "3G");
        assert_eq!(round_trip(json!({}), "1Gi").1["spec"]["resources"]["requests"]["storage"], "3Gi");
    }

    #[test]
    fn oversize_metadata_is_cut_to_the_limits_of_the_repository() {
        let mut labels: BTreeMap<_, _> = (0..500).map(|index| (format!("a{index}"), "v".repeat(63))).collect();
        labels.insert(labels::TARGET_AFFINITY.to_owned(), "v".repeat(63));
        let annotations = json!({"meta.helm.sh/release-name": "x".repeat(2000)});
        let (stored, claim) = round_trip(json!({"labels": labels, "annotations": annotations}), "3Gi");
        assert!(stored.labels.len() <= 60 && stored.labels.values().all(|value| value.len() <= 1024));
        assert!(stored.label(metadata::OMITTED).is_some());
        assert!(claim["metadata"]["labels"][labels::TARGET_AFFINITY].is_string());
    }

    #[test]
    fn a_shared_file_system_is_restored_as_shared() {
        let mut stored = backup("Filesystem", "ext4", json!({}));
        stored.labels.insert(key::ACCESS.to_owned(), "ReadWriteMany".to_owned());
        let spec = restore(&stored, None, json!({})).unwrap();
        assert_eq!((&spec["accessModes"], &spec["volumeMode"]), (&json!(["ReadWriteMany"]), &json!("Filesystem")));
    }

    #[test]
    fn a_class_that_could_not_mount_the_data_is_refused() {
        let xfs = backup("Filesystem", "xfs", json!({}));
        assert!(matches!(restore(&xfs, None, json!({})), Err(Mismatch::FileSystem { .. })));
        assert!(restore(&xfs, Some("4Gi"), json!({"csi.storage.k8s.io/fstype": "xfs"})).is_ok());
        assert_eq!(restore(&xfs, Some("3G"), json!({"fsType": "xfs"})), Err(Mismatch::TooSmall(3 << 30)));
        assert_eq!(restore(&xfs, None, json!({"encrypted": "true"})), Err(Mismatch::Encryption(false)));
        let luks = backup("Filesystem", "", json!({LUKS: "true"}));
        assert_eq!(restore(&luks, None, json!({})), Err(Mismatch::Encryption(true)));
        assert!(restore(&luks, None, json!({"Encrypted": "True"})).is_ok());
    }

    #[test]
    fn a_revert_refuses_a_backup_that_the_volume_could_not_mount() {
        let check = |stored: &Stored, is_own, like: &Stored, capacity: &str| {
            let mut volume = CStorVolume::new("v", CStorVolumeSpec { capacity: capacity.into(), ..Default::default() });
            volume.annotations_mut().insert(LUKS.into(), like.labels[key::LUKS].clone());
            check_revert(stored, is_own, &like.labels, &volume)
        };
        let (plain, luks) = (backup("Filesystem", "", json!({})), backup("Filesystem", "", json!({LUKS: "true"})));
        assert_eq!([check(&plain, false, &plain, "3Gi"), check(&luks, true, &luks, "3Gi")], [Ok(()), Ok(())]);
        assert_eq!(check(&luks, false, &luks, "3Gi"), Err(Unfit::OtherKey));
        assert!(matches!(check(&plain, false, &plain, "3G"), Err(Unfit::TooLarge { .. })));
        for other in [luks, backup("Block", "", json!({})), backup("Filesystem", "xfs", json!({}))] {
            assert!(matches!(check(&other, false, &plain, "3Gi"), Err(Unfit::Differs { .. })));
        }
    }

    #[test]
    fn only_a_volume_that_was_never_used_may_be_formatted() {
        let content = |annotations| backup("Filesystem", "", annotations).content();
        assert_eq!([content(json!({})), content(json!({CONTENT: "used"})), Stored::default().content()], ["used"; 3]);
        assert_eq!(content(json!({CONTENT: "blank"})), "formatting");
        assert_eq!(content(json!({CONTENT: "formatting", PERIODS: "[[1,2]]"})), "used");
    }
}
