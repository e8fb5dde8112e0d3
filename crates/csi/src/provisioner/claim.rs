//! Validates a PersistentVolumeClaim and converts it into a volume request.

use ballast_api::k8s::class::in_tree::{self, SettingsError};
use ballast_api::k8s::config::{Config, ConfigError, VolumeSettings, check};
use ballast_api::k8s::quantity::parse_bytes;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt as _;

use crate::new_volume::SELECTED_NODE;
pub(super) use crate::new_volume::class_name;

/// The annotation with which Kubernetes assigns a claim to a provisioner, and its legacy name
/// (<https://kubernetes.io/docs/reference/labels-annotations-taints/#volume-kubernetes-io-storage-provisioner>).
const PROVISIONER_ANNOTATIONS: [&str; 2] =
    ["volume.kubernetes.io/storage-provisioner", "volume.beta.kubernetes.io/storage-provisioner"];
/// Volume sizes are rounded up to a multiple of this many bytes.
const BLOCK: u64 = 4096;
/// A smaller size probably lacks its unit.
const MIN_SIZE: u64 = 1_000_000;
/// A smaller volume cannot hold a file system.
const MIN_SIZE_IN_KIB: u64 = 128 << 10;

/// The validated settings of a claim and its StorageClass.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct VolumeRequest {
    pub(super) settings: VolumeSettings,
    pub(super) config: Config,
    /// A Kubernetes quantity that is a multiple of the block size.
    pub(super) capacity: String,
    /// The name of the selected node. The worker replaces it with that node's hostname label.
    pub(super) node: Option<String>,
}

/// Why a claim cannot be provisioned at present. The message is published as an event on the claim.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Refusal {
    #[error("{0}")]
    Settings(#[from] SettingsError),
    #[error("the StorageClass {0} no longer exists: create it again, or delete this claim")]
    NoClass(String),
    #[error(
        "the StoragePoolClaim {0} does not exist or is being deleted: create it, or name another one as StoragePoolClaim in cas.openebs.io/config of the StorageClass"
    )]
    NoPoolClaim(String),
    #[error(
        "the access mode ReadWriteMany is not supported: a block volume is mounted on one node at a time; use ReadWriteOnce, \
         or a StorageClass with the provisioner cstor.csi.openebs.io, which shares files over NFS"
    )]
    ReadWriteMany,
    #[error(
        "the access mode ReadOnlyMany is not supported: use ReadWriteOnce, and mount the volume with readOnly in the pods \
         that only read"
    )]
    ReadOnlyMany,
    #[error("unknown access mode {0}: use ReadWriteOnce or ReadWriteOncePod")]
    AccessMode(String),
    #[error("the claim has no access mode: use ReadWriteOnce or ReadWriteOncePod")]
    NoAccessMode,
    #[error("unknown volume mode {0}: use Filesystem or Block")]
    VolumeMode(String),
    #[error("invalid size: {0}; set spec.resources.requests.storage, for example 10Gi")]
    Size(String),
    #[error(
        "the claim has a selector, which dynamic volumes cannot satisfy: remove spec.selector, or create the volume manually"
    )]
    Selector,
    #[error("this provisioner creates only empty volumes: remove spec.dataSource and spec.dataSourceRef")]
    Source,
    #[error(
        "CStorVolume {0} exists but was not created by this provisioner: delete it, or create its PersistentVolume manually"
    )]
    ForeignVolume(String),
    /// `transient` means that the volume may become ready without intervention.
    #[error("volume {name} is not ready yet: {message}")]
    NotFormed { name: String, message: String, transient: bool },
}

impl From<ConfigError> for Refusal {
    fn from(error: ConfigError) -> Self {
        Self::Settings(error.into())
    }
}

/// The PersistentVolume that a claim is bound or pre-bound to.
pub(super) fn bound_to(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim.spec.as_ref()?.volume_name.as_deref().filter(|name| !name.is_empty())
}

