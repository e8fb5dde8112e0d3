//! Decides which objects bring a volume back. No I/O.
//!
//! A description may be some seconds older than the volume, so nothing in it that could cost data is trusted.

use std::collections::{BTreeSet, HashMap};

use ballast_api::k8s::attachments::{DRIVER, Published};
use ballast_api::k8s::class::csi::Parameters;
use ballast_api::k8s::internal::orphan::{Found, Orphan};
use ballast_api::k8s::records::{ADOPT, REQUIRE_ATTACHMENT, Record as _, SNAPSHOTS_ONLY, is_set};
use ballast_api::k8s::undelete::KEPT;
use ballast_api::k8s::volume::CStorVolumeSpec;
use ballast_api::k8s::{CStorVolume, labels, quantity};
use k8s_openapi::api::core::v1::PersistentVolume;
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt as _;
use serde_json::{Value, json};

use super::objects::name;

/// Says whether the volume may be formatted. Without it, it never is.
const CONTENT: &str = "openebs.io/content";
const ENCRYPTED: &str = "openebs.io/encrypted";
pub(super) const SNAPSHOTS: &str = "openebs.io/snapshots";
const NFS_RECORDS: [&str; 2] = ["openebs.io/nfs-clients", "openebs.io/nfs-server"];

/// What the cluster and the user add to a record.
#[derive(Clone, Debug, Default)]
pub(super) struct Facts {
    /// Ballast's.
    pub(super) namespace: String,
    /// The volume's PersistentVolume, if that has survived.
    pub(super) persistent: Option<PersistentVolume>,
    /// The nodes to which Kubernetes has attached the volume.
    pub(super) nodes: BTreeSet<String>,
    /// The class that the user or the PersistentVolume names.
    pub(super) class: Option<StorageClass>,
    /// The namespace and name that the user wants for the PVC.
    pub(super) claim: Option<(String, String)>,
    pub(super) is_block: bool,
}

/// Why a volume cannot be adopted as asked.
#[derive(Debug, thiserror::Error)]
pub(super) enum Missing {
    #[error(
        "its pools do not describe it; name its PVC and class with --as and --class, and add --block for a raw device"
    )]
    Claim,
    #[error("its pools do not describe it; name the StorageClass with its settings with --class")]
    Class,
    #[error("its pools do not describe it, and its class names a Secret; create its PersistentVolume first")]
    Secret,
    #[error("its StorageClass is invalid: {0}")]
    InvalidClass(String),
    #[error("its description is malformed: {0}")]
    Malformed(#[from] serde_json::Error),
    #[error("PersistentVolume {0} exists, so --as cannot apply")]
    Bound(String),
    #[error(
        "its PVC was deleted, so --as cannot apply; adopt it without --as, and then use `kubectl ballast undelete` or \
         restore one of its snapshots"
    )]
    Deleted,
}

