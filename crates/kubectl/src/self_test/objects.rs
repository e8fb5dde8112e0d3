//! The manifests of a self-test. No I/O.

use ballast_input::fold;
use ballast_kubeutil::decode::from_value;
use ballast_overview::kubernetes::DRIVER;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt as _;
use serde_json::{Value, json};

use crate::error::Error;

/// On the namespace and the classes.
pub(super) const LABEL: &str = "openebs.io/self-test";
pub(super) const SNAPSHOT_GROUP: &str = "snapshot.storage.k8s.io";
pub(super) const SIZE: &str = "1Gi";
/// The writer ends when it sees its file system grow by half.
pub(super) const EXPANDED_SIZE: &str = "2Gi";

/// The class with this name, or else the only one of the CSI driver.
pub(super) fn choose_class(mut all: Vec<StorageClass>, name: Option<&str>) -> Result<StorageClass, Error> {
    all.retain(|class| class.provisioner == DRIVER && !class.labels().contains_key(LABEL));
    let names: Vec<String> = all.iter().map(StorageClass::name_any).collect();
    all.retain(|class| name.is_none_or(|name| class.name_any() == name));
    <[StorageClass; 1]>::try_from(all).map(|[only]| only).map_err(|_| {
        Error::NoMatch(if names.is_empty() {
            format!("no StorageClass has the provisioner {DRIVER}")
        } else {
            format!("add --class with one of the classes of Ballast's CSI driver: {}", names.join(", "))
        })
    })
}

/// A copy of the user's class that allows expansion, keeps nothing after the test, and needs no Secret.
pub(super) fn class(original: &StorageClass, metadata: &Value) -> Result<StorageClass, Error> {
    let is_dropped = |key: &str| {
        ["keepDeleted", "encrypted"].map(fold).contains(&fold(key))
            || (key.starts_with("csi.storage.k8s.io/") && key.contains("-secret-"))
    };
    let mut parameters = original.parameters.clone().unwrap_or_default();
    parameters.retain(|key, _| !is_dropped(key));
    Ok(StorageClass {
        metadata: from_value(metadata.clone())?,
        parameters: Some(parameters),
        allow_volume_expansion: Some(true),
        reclaim_policy: Some(String::from("Delete")),
        ..original.clone()
    })
}

pub(super) fn claim(name: &str, class: &str, snapshot: Option<&str>) -> Result<PersistentVolumeClaim, Error> {
    let spec = json!({
        "accessModes": ["ReadWriteOnce"],
        "storageClassName": class,
        "resources": {"requests": {"storage": SIZE}},
        "dataSource": snapshot.map(|name| json!({"apiGroup": SNAPSHOT_GROUP, "kind": "VolumeSnapshot", "name": name})),
    });
    Ok(from_value(json!({"metadata": {"name": name}, "spec": spec}))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(name: &str, provisioner: &str) -> StorageClass {
        from_value(json!({"metadata": {"name": name}, "provisioner": provisioner})).unwrap()
    }

    #[test]
    fn a_class_is_never_guessed() {
        let mut left_over = named("ballast-self-test-1", DRIVER);
        left_over.labels_mut().insert(LABEL.to_owned(), String::from("true"));
        let one = vec![named("other", "example.com/disk"), named("fast", DRIVER), left_over];
        let two = [one.clone(), vec![named("slow", DRIVER)]].concat();
        let choose = |all: &[StorageClass], name| choose_class(all.to_vec(), name).map(|class| class.name_any());
        assert_eq!(choose(&one, None).unwrap(), "fast");
        assert_eq!(choose(&two, Some("slow")).unwrap(), "slow");
        assert!(choose(&two, None).unwrap_err().to_string().ends_with("fast, slow"));
        assert!(choose(&one, Some("other")).is_err());
    }

    #[test]
    fn the_copy_of_a_class_keeps_no_volume() {
        let original = json!({
            "metadata": {"name": "db", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
            "provisioner": DRIVER,
            "reclaimPolicy": "Retain",
            "parameters": {
                "replicaCount": "2", "keepdeleted": "24h", "encrypted": "true",
                "csi.storage.k8s.io/node-stage-secret-name": "key", "csi.storage.k8s.io/fstype": "xfs",
            },
        });
        let copy = json!(class(&from_value(original).unwrap(), &json!({"name": "copy"})).unwrap());
        assert_eq!(copy["metadata"], json!({"name": "copy"}));
        assert_eq!(copy["parameters"], json!({"replicaCount": "2", "csi.storage.k8s.io/fstype": "xfs"}));
        assert_eq!((&copy["reclaimPolicy"], &copy["allowVolumeExpansion"]), (&json!("Delete"), &json!(true)));
    }
}