/// Whether the claim is assigned to this provisioner and ready to be provisioned.
pub(super) fn needs_provisioning(claim: &PersistentVolumeClaim, class: &StorageClass, provisioner: &str) -> bool {
    let is_assigned = PROVISIONER_ANNOTATIONS
        .iter()
        .any(|name| claim.annotations().get(*name).is_some_and(|text| text == provisioner));
    let waits = class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer");
    is_assigned
        && class.provisioner == provisioner
        && bound_to(claim).is_none()
        && claim.metadata.deletion_timestamp.is_none()
        && (!waits || claim.annotations().contains_key(SELECTED_NODE))
}

pub(super) fn parse_request(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    pool_claim_exists: impl Fn(&str) -> bool,
) -> Result<VolumeRequest, Refusal> {
    let config = in_tree::settings(class, claim.annotations())?.config;
    let settings = check::volume(&config)?;
    let spec = claim.spec.clone().unwrap_or_default();
    check_access_modes(spec.access_modes.as_deref().unwrap_or_default())?;
    if let Some(mode) = &spec.volume_mode
        && mode != "Filesystem"
        && mode != "Block"
    {
        return Err(Refusal::VolumeMode(mode.clone()));
    }
    if spec.data_source.is_some() || spec.data_source_ref.is_some() {
        return Err(Refusal::Source);
    }
    if spec.selector.is_some() {
        return Err(Refusal::Selector);
    }
    let requests = spec.resources.and_then(|resources| resources.requests).unwrap_or_default();
    let Some(size) = requests.get("storage") else {
        return Err(Refusal::Size("the claim requests no storage".to_owned()));
    };
    let capacity = capacity(&size.0, spec.volume_mode.as_deref() == Some("Block"))?;
    if !pool_claim_exists(&settings.storage_pool_claim) {
        return Err(Refusal::NoPoolClaim(settings.storage_pool_claim));
    }
    let node = claim.annotations().get(SELECTED_NODE).filter(|node| !node.is_empty()).cloned();
    Ok(VolumeRequest { settings, config, capacity, node })
}

fn check_access_modes(modes: &[String]) -> Result<(), Refusal> {
    for mode in modes {
        match mode.as_str() {
            "ReadWriteOnce" | "ReadWriteOncePod" => {}
            "ReadWriteMany" => return Err(Refusal::ReadWriteMany),
            "ReadOnlyMany" => return Err(Refusal::ReadOnlyMany),
            other => return Err(Refusal::AccessMode(other.to_owned())),
        }
    }
    if modes.is_empty() { Err(Refusal::NoAccessMode) } else { Ok(()) }
}

/// Keeps the quantity as written if it is a multiple of the block size. Otherwise rounds it up, in bytes.
fn capacity(text: &str, is_raw: bool) -> Result<String, Refusal> {
    let bytes = parse_bytes(text).map_err(|error| Refusal::Size(error.to_string()))?;
    if bytes == 0 {
        return Err(Refusal::Size("the size is 0".to_owned()));
    }
    let is_deliberate =
        if is_raw { bytes % BLOCK == 0 } else { text.trim().ends_with("Ki") && bytes >= MIN_SIZE_IN_KIB };
    if bytes < MIN_SIZE && !is_deliberate {
        // In Kubernetes, `m` is a thousandth.
        let unit = if text.trim().ends_with('m') { "Mi" } else { "Gi" };
        let number = text.trim().trim_end_matches(char::is_alphabetic);
        return Err(Refusal::Size(format!(
            "{text} is only {bytes} bytes, which is too small (did you mean {number}{unit}?)"
        )));
    }
    if bytes % BLOCK == 0 {
        return Ok(text.trim().to_owned());
    }
    let rounded = bytes.checked_next_multiple_of(BLOCK).ok_or_else(|| Refusal::Size(format!("{text} is too large")))?;
    Ok(rounded.to_string())
}

#[cfg(test)]
pub(super) mod tests {
    use ballast_api::k8s::labels;
    use serde_json::{Value, json};

    use super::*;

    pub(in crate::provisioner) fn class(config: &str) -> StorageClass {
        let class = json!({
            "metadata": {"name": "sc", "annotations": {labels::CONFIG: config, "openebs.io/cas-type": "cstor"}},
            "provisioner": "p", "reclaimPolicy": "Delete", "volumeBindingMode": "Immediate",
        });
        serde_json::from_value(class).unwrap()
    }

