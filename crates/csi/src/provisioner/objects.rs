//! Builds the CStorVolume and the PersistentVolume of a claim.

use std::collections::BTreeMap;

use ballast_api::k8s::config::{Config, VolumeSettings};
use ballast_api::k8s::labels;
use ballast_api::k8s::volume::CStorVolume;
use k8s_openapi::api::core::v1::{
    ISCSIPersistentVolumeSource, ObjectReference, PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec,
    SecretReference,
};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::ResourceExt as _;
use kube::api::ObjectMeta;

use super::claim::{Refusal, VolumeRequest};
use super::{FINALIZER, MANAGER, Options};
pub(super) use crate::new_volume::PROVISIONED_BY;
use crate::new_volume::{MANAGED_BY, NewVolume, label_value, strings};

/// The same annotation as in cStor.
const IDENTITY: &str = "openEBSProvisionerIdentity";
/// A CStorVolume annotation, "true" if the reclaim policy is not Delete. Such a volume outlives its PersistentVolume.
pub(super) const RETAINED: &str = "openebs.io/keep-volume";

/// The name of a claim's CStorVolume and PersistentVolume.
pub(super) fn volume_name(claim: &PersistentVolumeClaim) -> Option<String> {
    claim.uid().filter(|uid| !uid.is_empty()).map(|uid| format!("pvc-{uid}"))
}

/// The CStorVolume of a claim.
pub(super) fn volume(
    name: &str,
    claim: &PersistentVolumeClaim,
    request: &VolumeRequest,
    options: &Options,
) -> CStorVolume {
    let volume = NewVolume {
        name,
        namespace: &options.namespace,
        claim: Some(claim),
        pool_claim: &request.settings.storage_pool_claim,
        replicas: request.settings.replica_count,
        capacity: &request.capacity,
        config: &request.config,
        node: request.node.clone(),
        manager: MANAGER,
        provisioner: &options.provisioner,
    };
    volume.build()
}

pub(super) fn iqn(name: &str) -> String {
    format!("{}{name}", labels::IQN_PREFIX)
}

/// Whether this provisioner created the CStorVolume.
pub(super) fn is_managed(volume: &CStorVolume, options: &Options) -> bool {
    let is =
        |map: &BTreeMap<String, String>, name: &str, value: &str| map.get(name).is_some_and(|actual| actual == value);
    is(volume.labels(), MANAGED_BY, MANAGER) && is(volume.annotations(), PROVISIONED_BY, &options.provisioner)
}

/// Whether a CStorVolume outlives its PersistentVolume.
pub(super) fn is_retained(volume: &CStorVolume) -> bool {
    volume.annotations().get(RETAINED).is_some_and(|text| text == "true")
}

/// The namespace and name of the claim that a CStorVolume was created for.
pub(super) fn claim_of(volume: &CStorVolume) -> Option<(&str, &str)> {
    let annotations = volume.annotations();
    Some((annotations.get(labels::PVC_NAMESPACE)?, annotations.get(labels::PERSISTENT_VOLUME_CLAIM)?))
}

/// Whether PersistentVolumes of this class are deleted with their claims.
pub(super) fn has_delete_policy(class: &StorageClass) -> bool {
    class.reclaim_policy.as_deref().unwrap_or("Delete") == "Delete"
}

/// The PersistentVolume of a claim, for a volume whose target is at `portal`.
pub(super) fn persistent_volume(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    volume: &CStorVolume,
    portal: &str,
    options: &Options,
) -> Result<PersistentVolume, Refusal> {
    let name = volume.name_any();
    // Use the settings recorded at creation, because the class may have changed since.
    let config = Config::parse(volume.annotations().get(labels::CONFIG).map_or("", String::as_str))?;
    let settings = VolumeSettings::from_config(&config)?;
    let spec = claim.spec.clone().unwrap_or_default();
    let block = spec.volume_mode.as_deref() == Some("Block");
    let class_name = class.name_any();
    Ok(PersistentVolume {
        metadata: ObjectMeta {
            name: Some(name.clone()),
            labels: Some(strings([(labels::CAS_TYPE, "cstor"), (labels::STORAGE_CLASS, &label_value(&class_name))])),
            annotations: Some(strings([
                (IDENTITY, &options.identity),
                (labels::CAS_TYPE, "cstor"),
                (PROVISIONED_BY, &options.provisioner),
            ])),
            finalizers: has_delete_policy(class).then(|| vec![FINALIZER.to_owned()]),
            ..ObjectMeta::default()
        },
        spec: Some(PersistentVolumeSpec {
            access_modes: spec.access_modes,
            capacity: Some([("storage".to_owned(), Quantity(volume.spec.capacity.clone()))].into()),
            claim_ref: Some(ObjectReference {
                api_version: Some("v1".to_owned()),
                kind: Some("PersistentVolumeClaim".to_owned()),
                name: claim.metadata.name.clone(),
                namespace: claim.namespace(),
                uid: claim.uid(),
                resource_version: claim.resource_version(),
                ..ObjectReference::default()
            }),
            iscsi: Some(ISCSIPersistentVolumeSource {
                target_portal: portal.to_owned(),
                iqn: iqn(&name),
                lun: i32::try_from(settings.lun).unwrap_or_default(),
                iscsi_interface: Some("default".to_owned()),
                // A raw device has no file system.
                fs_type: (!block).then_some(settings.fs_type),
                chap_auth_session: settings.chap_secret.is_some().then_some(true),
                secret_ref: settings
                    .chap_secret
                    .map(|name| SecretReference { name: Some(name), namespace: Some(options.namespace.clone()) }),
                ..ISCSIPersistentVolumeSource::default()
            }),
            mount_options: class.mount_options.clone().filter(|options| !options.is_empty()),
            persistent_volume_reclaim_policy: Some(
                if has_delete_policy(class) { "Delete" } else { "Retain" }.to_owned(),
            ),
            storage_class_name: Some(class_name),
            volume_mode: Some(if block { "Block" } else { "Filesystem" }.to_owned()),
            ..PersistentVolumeSpec::default()
        }),
        status: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_names_become_distinct_label_values() {
        assert_eq!(label_value("short"), "short");
        let (one, two) = (label_value(&format!("{}a", "x".repeat(80))), label_value(&format!("{}b", "x".repeat(80))));
        assert_eq!((one.len(), two.len()), (63, 63));
        assert_ne!(one, two);
    }
}
