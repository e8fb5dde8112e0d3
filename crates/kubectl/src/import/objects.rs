//! The objects that an import creates, and the fields that it reads.

use ballast_api::k8s::labels;
use ballast_api::size::exact_quantity;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimSpec, Pod};
use kube::api::ObjectMeta;
use kube::{Resource as _, ResourceExt as _};
use serde_json::{Value, from_value, json};

use super::record::{KEY, Phase, Record};
use crate::error::Error;
use crate::mover::handover::drop_stale;
use crate::mover::pod::{Mount, Mover, PodArgs, READ, WRITE};

pub(super) const RETAIN: &str = "Retain";
pub(super) const DELETE: &str = "Delete";
/// Annotation on a pod: the flags that it was created with.
pub(super) const POD_FLAGS: &str = "openebs.io/import-flags";
/// Annotation on a pod that only makes the scheduler bind the staging claim.
pub(super) const PLACEHOLDER: &str = "openebs.io/import-placeholder";
/// The CSI driver reads these when it creates a volume. Other labels would draw backups and GitOps tools.
const PLACEMENT: [&str; 4] = [
    labels::REPLICA_ANTI_AFFINITY,
    labels::PREFERRED_REPLICA_ANTI_AFFINITY,
    labels::TARGET_AFFINITY,
    labels::STS_TARGET_AFFINITY,
];

pub(super) fn volume_of(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim.spec.as_ref()?.volume_name.as_deref().filter(|name| !name.is_empty())
}

pub(super) fn is_bound(claim: &PersistentVolumeClaim) -> bool {
    claim.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Bound"))
}

pub(super) fn is_deleted(object: &impl kube::Resource) -> bool {
    object.meta().deletion_timestamp.is_some()
}

pub(super) fn policy(volume: &PersistentVolume) -> &str {
    volume.spec.as_ref().and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref()).unwrap_or(RETAIN)
}

/// Whether the volume is bound to, or reserved for, a claim of this name.
pub(super) fn is_for(volume: &PersistentVolume, namespace: &str, claim: &str) -> bool {
    let reference = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    reference.is_some_and(|to| to.namespace.as_deref() == Some(namespace) && to.name.as_deref() == Some(claim))
}

/// A merge patch for a volume's spec. Without a UID, the next claim of that name binds, whatever its class.
/// The volume is retained in the same write, because its earlier claim may now be deleted.
pub(super) fn rebind(claim: &str, uid: Option<String>) -> Value {
    json!({"persistentVolumeReclaimPolicy": RETAIN, "claimRef": {"name": claim, "uid": uid, "resourceVersion": null}})
}

pub(super) fn saved(claim: &PersistentVolumeClaim) -> PersistentVolumeClaim {
    let ObjectMeta { name, namespace, uid, labels, annotations, owner_references, .. } = claim.metadata.clone();
    let metadata = ObjectMeta { name, namespace, uid, labels, annotations, owner_references, ..ObjectMeta::default() };
    let mut saved = PersistentVolumeClaim { metadata, spec: claim.spec.clone(), status: None };
    drop_stale(saved.annotations_mut());
    saved
}

/// Without the selector, data source and attributes class, which belong to the old volume.
fn portable_spec(record: &Record) -> PersistentVolumeClaimSpec {
    let PersistentVolumeClaimSpec { access_modes, resources, volume_mode, .. } =
        record.claim.spec.clone().unwrap_or_default();
    let storage_class_name = Some(record.class.clone());
    PersistentVolumeClaimSpec { access_modes, resources, volume_mode, storage_class_name, ..Default::default() }
}

fn temporary(record: &Record, name: String, spec: PersistentVolumeClaimSpec) -> PersistentVolumeClaim {
    let mut claim = PersistentVolumeClaim { spec: Some(spec), ..PersistentVolumeClaim::default() };
    (claim.metadata.name, claim.metadata.namespace) = (Some(name), Some(record.namespace()));
    claim.labels_mut().insert(KEY.to_owned(), record.id.clone());
    claim
}

pub(super) fn staging_claim(record: &Record) -> Result<PersistentVolumeClaim, Error> {
    let mut spec = portable_spec(record);
    spec.resources = from_value(json!({"requests": {"storage": exact_quantity(record.size)}}))?;
    // NFS 4.1 carries no extended attributes or holes. The volume gets the PVC's modes when it is reserved.
    spec.access_modes = Some(vec![String::from("ReadWriteOnce")]);
    let mut claim = temporary(record, record.staging_name(), spec);
    claim
        .labels_mut()
        .extend(record.claim.labels().clone().into_iter().filter(|(key, _)| PLACEMENT.contains(&key.as_str())));
    Ok(claim)
}

pub(super) fn source_claim(record: &Record, old: &PersistentVolume) -> PersistentVolumeClaim {
    let volume = old.spec.clone().unwrap_or_default();
    let spec = PersistentVolumeClaimSpec {
        storage_class_name: Some(volume.storage_class_name.unwrap_or_default()),
        volume_attributes_class_name: volume.volume_attributes_class_name,
        volume_name: Some(old.name_any()),
        ..portable_spec(record)
    };
    temporary(record, record.source_name(), spec)
}

pub(super) fn final_claim(record: &Record) -> PersistentVolumeClaim {
    let spec = PersistentVolumeClaimSpec { volume_name: record.new_volume.clone(), ..portable_spec(record) };
    let metadata = ObjectMeta { uid: None, ..record.claim.metadata.clone() };
    PersistentVolumeClaim { metadata, spec: Some(spec), status: None }
}

pub(super) fn pod_flags(image: &str, options: &PodArgs) -> String {
    json!([image, options.image_pull_secret, options.node, options.privileged]).to_string()
}

pub(super) fn pod(
    record: &Record,
    staging: Option<&PersistentVolumeClaim>,
    image: &str,
    options: &PodArgs,
) -> Result<Pod, Error> {
    let (block, verifies) = (record.is_block(), record.phase == Phase::Verifying);
    let (source, destination) = (record.source_name(), record.staging_name());
    let mounts = [
        Mount { claim: &source, path: "/old", block, read_only: true },
        // Ballast serves a read-only block volume through a loop device, whose cache could answer the reads.
        Mount { claim: &destination, path: "/new", block, read_only: verifies && !block },
    ];
    let mut args = [record.verb(), "--source=/old", "--destination=/new"].map(String::from).to_vec();
    args.extend((block && !verifies).then(|| format!("--resume-at={}", record.checkpoint)));
    let capabilities = if block || verifies { READ } else { WRITE };
    let mut pod =
        Mover { name: &record.pod_name(), image, args: &args, mounts: &mounts, capabilities, options }.manifest()?;
    pod.labels_mut().insert(KEY.to_owned(), record.id.clone());
    pod.annotations_mut().insert(POD_FLAGS.to_owned(), pod_flags(image, options));
    // `kubectl drain` refuses a pod without a controller.
    pod.owner_references_mut().extend(staging.and_then(|claim| claim.controller_owner_ref(&())));
    Ok(pod)
}

/// A pod that is scheduled like this one, but mounts and copies nothing.
pub(super) fn placeholder(mut pod: Pod) -> Pod {
    pod.annotations_mut().insert(PLACEHOLDER.to_owned(), String::from("true"));
    for container in pod.spec.iter_mut().flat_map(|spec| &mut spec.containers) {
        container.args = Some(["mover", "--help"].map(String::from).to_vec());
        (container.volume_mounts, container.volume_devices) = (None, None);
    }
    pod
}