    pub(in crate::provisioner) fn claim() -> Value {
        json!({
            "metadata": {
                "name": "c", "namespace": "n", "uid": "u", "annotations": {"volume.kubernetes.io/storage-provisioner": "p"},
            },
            "spec": {
                "storageClassName": "sc", "accessModes": ["ReadWriteOnce"], "volumeMode": "Filesystem",
                "resources": {"requests": {"storage": "1Gi"}},
            },
        })
    }

    pub(in crate::provisioner) const POOLS: &str = "[{name: StoragePoolClaim, value: pools}]";

    fn parsed(claim: &Value, config: &str) -> Result<VolumeRequest, Refusal> {
        parse_request(&serde_json::from_value(claim.clone()).unwrap(), &class(config), |name| name == "pools")
    }

    #[test]
    fn claim_settings_override_class_settings() {
        let mut claim = claim();
        claim["metadata"]["annotations"][labels::CONFIG] =
            json!("[{name: ReplicaCount, value: 2}, {name: Later, value: kept}]");
        let request =
            parsed(&claim, "[{name: StoragePoolClaim, value: pools}, {name: ReplicaCount, value: 5}]").unwrap();
        assert_eq!((request.settings.replica_count, request.capacity.as_str(), request.node), (2, "1Gi", None));
        assert_eq!(request.config.text("Later").as_deref(), Some("kept"));
        assert_eq!(request.config.text("StoragePoolClaim").as_deref(), Some("pools"));
    }

    #[test]
    fn a_class_that_asks_for_nvme_gets_a_warning() {
        let class = class("[{name: StoragePoolClaim, value: pools}, {name: protocol, value: NVMe}]");
        let warnings = in_tree::settings(&class, &Default::default()).unwrap().warnings;
        assert!(warnings.iter().any(|warning| warning.starts_with("in-tree volumes use iSCSI")), "{warnings:?}");
    }

    #[test]
    fn class_parameters_apply_and_a_claim_cannot_remove_chap() {
        let mut class = class("[{name: storagepoolclaim, value: pools}, {name: CHAPSecret, value: chap}]");
        let parameters = [("replicaCount", "1"), ("fsType", "XFS"), ("openebs.io/fstype", "xfs"), ("lunn", "0")];
        class.parameters = Some(crate::new_volume::strings(parameters));
        let mut claim: PersistentVolumeClaim = serde_json::from_value(claim()).unwrap();
        let settings = parse_request(&claim, &class, |_| true).unwrap().settings;
        assert_eq!((settings.replica_count, settings.fs_type.as_str()), (1, "xfs"));
        assert_eq!(settings.chap_secret.as_deref(), Some("chap"));
        let warnings = in_tree::settings(&class, claim.annotations()).unwrap().warnings;
        assert_eq!(warnings, ["unknown setting \"lunn\" is ignored; the nearest known name is Lun"]);
        claim.annotations_mut().insert(labels::CONFIG.into(), "[{name: chapsecret, value: none}]".into());
        assert!(matches!(parse_request(&claim, &class, |_| true), Err(Refusal::Settings(SettingsError::Config(_)))));
        claim.annotations_mut().insert(labels::CONFIG.into(), "[{name: Encrypted, value: true}]".into());
        assert_eq!(parse_request(&claim, &class, |_| true), Err(Refusal::Settings(SettingsError::Encrypted)));
    }