/// The objects of the volume. Some may exist already.
pub(super) fn objects(orphan: &Orphan, found: &Found, facts: &Facts) -> Result<Vec<Value>, Missing> {
    if let (Some(persistent), Some(_)) = (&facts.persistent, &facts.claim) {
        return Err(Missing::Bound(persistent.name_any()));
    }
    let mut volume: CStorVolume = match orphan.all("CStorVolume").next() {
        Some(described) => serde_json::from_value(described.clone())?,
        None => undescribed(found, facts)?,
    };
    let has_snapshots = volume.annotations().get(SNAPSHOTS).is_some_and(|records| records != "{}");
    if !has_snapshots && !volume.annotations().contains_key(KEPT) {
        // It was deleted by accident: only a PVC or a PersistentVolume can have kept it.
        volume.annotations_mut().remove(SNAPSHOTS_ONLY);
    }
    if is_set(&volume, SNAPSHOTS_ONLY) && facts.claim.is_some() {
        return Err(Missing::Deleted);
    }
    let mut all = Vec::from_iter(orphan.all("VolumeStandby").chain(orphan.all("VolumeHistory")).cloned());
    // A snapshot is described once, so its policy may have been changed since.
    let retained = |content: &Value| {
        let mut content = content.clone();
        if let Some(spec) = content.get_mut("spec").and_then(Value::as_object_mut) {
            spec.insert(String::from("deletionPolicy"), json!("Retain"));
        }
        content
    };
    all.extend(orphan.all("VolumeSnapshotContent").map(retained).chain(orphan.all("VolumeSnapshot").cloned()));
    if facts.persistent.is_none() && !is_set(&volume, SNAPSHOTS_ONLY) {
        all.extend(binding(orphan, found, facts)?);
    }
    let in_tree = facts.persistent.as_ref().map(|one| json!(one)).into_iter().chain(all.iter().cloned());
    let portal = in_tree.filter_map(|one| one["spec"]["iscsi"]["targetPortal"].as_str().map(str::to_owned)).next();
    // The address of an in-tree volume is immutable. Any other may have been given to another Service.
    volume.spec.target_ip = portal.map(|portal| portal.trim_end_matches(":3260").trim_matches(['[', ']']).to_owned());
    volume.spec.target_portal = None;
    correct(&mut volume, found, facts);
    let namespaces: BTreeSet<&str> = all.iter().filter_map(|object| object["metadata"]["namespace"].as_str()).collect();
    let namespace = |name| json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}});
    let namespaces = Vec::from_iter(namespaces.into_iter().map(namespace));
    Ok([namespaces, all, vec![json!(volume)]].concat())
}

/// Replaces what the description says with what the pools and the cluster show.
fn correct(volume: &mut CStorVolume, found: &Found, facts: &Facts) {
    (volume.metadata.name, volume.metadata.namespace) = (Some(found.name.clone()), Some(facts.namespace.clone()));
    volume.annotations_mut().insert(ADOPT.to_owned(), found.id.to_string());
    if !found.pool_claim.is_empty() {
        volume.spec.storage_pool_claim.clone_from(&found.pool_claim);
    }
    if !quantity::parse_bytes(&volume.spec.capacity).is_ok_and(|bytes| bytes >= found.bytes) {
        volume.spec.capacity = found.bytes.to_string();
    }
    if !found.is_empty
        && let Some(content) = volume.annotations_mut().get_mut(CONTENT)
    {
        "used".clone_into(content);
    }
    // No call would ever remove a node that Kubernetes does not know to be attached.
    if let Ok(Some(mut published)) = Published::read(volume) {
        published.nodes.retain(|node, _| facts.nodes.contains(node));
        published.write(volume);
    }
    if facts.nodes.is_empty() {
        volume.annotations_mut().retain(|key, _| !NFS_RECORDS.contains(&key.as_str()));
    }
}

/// Makes the snapshots with these names independent of their groups, whose objects do not return.
pub(super) fn ungroup(volume: &mut Value, snapshots: &[&str]) {
    let Some(text) = volume.pointer_mut(&format!("/metadata/annotations/{}", SNAPSHOTS.replace('/', "~1"))) else {
        return;
    };
    let Some(mut records) = text.as_str().and_then(|text| serde_json::from_str::<Value>(text).ok()) else { return };
    for name in snapshots {
        records.get_mut(name).and_then(Value::as_object_mut).and_then(|record| record.remove("group"));
    }
    *text = json!(records.to_string());
}

/// The PersistentVolume, and the PVC unless the volume had none.
fn binding(orphan: &Orphan, found: &Found, facts: &Facts) -> Result<Vec<Value>, Missing> {
    let mut persistent = match orphan.all("PersistentVolume").next() {
        Some(described) => described.clone(),
        None if facts.claim.is_none() && !orphan.objects.is_empty() => return Ok(Vec::new()),
        None => new_persistent_volume(found, facts)?,
    };
    let mut claim = orphan.all("PersistentVolumeClaim").next().cloned();
    if let Some((namespace, claim_name)) = &facts.claim {
        let spec = &persistent["spec"];
        let spec = json!({
            "accessModes": spec["accessModes"],
            "resources": {"requests": spec["capacity"]},
            // Without the field, Kubernetes would fill in the default class.
            "storageClassName": spec["storageClassName"].as_str().unwrap_or_default(),
            "volumeAttributesClassName": spec["volumeAttributesClassName"],
            "volumeMode": spec["volumeMode"],
            "volumeName": name(&persistent),
        });
        let metadata = json!({"namespace": namespace, "name": claim_name});
        persistent["spec"]["claimRef"] = metadata.clone();
        claim = Some(json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec}));
    }
    Ok(claim.into_iter().chain([persistent]).collect())
}

