//! Builds the Kubernetes objects of a volume's NFS server. No I/O.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ballast_api::k8s::{CStorVolume, labels};
use ballast_share::server::{EXPORT_DIRECTORY, SCRATCH_DIRECTORY};
use ballast_share::{LOGIN_PORT, NFS_PORT, handle};
use k8s_openapi::api::apps::v1::{Deployment, DeploymentSpec};
use k8s_openapi::api::core::v1::{
    CSIPersistentVolumeSource, Container, EmptyDirVolumeSource, ObjectReference, PersistentVolume,
    PersistentVolumeClaim, PersistentVolumeClaimSpec, PersistentVolumeClaimVolumeSource, PersistentVolumeSpec, PodSpec,
    PodTemplateSpec, Service, ServiceSpec, Volume, VolumeMount, VolumeResourceRequirements,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use kube::ResourceExt as _;

use crate::objects::{NFS_APP, container_port, service_port, text_map, unprivileged, with_requests};
use crate::options::{Options, ShareOptions};
use crate::volumes::objects::{evict_after, meta, rolling_update_strategy};

const REQUESTS: [(&str, &str); 2] = [("cpu", "10m"), ("memory", "64Mi")];
/// An eviction could only stop a working server, because its successor needs the node to be fenced. The delay is finite
/// because a pod that tolerates a dead node for ever is not failed over.
const EVICTION_DELAY_S: i64 = 365 * 24 * 3600;
/// nfs-ganesha opens files by handle, and acts as any user.
const CAPABILITIES: [&str; 8] =
    ["CHOWN", "DAC_OVERRIDE", "DAC_READ_SEARCH", "FOWNER", "FSETID", "MKNOD", "SETGID", "SETUID"];

/// The name of all these objects.
pub(super) fn name(volume: &CStorVolume) -> String {
    format!("{}-nfs", volume.name_any())
}

pub(super) fn selector(volume: &CStorVolume) -> BTreeMap<String, String> {
    text_map([(labels::APP, NFS_APP), (labels::PERSISTENT_VOLUME, volume.name_any().as_str())])
}

fn metadata(options: &Options, volume: &CStorVolume) -> ObjectMeta {
    let mut metadata = meta(options, volume, &name(volume));
    // A backup of the application's claim has the data.
    let labels = text_map([(labels::APP, NFS_APP), ("velero.io/exclude-from-backup", "true")]);
    metadata.labels.get_or_insert_default().extend(labels);
    metadata
}

/// Mounts refer to `address`, so a recreated Service must keep it.
pub(super) fn service(options: &Options, volume: &CStorVolume, address: Option<IpAddr>) -> Service {
    let spec = ServiceSpec {
        ports: Some(vec![service_port("nfs", NFS_PORT), service_port("login", LOGIN_PORT)]),
        selector: Some(selector(volume)),
        cluster_ip: address.map(|address| address.to_string()),
        ..ServiceSpec::default()
    };
    Service { metadata: metadata(options, volume), spec: Some(spec), ..Service::default() }
}

/// A token size, so that quotas and reports do not count the volume twice.
fn nominal_size() -> Option<BTreeMap<String, Quantity>> {
    Some([(String::from("storage"), Quantity(String::from("1Mi")))].into())
}

pub(super) fn persistent_volume(
    options: &Options,
    volume: &CStorVolume,
    source: &PersistentVolumeSpec,
) -> PersistentVolume {
    let volume_handle = handle::of_server(&volume.name_any());
    let claim = ObjectReference {
        namespace: Some(options.namespace.clone()),
        name: Some(name(volume)),
        ..ObjectReference::default()
    };
    let spec = PersistentVolumeSpec {
        access_modes: Some(vec![String::from("ReadWriteOnce")]),
        capacity: nominal_size(),
        claim_ref: Some(claim),
        csi: source.csi.clone().map(|csi| CSIPersistentVolumeSource { volume_handle, read_only: None, ..csi }),
        mount_options: source.mount_options.clone(),
        persistent_volume_reclaim_policy: Some(String::from("Retain")),
        ..PersistentVolumeSpec::default()
    };
    // A cluster-scoped object cannot have a namespaced owner.
    let metadata = ObjectMeta { namespace: None, owner_references: None, ..metadata(options, volume) };
    PersistentVolume { metadata, spec: Some(spec), ..PersistentVolume::default() }
}

pub(super) fn claim(options: &Options, volume: &CStorVolume) -> PersistentVolumeClaim {
    let spec = PersistentVolumeClaimSpec {
        access_modes: Some(vec![String::from("ReadWriteOnce")]),
        resources: Some(VolumeResourceRequirements { requests: nominal_size(), limits: None }),
        storage_class_name: Some(String::new()),
        volume_name: Some(name(volume)),
        ..PersistentVolumeClaimSpec::default()
    };
    PersistentVolumeClaim { metadata: metadata(options, volume), spec: Some(spec), ..PersistentVolumeClaim::default() }
}

/// The argument that the clients' file handles depend on. The volume's id outlasts an adoption, but a server that
/// version 0.2.0 started has the uid of the object.
fn identity(volume: &CStorVolume, current: Option<&Deployment>) -> String {
    let of_object = format!("--uid={}", volume.uid().unwrap_or_default());
    let args = current.and_then(|current| current.spec.template.spec.as_ref()?.containers.first()?.args.as_ref());
    match ballast_api::k8s::records::volume_id(volume) {
        Some(id) if !args.is_some_and(|args| args.contains(&of_object)) => format!("--uid={id}"),
        _ => of_object,
    }
}

/// It has no probes: the server refuses connections until it is ready, and exits if it hangs.
pub(super) fn deployment(
    options: &Options,
    share: &ShareOptions,
    volume: &CStorVolume,
    current: Option<&Deployment>,
) -> Deployment {
    let args = [
        String::from("nfs-server"),
        format!("--namespace={}", options.namespace),
        format!("--volume={}", volume.name_any()),
        identity(volume, current),
    ];
    let mut security = unprivileged(0);
    security.se_linux_options.clone_from(&share.se_linux_options);
    // The default profile of older runtimes allows name_to_handle_at(2) only with CAP_SYS_ADMIN.
    security.seccomp_profile.get_or_insert_default().type_ = String::from("Unconfined");
    security.capabilities.get_or_insert_default().add = Some(CAPABILITIES.map(String::from).to_vec());
    let mount =
        |name: &str, path: &str| VolumeMount { name: name.into(), mount_path: path.into(), ..Default::default() };
    let container = Container {
        name: String::from("nfs"),
        image: Some(share.image.clone()),
        image_pull_policy: Some(options.image_pull_policy.clone()),
        args: Some(args.to_vec()),
        ports: Some(vec![container_port("nfs", NFS_PORT), container_port("login", LOGIN_PORT)]),
        resources: Some(with_requests(share.resources.as_ref(), REQUESTS)),
        security_context: Some(security),
        termination_message_policy: Some(String::from("FallbackToLogsOnError")),
        volume_mounts: Some(vec![mount("export", EXPORT_DIRECTORY), mount("scratch", SCRATCH_DIRECTORY)]),
        ..Container::default()
    };
    let claim = PersistentVolumeClaimVolumeSource { claim_name: name(volume), read_only: None };
    // In memory, so that a node with a full disk can still start a server.
    let scratch = EmptyDirVolumeSource { medium: Some(String::from("Memory")), ..EmptyDirVolumeSource::default() };
    let pod = PodSpec {
        automount_service_account_token: Some(true),
        containers: vec![container],
        enable_service_links: Some(false),
        node_selector: Some(share.node_selector.clone()).filter(|labels| !labels.is_empty()),
        priority_class_name: options.priority_class.clone(),
        service_account_name: Some(share.service_account.clone()),
        termination_grace_period_seconds: Some(10),
        tolerations: Some(share.tolerations.iter().cloned().chain(evict_after(EVICTION_DELAY_S)).collect()),
        volumes: Some(vec![
            Volume { name: String::from("export"), persistent_volume_claim: Some(claim), ..Volume::default() },
            Volume { name: String::from("scratch"), empty_dir: Some(scratch), ..Volume::default() },
        ]),
        ..PodSpec::default()
    };
    let template = ObjectMeta { labels: Some(selector(volume)), ..ObjectMeta::default() };
    Deployment {
        metadata: metadata(options, volume),
        spec: DeploymentSpec {
            replicas: Some(1),
            selector: LabelSelector { match_labels: Some(selector(volume)), match_expressions: None },
            strategy: Some(rolling_update_strategy()),
            template: PodTemplateSpec { metadata: Some(template), spec: Some(pod) },
            ..DeploymentSpec::default()
        },
        ..Deployment::default()
    }
}
