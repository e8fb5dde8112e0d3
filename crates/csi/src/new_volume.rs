//! The CStorVolume for a new claim, shared by the CSI controller and the in-tree provisioner.

use std::collections::BTreeMap;

use ballast_api::k8s::backup::RESTORING;
use ballast_api::k8s::config::Config;
use ballast_api::k8s::labels;
use ballast_api::k8s::standby::STANDBY;
use ballast_api::k8s::volume::{AntiAffinity, CStorVolume, CStorVolumeSpec};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

/// Set by the scheduler on a claim whose class waits for a consumer.
pub(crate) const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
/// The legacy annotation that predates `spec.storageClassName`.
const LEGACY_CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";
/// Names the provisioner that created a PersistentVolume or a CStorVolume. Kubernetes reads it too.
pub(crate) const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// The label that names the component that created a CStorVolume.
pub(crate) const MANAGED_BY: &str = "app.kubernetes.io/managed-by";

pub(crate) struct NewVolume<'a> {
    pub(crate) name: &'a str,
    pub(crate) namespace: &'a str,
    /// CSI callers other than Kubernetes have none.
    pub(crate) claim: Option<&'a PersistentVolumeClaim>,
    pub(crate) pool_claim: &'a str,
    pub(crate) replicas: u32,
    /// A Kubernetes quantity.
    pub(crate) capacity: &'a str,
    pub(crate) config: &'a Config,
    pub(crate) node: Option<String>,
    pub(crate) manager: &'a str,
    pub(crate) provisioner: &'a str,
}

impl NewVolume<'_> {
    pub(crate) fn build(self) -> CStorVolume {
        let replicas = i32::try_from(self.replicas).unwrap_or(1);
        let spec = CStorVolumeSpec {
            capacity: self.capacity.to_owned(),
            replication_factor: replicas,
            consistency_factor: replicas / 2 + 1,
            storage_pool_claim: self.pool_claim.to_owned(),
            target_port: Some(labels::ISCSI_PORT.to_string()),
            iqn: Some(format!("{}{}", labels::IQN_PREFIX, self.name)),
            preferred_node: self.node,
            ..CStorVolumeSpec::default()
        };
        let mut volume = CStorVolume::new(self.name, spec);
        volume.metadata.namespace = Some(self.namespace.to_owned());
        volume.metadata.finalizers = Some(vec![labels::VOLUME_FINALIZER.to_owned()]);
        *volume.labels_mut() = strings([
            (labels::PERSISTENT_VOLUME, self.name),
            (labels::CAS_TYPE, "cstor"),
            (labels::STORAGE_POOL_CLAIM, &label_value(self.pool_claim)),
            (labels::BALLAST_VERSION, env!("CARGO_PKG_VERSION")),
            (MANAGED_BY, self.manager),
        ]);
        *volume.annotations_mut() =
            strings([(labels::CONFIG, &self.config.to_annotation()), (PROVISIONED_BY, self.provisioner)]);
        if let Some(claim) = self.claim {
            add_claim(&mut volume, claim);
        }
        volume
    }
}

fn add_claim(volume: &mut CStorVolume, claim: &PersistentVolumeClaim) {
    let names = [
        (labels::PERSISTENT_VOLUME_CLAIM, claim.name_any()),
        (labels::PVC_NAMESPACE, claim.namespace().unwrap_or_default()),
    ];
    for (key, name) in names {
        // A label may hold only the start of a name; the annotation has all of it.
        volume.labels_mut().insert(key.to_owned(), label_value(&name));
        volume.annotations_mut().insert(key.to_owned(), name);
    }
    if let Some(restore) = claim.annotations().get(RESTORING) {
        volume.annotations_mut().insert(RESTORING.to_owned(), restore.clone());
    }
    if let Some(class) = class_name(claim) {
        volume.labels_mut().insert(labels::STORAGE_CLASS.to_owned(), label_value(class));
    }
    for label in [
        labels::REPLICA_ANTI_AFFINITY,
        labels::PREFERRED_REPLICA_ANTI_AFFINITY,
        labels::TARGET_AFFINITY,
        labels::STS_TARGET_AFFINITY,
        STANDBY,
    ] {
        if let Some(value) = claim.labels().get(label) {
            volume.labels_mut().insert(label.to_owned(), value.clone());
        }
    }
    let group = |label: &str, required: bool| {
        let group = claim.labels().get(label).filter(|value| !value.is_empty())?;
        Some(AntiAffinity { group: group.clone(), required })
    };
    volume.spec.replica_anti_affinity =
        group(labels::REPLICA_ANTI_AFFINITY, true).or_else(|| group(labels::PREFERRED_REPLICA_ANTI_AFFINITY, false));
}

/// The name of the claim's StorageClass. The legacy annotation takes precedence.
pub(crate) fn class_name(claim: &PersistentVolumeClaim) -> Option<&str> {
    let old = claim.annotations().get(LEGACY_CLASS_ANNOTATION).map(String::as_str);
    old.or_else(|| claim.spec.as_ref()?.storage_class_name.as_deref()).filter(|name| !name.is_empty())
}

/// Fits a name into a label value of at most 63 characters. A longer name is truncated and gets a hash suffix.
pub(crate) fn label_value(name: &str) -> String {
    if name.len() <= 63 {
        return name.to_owned();
    }
    // FNV-1a is short and stable across platforms. The hash need not be cryptographic.
    let hash = name
        .bytes()
        .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3));
    let start: String = name.chars().take(46).collect();
    format!("{start}-{hash:016x}")
}

pub(crate) fn strings<const N: usize>(pairs: [(&str, &str); N]) -> BTreeMap<String, String> {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}