fn parameters(class: &StorageClass) -> HashMap<String, String> {
    class.parameters.clone().unwrap_or_default().into_iter().collect()
}

fn new_persistent_volume(found: &Found, facts: &Facts) -> Result<Value, Missing> {
    let class = facts.claim.as_ref().and(facts.class.as_ref()).ok_or(Missing::Claim)?;
    let parameters = parameters(class);
    if parameters.keys().any(|key| key.ends_with("-secret-name")) {
        return Err(Missing::Secret);
    }
    let fs_type = parameters.get("csi.storage.k8s.io/fstype").or(parameters.get("fsType")).filter(|_| !facts.is_block);
    Ok(json!({
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": {"name": found.name, "annotations": {"pv.kubernetes.io/provisioned-by": DRIVER}},
        "spec": {
            "accessModes": ["ReadWriteOnce"],
            "capacity": {"storage": found.bytes.to_string()},
            "csi": {"driver": DRIVER, "volumeHandle": found.name, "fsType": fs_type},
            "mountOptions": class.mount_options,
            // The user may have guessed wrong, and delete the PVC to try again.
            "persistentVolumeReclaimPolicy": "Retain",
            "storageClassName": class.name_any(),
            "volumeMode": if facts.is_block { "Block" } else { "Filesystem" },
        },
    }))
}

/// The CStorVolume of a volume whose pools were last managed by a version before 0.3.0.
fn undescribed(found: &Found, facts: &Facts) -> Result<CStorVolume, Missing> {
    let class = facts.class.as_ref().ok_or(if facts.persistent.is_some() { Missing::Class } else { Missing::Claim })?;
    let spec = facts.persistent.as_ref().and_then(|persistent| persistent.spec.clone()).unwrap_or_default();
    let replicas = i32::try_from(found.replicas).unwrap_or(1);
    let mut volume = CStorVolume::new(
        &found.name,
        CStorVolumeSpec { replication_factor: replicas, consistency_factor: replicas / 2 + 1, ..Default::default() },
    );
    let mut annotations = vec![("pv.kubernetes.io/provisioned-by", class.provisioner.clone())];
    if spec.iscsi.is_some() {
        annotations.extend(class.annotations().get(labels::CONFIG).map(|config| (labels::CONFIG, config.clone())));
    } else {
        let parsed = Parameters::parse(&parameters(class)).map_err(|error| Missing::InvalidClass(error.to_string()))?;
        volume.spec.replication_factor = replicas.max(i32::try_from(parsed.replicas).unwrap_or(1));
        let settings = [("StoragePoolClaim", found.pool_claim.clone())].into_iter().chain(parsed.settings);
        let config = Vec::from_iter(settings.map(|(name, value)| json!({"name": name, "value": value})));
        annotations.extend([(labels::CONFIG, json!(config).to_string()), (REQUIRE_ATTACHMENT, String::from("true"))]);
    }
    let attributes = spec.csi.and_then(|csi| csi.volume_attributes).unwrap_or_default();
    annotations.extend(attributes.get("encrypted").map(|value| (ENCRYPTED, value.clone())));
    volume.annotations_mut().extend(annotations.into_iter().map(|(key, value)| (key.to_owned(), value)));
    volume.labels_mut().insert(labels::PERSISTENT_VOLUME.to_owned(), found.name.clone());
    Ok(volume)
}
