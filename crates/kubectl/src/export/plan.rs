//! The objects that a restore creates for one export. No I/O.

use std::collections::BTreeMap;

use ballast_api::k8s::attachments::DRIVER;
use ballast_api::k8s::labels::{
    PREFERRED_REPLICA_ANTI_AFFINITY, REPLICA_ANTI_AFFINITY, STS_TARGET_AFFINITY, TARGET_AFFINITY,
};
use ballast_api::size::exact_quantity;
use ballast_input::{fold, text};
use ballast_kubeutil::decode::from_value;
use k8s_openapi::api::core::v1::{Namespace, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt as _;
use serde_json::json;

use super::args::Restore;
use super::record::Record;
use super::runner::LABEL;
use crate::error::Error;
use crate::mover::handover::drop_stale;

/// On a PersistentVolume whose contents are verified: the export that it was filled from.
pub(super) const RESTORED_FROM: &str = "openebs.io/restored-from";
/// On the temporary PVC: what it was created for.
pub(super) const PLAN: &str = "openebs.io/restore-plan";

const MIB: u64 = 1 << 20;
const LUKS_HEADER: u64 = 2 * MIB;
/// The space for which mkfs.ext4 creates an inode.
const BYTES_PER_INODE: u64 = 16 << 10;
/// The starts of cStor's own annotations on a PVC, which name its old pools, volume or snapshot.
const OF_CSTOR: [&str; 3] = ["cas.openebs.io/", "openebs.io/volume", "snapshot.alpha.kubernetes.io/"];
/// The CSI driver reads these labels when it creates a volume.
const PLACEMENT: [&str; 4] =
    [REPLICA_ANTI_AFFINITY, PREFERRED_REPLICA_ANTI_AFFINITY, TARGET_AFFINITY, STS_TARGET_AFFINITY];

pub(super) struct Plan<'a> {
    pub(super) record: &'a Record,
    pub(super) class: String,
    /// Of the volume, in bytes. The PVC keeps its request, so that its manifest still applies.
    pub(super) size: u64,
    /// Whether the application gets a device with 4096-byte sectors, and not 512-byte ones.
    pub(super) has_large_sectors: bool,
}

/// Tells one export of a claim from all others, also from those in other repositories.
pub(super) fn identity(record: &Record) -> String {
    format!("{}@{}", record.data.backup, record.data.digest)
}

/// Ballast's volumes are thin, so a generous size costs nothing.
pub(super) fn volume_size(record: &Record, is_encrypted: bool, least: u64) -> u64 {
    let needed = match &record.data.tree {
        Some(tree) => {
            let bytes = tree.space.max(tree.entries.saturating_mul(BYTES_PER_INODE));
            bytes.saturating_add(bytes / 8).saturating_add(128 * MIB)
        }
        None => record.data.bytes.saturating_add(if is_encrypted { LUKS_HEADER } else { 0 }),
    };
    let nominal = record.claim.request.max(record.claim.capacity).max(least);
    if needed > nominal { needed.checked_next_multiple_of(MIB).unwrap_or(needed) } else { nominal }
}

impl<'a> Plan<'a> {
    pub(super) fn new(
        record: &'a Record,
        arguments: &Restore,
        classes: &[StorageClass],
        volumes: &[PersistentVolume],
    ) -> Result<Self, Error> {
        let refuse = |why: String| Err(Error::Export(why));
        let old = record.claim.class.as_ref();
        let mapped = arguments.class_map.iter().rev().find(|(from, _)| Some(from) == old).map(|(_, to)| to);
        let Some(name) = mapped.or(arguments.class.as_ref()).or(old) else {
            return refuse(String::from("it had no StorageClass; add --class"));
        };
        let class = classes.iter().find(|class| class.metadata.name.as_ref() == Some(name));
        let Some(class) = class.filter(|class| class.provisioner == DRIVER) else {
            return refuse(format!(
                "{name} is not a StorageClass of Ballast's CSI driver; create it, or add --class or --class-map"
            ));
        };
        let is_template = |value: &str| value.contains("${pvc.name}") || value.contains("${pvc.annotations");
        if let Some((key, _)) = class.parameters.iter().flatten().find(|(_, value)| is_template(value)) {
            return refuse(format!(
                "parameter {key} of class {name} would refer to the temporary PVC; use another class"
            ));
        }
        let is_free = |volume: &&PersistentVolume| {
            volume
                .spec
                .as_ref()
                .is_some_and(|spec| spec.claim_ref.is_none() && spec.storage_class_name.as_ref() == Some(name))
        };
        if let Some(volume) = volumes.iter().find(is_free) {
            return refuse(format!(
                "PersistentVolume {} of class {name} is available, and the restore could overwrite it; bind or delete it",
                volume.name_any()
            ));
        }
        let mut parameters = class.parameters.iter().flatten();
        let is_encrypted = parameters.any(|(key, value)| fold(key) == "encrypted" && text::flag(value) == Some(true));
        let size = volume_size(record, is_encrypted, arguments.min_size.unwrap_or(0));
        Ok(Self { record, class: name.clone(), size, has_large_sectors: is_encrypted && record.claim.is_block })
    }

    /// The PVC that is filled. No application knows its name, and no selector matches it.
    pub(super) fn temporary_claim(&self) -> Result<PersistentVolumeClaim, Error> {
        let claim = &self.record.claim;
        let mut labels = claim.labels.clone();
        labels.retain(|key, _| PLACEMENT.contains(&key.as_str()));
        labels.insert(LABEL.to_owned(), claim.hash());
        let plan = format!("{} {} {}", identity(self.record), self.class, self.size);
        Ok(from_value(json!({
            "metadata": {"name": temporary_name(self.record), "labels": labels, "annotations": {PLAN: plan}},
            "spec": {
                "storageClassName": self.class,
                "accessModes": ["ReadWriteOnce"],
                "volumeMode": volume_mode(self.record),
                "resources": {"requests": {"storage": exact_quantity(self.size)}},
            },
        }))?)
    }
}

pub(super) fn temporary_name(record: &Record) -> String {
    format!("ballast-restore-{}", record.claim.hash())
}

fn volume_mode(record: &Record) -> &'static str {
    if record.claim.is_block { "Block" } else { "Filesystem" }
}

fn current(annotations: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let mut current = annotations.clone();
    drop_stale(&mut current);
    current.retain(|key, _| !OF_CSTOR.iter().any(|prefix| key.starts_with(prefix)));
    current
}

/// The PVC under its own name, which binds only to `volume`.
pub(super) fn final_claim(record: &Record, volume: &PersistentVolume) -> Result<PersistentVolumeClaim, Error> {
    let claim = &record.claim;
    Ok(from_value(json!({
        "metadata": {"name": claim.name, "labels": claim.labels, "annotations": current(&claim.annotations)},
        "spec": {
            "volumeName": volume.name_any(),
            "storageClassName": volume.spec.as_ref().and_then(|spec| spec.storage_class_name.as_ref()),
            "accessModes": claim.attachable_modes(),
            "volumeMode": volume_mode(record),
            "resources": {"requests": {"storage": exact_quantity(claim.request.max(1))}},
        },
    }))?)
}

pub(super) fn namespace(record: &Record) -> Result<Namespace, Error> {
    let claim = &record.claim;
    let annotations = current(&claim.namespace_annotations);
    Ok(from_value(
        json!({"metadata": {"name": claim.namespace, "labels": claim.namespace_labels, "annotations": annotations}}),
    )?)
}