    #[test]
    fn invalid_or_unsupported_claims_are_refused() {
        let refused = |change: &dyn Fn(&mut Value)| {
            let mut claim = claim();
            change(&mut claim);
            parsed(&claim, POOLS).unwrap_err()
        };
        let modes = |modes: Value| refused(&|claim| claim["spec"]["accessModes"] = modes.clone());
        assert_eq!(modes(json!(["ReadWriteMany"])), Refusal::ReadWriteMany);
        assert_eq!(modes(json!(["ReadWriteOnce", "ReadOnlyMany"])), Refusal::ReadOnlyMany);
        assert_eq!(modes(json!(["Never"])), Refusal::AccessMode("Never".into()));
        assert_eq!(modes(json!([])), Refusal::NoAccessMode);
        let size = |size: Value| refused(&|claim| claim["spec"]["resources"]["requests"] = size.clone());
        for wrong in [json!({"storage": "0"}), json!({"storage": "x"}), json!({}), json!({"storage": "-1Gi"})] {
            assert!(matches!(size(wrong.clone()), Refusal::Size(_)), "{wrong}");
        }
        assert_eq!(refused(&|claim| claim["spec"]["volumeMode"] = json!("Tape")), Refusal::VolumeMode("Tape".into()));
        assert_eq!(refused(&|claim| claim["spec"]["selector"] = json!({})), Refusal::Selector);
        let source = json!({"kind": "PersistentVolumeClaim", "name": "x"});
        assert_eq!(refused(&|claim| claim["spec"]["dataSource"] = source.clone()), Refusal::Source);
        let elsewhere = parsed(&claim(), "[{name: StoragePoolClaim, value: others}]");
        assert_eq!(elsewhere, Err(Refusal::NoPoolClaim("others".into())));
        for config in ["", "x", "[{name: StoragePoolClaim, value: pools}, {name: ReplicaCount, value: 9}]"] {
            assert!(matches!(parsed(&claim(), config), Err(Refusal::Settings(SettingsError::Config(_)))), "{config}");
        }
    }

    #[test]
    fn sizes_are_whole_blocks() {
        assert_eq!(capacity("1Gi", false).unwrap(), "1Gi");
        assert_eq!(capacity("512Ki", false).unwrap(), "512Ki");
        assert_eq!(capacity("8192", true).unwrap(), "8192");
        assert_eq!(capacity("1G", false).unwrap(), "1000001536");
        assert!(capacity(&u64::MAX.to_string(), false).is_err());
    }

    #[test]
    fn a_size_without_its_unit_is_refused_with_a_suggestion() {
        for (text, is_raw, meant) in [("20", false, "20Gi"), ("20", true, "20Gi"), ("500m", false, "500Mi")] {
            assert!(capacity(text, is_raw).unwrap_err().to_string().contains(&format!("did you mean {meant}?")));
        }
    }

    #[test]
    fn only_unbound_claims_assigned_to_this_provisioner_need_provisioning() {
        let needs_provisioning = |claim: &Value, class: &StorageClass| {
            super::needs_provisioning(&serde_json::from_value(claim.clone()).unwrap(), class, "p")
        };
        let mut class = class(POOLS);
        assert!(needs_provisioning(&claim(), &class));
        let mut old = claim();
        old["metadata"]["annotations"] = json!({"volume.beta.kubernetes.io/storage-provisioner": "p"});
        assert!(needs_provisioning(&old, &class));
        for (pointer, value) in [
            ("/metadata/annotations", json!({})),
            ("/metadata/annotations", json!({"volume.kubernetes.io/storage-provisioner": "q"})),
            ("/spec/volumeName", json!("v")),
            ("/metadata/deletionTimestamp", json!("2026-01-01T00:00:00Z")),
        ] {
            let mut claim = claim();
            claim["spec"]["volumeName"] = json!("");
            claim["metadata"]["deletionTimestamp"] = Value::Null;
            *claim.pointer_mut(pointer).unwrap() = value;
            assert!(!needs_provisioning(&claim, &class), "{pointer}");
        }
        class.volume_binding_mode = Some("WaitForFirstConsumer".into());
        assert!(!needs_provisioning(&claim(), &class));
        let mut chosen = claim();
        chosen["metadata"]["annotations"]["volume.kubernetes.io/selected-node"] = json!("w1");
        assert!(needs_provisioning(&chosen, &class));
        assert_eq!(parsed(&chosen, POOLS).unwrap().node.as_deref(), Some("w1"));
        class.provisioner = "q".into();
        assert!(!needs_provisioning(&chosen, &class));
    }
}
