//! Builders shared by the Kubernetes objects of pools and volumes.

use std::collections::BTreeMap;

use ballast_api::k8s::labels;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{
    Capabilities, ContainerPort, EnvVar, EnvVarSource, GRPCAction, ObjectFieldSelector, Probe, ResourceRequirements,
    SeccompProfile, SecurityContext, ServicePort,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::{Resource, ResourceExt as _};

use crate::options::Options;

/// The label on objects that the operator manages.
const MANAGED_BY: (&str, &str) = ("app.kubernetes.io/managed-by", "ballast-operator");
/// The label selector for [`MANAGED_BY`].
pub(crate) const MANAGED: &str = "app.kubernetes.io/managed-by=ballast-operator";
/// The label `app` of an NFS server and its objects.
pub(crate) const NFS_APP: &str = "ballast-nfs";
/// The label `app` of a pool's drain guard.
pub(crate) const GUARD_APP: &str = "ballast-drain-guard";
/// The label of the target pods whose NVMe port the operator routes.
pub(crate) const ROUTED: &str = "openebs.io/nvme-routed";
/// The label that names an EndpointSlice's controller. Kubernetes copies [`MANAGED_BY`] from a Service to its own slices.
pub(crate) const SLICE_MANAGER: &str = "endpointslice.kubernetes.io/managed-by";

/// Metadata for an object in the operator's namespace, with the standard labels and `extra_labels`.
pub(crate) fn metadata<const N: usize>(options: &Options, name: &str, extra_labels: [(&str, &str); N]) -> ObjectMeta {
    let mut all = text_map(extra_labels);
    all.insert(MANAGED_BY.0.to_owned(), MANAGED_BY.1.to_owned());
    all.insert(labels::BALLAST_VERSION.to_owned(), env!("CARGO_PKG_VERSION").to_owned());
    ObjectMeta {
        name: Some(name.to_owned()),
        namespace: Some(options.namespace.clone()),
        labels: Some(all),
        ..ObjectMeta::default()
    }
}

/// Builds a string map, such as labels or annotations.
pub(crate) fn text_map<const N: usize>(pairs: [(&str, &str); N]) -> BTreeMap<String, String> {
    pairs.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

/// Sets the owner reference, so that the object is garbage-collected with `owner`.
pub(crate) fn owned_by<K: Resource<DynamicType = ()>>(mut metadata: ObjectMeta, owner: &K) -> ObjectMeta {
    metadata.owner_references = Some(vec![owner_reference(owner)]);
    metadata
}

/// A controller reference to `owner`.
pub(crate) fn owner_reference<K: Resource<DynamicType = ()>>(owner: &K) -> OwnerReference {
    OwnerReference {
        api_version: K::api_version(&()).into_owned(),
        kind: K::kind(&()).into_owned(),
        name: owner.name_any(),
        uid: owner.uid().unwrap_or_default(),
        controller: Some(true),
        // The owner's finalizer orders the deletion, not the garbage collector.
        block_owner_deletion: Some(false),
    }
}

/// A TCP port of a Service that forwards to the same port number.
pub(crate) fn service_port(name: &str, port: u16) -> ServicePort {
    ServicePort {
        name: Some(name.to_owned()),
        port: i32::from(port),
        target_port: Some(IntOrString::Int(i32::from(port))),
        protocol: Some(String::from("TCP")),
        ..ServicePort::default()
    }
}

/// A TCP port of a container.
pub(crate) fn container_port(name: &str, port: u16) -> ContainerPort {
    ContainerPort {
        name: Some(name.to_owned()),
        container_port: i32::from(port),
        protocol: Some(String::from("TCP")),
        ..ContainerPort::default()
    }
}

/// An environment variable with a fixed value.
pub(crate) fn env(name: &str, value: &str) -> EnvVar {
    EnvVar { name: name.to_owned(), value: Some(value.to_owned()), ..EnvVar::default() }
}

/// An environment variable that the downward API sets from a field of the pod.
pub(crate) fn env_field(name: &str, path: &str) -> EnvVar {
    let field = ObjectFieldSelector { field_path: path.to_owned(), api_version: None };
    let source = EnvVarSource { field_ref: Some(field), ..EnvVarSource::default() };
    EnvVar { name: name.to_owned(), value_from: Some(source), ..EnvVar::default() }
}

/// Adds the `defaults` for resources that have neither a request nor a limit, which Kubernetes would
/// use as the request. Under pressure, the kubelet first evicts pods that exceed their requests.
pub(crate) fn with_requests(given: Option<&ResourceRequirements>, defaults: [(&str, &str); 2]) -> ResourceRequirements {
    let mut resources = given.cloned().unwrap_or_default();
    for (name, amount) in defaults {
        if !resources.limits.as_ref().is_some_and(|limits| limits.contains_key(name)) {
            resources.requests.get_or_insert_default().entry(name.to_owned()).or_insert(Quantity(amount.to_owned()));
        }
    }
    resources
}

/// A gRPC health probe that runs every `period` seconds and fails after `failures` consecutive
/// errors.
pub(crate) fn grpc_probe(port: u16, service: &str, period: i32, failures: i32) -> Probe {
    Probe {
        grpc: Some(GRPCAction { port: i32::from(port), service: Some(service.to_owned()), ..GRPCAction::default() }),
        period_seconds: Some(period),
        timeout_seconds: Some(5),
        failure_threshold: Some(failures),
        ..Probe::default()
    }
}

/// A security context without capabilities or privilege escalation, and with a read-only root file
/// system.
pub(crate) fn unprivileged(user: i64) -> SecurityContext {
    SecurityContext {
        run_as_user: Some(user),
        run_as_non_root: Some(user != 0),
        allow_privilege_escalation: Some(false),
        read_only_root_filesystem: Some(true),
        capabilities: Some(Capabilities { drop: Some(vec![String::from("ALL")]), add: None }),
        seccomp_profile: Some(SeccompProfile { type_: String::from("RuntimeDefault"), localhost_profile: None }),
        ..SecurityContext::default()
    }
}

/// Whether all pods of the Deployment have its current template.
pub(crate) fn is_rolled_out(deployment: &Deployment) -> bool {
    deployment.status.as_ref().is_some_and(|status| {
        status.observed_generation == deployment.metadata.generation
            && status.updated_replicas == status.replicas
            && status.updated_replicas.unwrap_or(0) >= deployment.spec.replicas.unwrap_or(1)
    })
}
