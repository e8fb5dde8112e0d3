//! What must hold before an import changes anything.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use ballast_api::k8s::attachments::DRIVER;
use ballast_api::k8s::class::csi::Parameters;
use ballast_api::k8s::labels::IQN_PREFIX;
use ballast_api::k8s::quantity::parse_bytes;
use ballast_api::size::exact_quantity;
use ballast_mover::Summary;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt as _;

use super::objects::{is_bound, is_deleted, is_for, policy, saved};
use super::problem::Problem;
use super::record::{Phase, Record};
use crate::mover::managers;
use crate::mover::users::is_active;

const PROTECTION: &str = "kubernetes.io/pvc-protection";
/// What an encrypted volume keeps for itself.
const LUKS_HEADER: u64 = 2 << 20;

/// The first record of an import.
pub(super) fn begin(
    claim: &PersistentVolumeClaim,
    old: &PersistentVolume,
    class: &StorageClass,
    size: Option<u64>,
) -> Result<Record, Problem> {
    let (namespace, volume) = (claim.namespace().unwrap_or_default(), old.spec.clone().unwrap_or_default());
    if !is_bound(claim) || is_deleted(claim) || is_deleted(old) || !is_for(old, &namespace, &claim.name_any()) {
        return Err(Problem::NotBound);
    }
    if volume.csi.is_some_and(|csi| csi.driver == DRIVER)
        || volume.iscsi.is_some_and(|lun| lun.iqn.starts_with(IQN_PREFIX))
    {
        return Err(Problem::AlreadyBallast);
    }
    if class.provisioner != DRIVER {
        return Err(Problem::ForeignClass { class: class.name_any(), provisioner: class.provisioner.clone() });
    }
    let is_template = |value: &str| value.contains("${pvc.name}") || value.contains("${pvc.annotations");
    if let Some((key, _)) = class.parameters.iter().flatten().find(|(_, value)| is_template(value)) {
        return Err(Problem::TemplateInClass(key.clone()));
    }
    replaceable(claim)?;
    let modes = claim.spec.as_ref().and_then(|spec| spec.access_modes.as_deref()).unwrap_or_default();
    let has_mode = |wanted: &str| modes.iter().any(|mode| mode == wanted);
    if has_mode("ReadWriteOnce") && has_mode("ReadOnlyMany") && !has_mode("ReadWriteMany") {
        return Err(Problem::AccessModes);
    }
    let parameters = class.parameters.iter().flatten().map(|(key, value)| (key.clone(), value.clone())).collect();
    let parameters = Parameters::parse(&parameters).map_err(|error| Problem::BadClass(error.to_string()))?;
    let header = if parameters.encrypted { LUKS_HEADER } else { 0 };

    let requests = claim.spec.clone().and_then(|spec| spec.resources?.requests);
    let [request, capacity] = [requests, volume.capacity].map(|sizes| parse_bytes(&sizes?.get("storage")?.0).ok());
    let (request, capacity) = request.zip(capacity).ok_or(Problem::NoSize)?;
    let whole = request.max(capacity).saturating_add(header);
    // The resourceVersion gives a second import of the same claim other names.
    let mut id = DefaultHasher::new();
    (old.uid(), old.resource_version()).hash(&mut id);
    let record = Record {
        id: format!("{:010x}", id.finish() >> 24),
        phase: Phase::Preparing,
        claim: saved(claim),
        managers: Some(managers::saved(claim)),
        class: class.name_any(),
        binds_late: class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer"),
        size: size.unwrap_or(whole),
        old_policy: policy(old).to_owned(),
        attempt: 0,
        checkpoint: 0,
        staging_uid: None,
        copied: Summary::default(),
        new_volume: None,
        new_policy: None,
    };
    let least = if record.is_block() { whole } else { request };
    if record.size < least { Err(Problem::TooSmall(exact_quantity(least))) } else { Ok(record) }
}

/// On another node a hostPath is an empty directory, whose copy would pass verification.
pub(super) fn located(old: &PersistentVolume, node: Option<&str>) -> Result<(), Problem> {
    let needs_node = old.spec.as_ref().is_some_and(|spec| spec.host_path.is_some() && spec.node_affinity.is_none());
    if needs_node && node.is_none() { Err(Problem::UnknownNode) } else { Ok(()) }
}

pub(super) fn replaceable(claim: &PersistentVolumeClaim) -> Result<(), Problem> {
    claim
        .finalizers()
        .iter()
        .find(|name| *name != PROTECTION)
        .map_or(Ok(()), |name| Err(Problem::Finalizer(name.clone())))
}

/// Fails unless every pod that names the claim is terminating.
pub(super) fn unused(users: &[Pod]) -> Result<(), Problem> {
    match users.iter().filter(|pod| !is_deleted(*pod)).min_by_key(|pod| !is_active(pod)) {
        Some(pod) if is_active(pod) => Err(Problem::InUse(pod.name_any())),
        Some(pod) => Err(Problem::Held(pod.name_any())),
        None => Ok(()),
    }
}
