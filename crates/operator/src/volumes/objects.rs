//! Builds the Kubernetes objects of a volume: its CStorVolumeReplicas, and the target's Service,
//! ConfigMap and Deployment. No I/O.

use std::collections::BTreeMap;

use ballast_api::PoolId;
use ballast_api::k8s::config::VolumeSettings;
use ballast_api::k8s::records::{Placement, REQUIRE_ATTACHMENT, Record as _, is_set};
use ballast_api::k8s::replica::CStorVolumeReplicaSpec;
use ballast_api::k8s::{CStorPool, CStorVolume, CStorVolumeReplica, labels};
use k8s_openapi::api::apps::v1::{Deployment, DeploymentSpec, DeploymentStrategy, RollingUpdateDeployment};
use k8s_openapi::api::core::v1::{
    Affinity, ConfigMap, ConfigMapVolumeSource, Container, KeyToPath, NodeAffinity, NodeSelectorRequirement,
    NodeSelectorTerm, PodAffinity, PodAffinityTerm, PodAntiAffinity, PodSpec, PodTemplateSpec, PreferredSchedulingTerm,
    SecretVolumeSource, Service, ServiceSpec, Toleration, Volume, VolumeMount, WeightedPodAffinityTerm,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, LabelSelectorRequirement, ObjectMeta};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt as _;

use crate::objects::{
    container_port, env, env_field, grpc_probe, metadata, owned_by, owner_reference, service_port, text_map,
    unprivileged, with_requests,
};
use crate::options::Options;

/// The key in the target's ConfigMap, which is also the name of the mounted file.
pub const VOLUMES_FILE: &str = "volumes.json";
const TARGET_DIR: &str = "/etc/ballast/target";
const CHAP_DIR: &str = "/etc/ballast/chap";
/// The uid of `nobody`, which owns no files.
const NOBODY: i64 = 65534;
/// Seconds until a target is evicted from a failed node. This is well within the 120 s that the
/// Linux initiator waits before it returns errors to the file system.
const EVICTION_DELAY_S: i64 = 5;
/// Small, because a node may run a hundred targets, and most are idle.
const REQUESTS: [(&str, &str); 2] = [("cpu", "5m"), ("memory", "32Mi")];

/// Name of the target's Deployment and ConfigMap.
pub fn target_name(volume: &CStorVolume) -> String {
    format!("{}-target", volume.name_any())
}

fn volume_labels(volume: &CStorVolume) -> BTreeMap<String, String> {
    let claim = volume.labels().get(labels::PERSISTENT_VOLUME_CLAIM).cloned().unwrap_or_default();
    text_map([
        (labels::PERSISTENT_VOLUME, volume.name_any().as_str()),
        (labels::PERSISTENT_VOLUME_CLAIM, claim.as_str()),
        (labels::STORAGE_ENGINE, "cstor"),
        (labels::CAS_TYPE, "cstor"),
    ])
}

pub(super) fn meta(options: &Options, volume: &CStorVolume, name: &str) -> ObjectMeta {
    let mut metadata = owned_by(metadata(options, name, []), volume);
    metadata.labels.get_or_insert_default().extend(volume_labels(volume));
    metadata
}

/// The labels of the target's pods.
pub(super) fn selector(volume: &CStorVolume) -> BTreeMap<String, String> {
    text_map([
        (labels::APP, "cstor-volume-manager"),
        (labels::TARGET, "cstor-target"),
        (labels::PERSISTENT_VOLUME, volume.name_any().as_str()),
    ])
}

/// The CStorVolumeReplica with Raft id `replica` in `pool`.
pub fn replica(
    volume: &CStorVolume,
    (pool, pool_id): (&CStorPool, PoolId),
    replica: u64,
    founding: bool,
) -> CStorVolumeReplica {
    let pool_name = pool.name_any();
    let is_witness = ballast_api::ReplicaId(replica).is_witness();
    let name = format!("{}-{pool_name}{}", volume.name_any(), if is_witness { "-witness" } else { "" });
    let spec = CStorVolumeReplicaSpec {
        target_ip: volume.spec.target_ip.clone().unwrap_or_default(),
        capacity: volume.spec.capacity.clone(),
        replicaid: replica.to_string(),
        pool_id: pool_id.to_string(),
        founding,
        zvol_workers: None,
    };
    let mut object = CStorVolumeReplica::new(&name, spec);
    object.metadata.namespace = volume.namespace();
    object.metadata.labels = Some(text_map([
        (labels::REPLICA_POOL_NAME, pool_name.as_str()),
        (labels::REPLICA_POOL_UID, pool.uid().unwrap_or_default().as_str()),
        (labels::CSTOR_VOLUME, volume.name_any().as_str()),
        (labels::PERSISTENT_VOLUME, volume.name_any().as_str()),
        (labels::BALLAST_VERSION, env!("CARGO_PKG_VERSION")),
    ]));
    if is_witness {
        object.labels_mut().insert(ballast_api::k8s::records::WITNESS.to_owned(), String::from("true"));
    }
    object.metadata.annotations = Some(text_map([(labels::REPLICA_HOSTNAME, pool.spec.host_name.as_str())]));
    object.metadata.finalizers = Some(vec![labels::REPLICA_FINALIZER.to_owned()]);
    object.metadata.owner_references = Some(vec![owner_reference(volume)]);
    object
}

/// The Service that gives the volume's target a stable address.
pub fn service(options: &Options, volume: &CStorVolume) -> Service {
    let mut metadata = meta(options, volume, &volume.name_any());
    metadata.labels.get_or_insert_default().insert(labels::TARGET_SERVICE.to_owned(), String::from("cstor-target-svc"));
    let spec = ServiceSpec {
        ports: Some(vec![
            service_port("cstor-iscsi", labels::ISCSI_PORT),
            service_port("cstor-grpc", labels::TARGET_CONTROL_PORT),
            service_port("mgmt", labels::MANAGEMENT_PORT),
            service_port("exporter", labels::METRICS_PORT),
        ]),
        selector: Some(selector(volume)),
        // The PersistentVolume's portal is immutable, so a recreated Service must keep its address.
        cluster_ip: volume.spec.target_ip.clone(),
        // Only ready pods are published: a pod on a dead node lingers, and initiators must not be
        // routed to it. A target that is waiting for a quorum is ready.
        ..ServiceSpec::default()
    };
    Service { metadata, spec: Some(spec), ..Service::default() }
}

/// The ConfigMap with the target's volume table. `volumes` is the table as JSON.
pub fn config_map(options: &Options, volume: &CStorVolume, volumes: &str) -> ConfigMap {
    ConfigMap {
        metadata: meta(options, volume, &target_name(volume)),
        data: Some(text_map([(VOLUMES_FILE, volumes)])),
        ..ConfigMap::default()
    }
}

/// The tolerations that make Kubernetes evict a pod this long after its node has failed.
pub(super) fn evict_after(seconds: i64) -> [Toleration; 2] {
    ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"].map(|key| Toleration {
        key: Some(key.to_owned()),
        operator: Some(String::from("Exists")),
        effect: Some(String::from("NoExecute")),
        toleration_seconds: Some(seconds),
        value: None,
    })
}

pub(super) fn prefer(weight: i32, hosts: Vec<String>) -> PreferredSchedulingTerm {
    let on_host =
        NodeSelectorRequirement { key: labels::HOSTNAME.to_owned(), operator: String::from("In"), values: Some(hosts) };
    PreferredSchedulingTerm {
        weight,
        preference: NodeSelectorTerm { match_expressions: Some(vec![on_host]), match_fields: None },
    }
}

/// Affinity to the application's pods, if the PersistentVolumeClaim has an affinity label. It is
/// only a preference: a requirement would leave the volume without a target until the application's
/// pod is scheduled.
fn application_affinity(volume: &CStorVolume) -> Option<PodAffinity> {
    let term = PodAffinityTerm {
        label_selector: Some(stateful_pod(volume).or_else(|| labelled_pods(volume))?),
        namespaces: volume.annotations().get(labels::PVC_NAMESPACE).map(|namespace| vec![namespace.clone()]),
        topology_key: labels::HOSTNAME.to_owned(),
        ..PodAffinityTerm::default()
    };
    // Lower than the weight of the anti-affinity between two targets.
    let term = WeightedPodAffinityTerm { weight: 50, pod_affinity_term: term };
    Some(PodAffinity {
        preferred_during_scheduling_ignored_during_execution: Some(vec![term]),
        required_during_scheduling_ignored_during_execution: None,
    })
}

fn labelled_pods(volume: &CStorVolume) -> Option<LabelSelector> {
    let value = volume.labels().get(labels::TARGET_AFFINITY)?;
    Some(LabelSelector { match_labels: Some(text_map([(labels::TARGET_AFFINITY, value)])), match_expressions: None })
}

/// The StatefulSet pod that owns the claim. A claim is named `TEMPLATE-POD`, and both parts may contain dashes.
fn stateful_pod(volume: &CStorVolume) -> Option<LabelSelector> {
    volume.labels().get(labels::STS_TARGET_AFFINITY)?;
    let claim = volume.annotations().get(labels::PERSISTENT_VOLUME_CLAIM)?;
    let suffixes = claim.match_indices('-').map(|(at, _)| &claim[at + 1..]);
    let is_pod = |name: &&str| name.contains('-') && name.len() <= 63 && !name.starts_with('-');
    let names: Vec<String> = suffixes.filter(is_pod).map(str::to_owned).collect();
    let pod = LabelSelectorRequirement {
        key: String::from("statefulset.kubernetes.io/pod-name"),
        operator: String::from("In"),
        values: Some(Some(names).filter(|names| !names.is_empty())?),
    };
    Some(LabelSelector { match_labels: None, match_expressions: Some(vec![pod]) })
}

/// Prefers different nodes for the targets of one volume.
fn target_anti_affinity(volume: &CStorVolume) -> PodAntiAffinity {
    let term = PodAffinityTerm {
        label_selector: Some(LabelSelector { match_labels: Some(selector(volume)), match_expressions: None }),
        topology_key: labels::HOSTNAME.to_owned(),
        ..PodAffinityTerm::default()
    };
    let term = WeightedPodAffinityTerm { weight: 100, pod_affinity_term: term };
    PodAntiAffinity {
        preferred_during_scheduling_ignored_during_execution: Some(vec![term]),
        required_during_scheduling_ignored_during_execution: None,
    }
}

/// Stops one pod, then starts its replacement. `Recreate` would wait forever for a pod on a dead node to terminate.
pub(super) fn rolling_update_strategy() -> DeploymentStrategy {
    strategy(0, 1)
}

/// Stops a pod only once its replacement is ready.
fn handover_strategy() -> DeploymentStrategy {
    strategy(1, 0)
}

fn strategy(surge: i32, unavailable: i32) -> DeploymentStrategy {
    let [max_surge, max_unavailable] = [surge, unavailable].map(|pods| Some(IntOrString::Int(pods)));
    let rolling_update = Some(RollingUpdateDeployment { max_surge, max_unavailable });
    DeploymentStrategy { type_: Some(String::from("RollingUpdate")), rolling_update }
}

/// The pod volume for the target's ConfigMap.
fn volumes_file(volume: &CStorVolume) -> Volume {
    let config = ConfigMapVolumeSource { name: target_name(volume), ..ConfigMapVolumeSource::default() };
    Volume { name: String::from("volumes"), config_map: Some(config), ..Volume::default() }
}

/// The pod volume for the CHAP session credentials. Discovery credentials are omitted: the nodes
/// would need them too, and discovery reveals only the volume's name.
fn chap_credentials(secret: &str) -> Volume {
    let item = |key: &str| KeyToPath { key: key.to_owned(), path: key.to_owned(), ..KeyToPath::default() };
    let keys =
        ["username", "password", "username_in", "password_in"].map(|key| item(&format!("node.session.auth.{key}")));
    let source = SecretVolumeSource {
        secret_name: Some(secret.to_owned()),
        items: Some(keys.to_vec()),
        // The keys for mutual CHAP are optional. The target logs any missing required key.
        optional: Some(true),
        ..SecretVolumeSource::default()
    };
    Volume { name: String::from("chap"), secret: Some(source), ..Volume::default() }
}

fn mount(name: &str, directory: &str) -> VolumeMount {
    VolumeMount {
        name: name.to_owned(),
        mount_path: directory.to_owned(),
        read_only: Some(true),
        ..VolumeMount::default()
    }
}

/// The target's Deployment. It prefers `hosts`, the nodes with a replica, which saves a network hop
/// per write.
pub fn deployment(options: &Options, settings: &VolumeSettings, volume: &CStorVolume, hosts: &[String]) -> Deployment {
    let listen = |port: u16| format!("[::]:{port}");
    let standby = settings.target_replicas > 1;
    let mut args: Vec<String> = ["target", "serve", "--portal"].map(String::from).to_vec();
    args.push(listen(labels::ISCSI_PORT));
    args.extend([String::from("--control"), listen(labels::TARGET_CONTROL_PORT)]);
    args.extend([String::from("--volumes"), format!("{TARGET_DIR}/{VOLUMES_FILE}")]);
    if let Some(portal) = &volume.spec.target_portal {
        // Initiators log in to the address that discovery returns, which must be the Service's and
        // not the pod's.
        args.extend([String::from("--advertise"), portal.clone()]);
    }
    args.extend([String::from("--metrics"), listen(labels::METRICS_PORT)]);
    if let Some(seconds) = settings.io_wait {
        args.extend([String::from("--io-wait"), seconds.to_string()]);
    }
    for initiator in &settings.initiators {
        args.extend([String::from("--initiator"), initiator.clone()]);
    }
    if settings.chap_secret.is_some() {
        args.extend([String::from("--chap"), CHAP_DIR.to_owned()]);
    }
    if is_set(volume, REQUIRE_ATTACHMENT) {
        args.push(String::from("--require-attachment"));
    }
    if standby {
        args.extend([String::from("--standby"), String::from("$(POD_IP)")]);
    } else {
        args.push(String::from("--handover"));
    }
    let mut mounted = vec![(volumes_file(volume), TARGET_DIR)];
    mounted.extend(settings.chap_secret.as_deref().map(|secret| (chap_credentials(secret), CHAP_DIR)));
    let mut environment = vec![env("RUST_LOG", "info")];
    environment.extend(standby.then(|| env_field("POD_IP", "status.podIP")));
    let container = Container {
        name: String::from("cstor-istgt"),
        image: Some(options.image.clone()),
        image_pull_policy: Some(options.image_pull_policy.clone()),
        args: Some(args),
        env: Some(environment),
        ports: Some(vec![
            container_port("iscsi", labels::ISCSI_PORT),
            container_port("control", labels::TARGET_CONTROL_PORT),
            container_port("exporter", labels::METRICS_PORT),
        ]),
        resources: Some(with_requests(settings.resources.as_ref(), REQUESTS)),
        startup_probe: Some(grpc_probe(labels::TARGET_CONTROL_PORT, "", 1, 60)),
        liveness_probe: Some(grpc_probe(labels::TARGET_CONTROL_PORT, "", 10, 6)),
        readiness_probe: Some(grpc_probe(labels::TARGET_CONTROL_PORT, "", 5, 3)),
        security_context: Some(unprivileged(NOBODY)),
        volume_mounts: Some(mounted.iter().map(|(volume, directory)| mount(&volume.name, directory)).collect()),
        ..Container::default()
    };
    let mut preferred = Vec::new();
    if let Some(node) = volume.spec.preferred_node.clone().filter(|node| hosts.contains(node)) {
        preferred.push(prefer(100, vec![node]));
    }
    if !hosts.is_empty() {
        preferred.push(prefer(50, hosts.to_vec()));
    }
    // A malformed record stops the volume from forming; afterwards it must not take the target down.
    let placement = Placement::read(volume).ok().flatten().unwrap_or_default();
    let affinity = Affinity {
        node_affinity: Some(NodeAffinity {
            preferred_during_scheduling_ignored_during_execution: Some(preferred).filter(|terms| !terms.is_empty()),
            required_during_scheduling_ignored_during_execution: None,
        }),
        pod_affinity: placement.target_affinity.or_else(|| application_affinity(volume)),
        pod_anti_affinity: standby.then(|| target_anti_affinity(volume)),
    };
    let mut tolerations = settings.tolerations.clone();
    tolerations.extend(evict_after(EVICTION_DELAY_S));
    let pod = PodSpec {
        affinity: Some(affinity),
        automount_service_account_token: Some(false),
        containers: vec![container],
        enable_service_links: Some(false),
        node_selector: Some(settings.node_selector.clone()).filter(|labels| !labels.is_empty()),
        priority_class_name: placement.target_priority_class.or_else(|| options.priority_class.clone()),
        service_account_name: options.service_account.clone(),
        // Up to 10 s for a handover, and 13 s for logouts and commands in flight.
        termination_grace_period_seconds: Some(25),
        tolerations: Some(tolerations),
        volumes: Some(mounted.into_iter().map(|(volume, _)| volume).collect()),
        ..PodSpec::default()
    };
    let mut pod_labels = volume_labels(volume);
    pod_labels.extend(selector(volume));
    Deployment {
        metadata: meta(options, volume, &target_name(volume)),
        spec: DeploymentSpec {
            replicas: i32::try_from(settings.target_replicas).ok(),
            selector: LabelSelector { match_labels: Some(selector(volume)), match_expressions: None },
            // Of two targets, the standby is the successor.
            strategy: Some(if standby { rolling_update_strategy() } else { handover_strategy() }),
            template: PodTemplateSpec {
                metadata: Some(ObjectMeta { labels: Some(pod_labels), ..ObjectMeta::default() }),
                spec: Some(pod),
            },
            ..DeploymentSpec::default()
        },
        ..Deployment::default()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ballast_api::k8s::config::Config;
    use ballast_api::k8s::volume::CStorVolumeSpec;
    use serde_json::json;

    use super::*;

    fn options() -> Options {
        Options {
            namespace: String::from("openebs"),
            image: String::from("ballast:test"),
            image_pull_policy: String::from("Never"),
            service_account: None,
            priority_class: None,
            sparse_dir: String::from("/var/openebs/sparse"),
            replica_grace_period: Duration::from_secs(60),
            identity: String::from("test"),
        }
    }

    fn settings(extra: &str) -> VolumeSettings {
        let config = Config::parse(&format!("- {{name: StoragePoolClaim, value: p}}\n{extra}")).unwrap();
        VolumeSettings::from_config(&config).unwrap()
    }

    #[test]
    fn one_of_two_targets_stands_by_on_another_node() {
        let volume = CStorVolume::new("pvc-1", CStorVolumeSpec::default());
        let spec = |settings: &VolumeSettings| {
            let deployment = deployment(&options(), settings, &volume, &[]);
            serde_json::to_value(deployment).unwrap()["spec"].clone()
        };
        let args = |spec: &serde_json::Value| spec["template"]["spec"]["containers"][0]["args"].to_string();
        let single = spec(&settings(""));
        assert_eq!((&single["replicas"], &single["strategy"]["type"]), (&json!(1), &json!("RollingUpdate")));
        assert!(!args(&single).contains("--standby") && !args(&single).contains("--chap"));
        assert_eq!(single["strategy"]["rollingUpdate"], json!({ "maxSurge": 1, "maxUnavailable": 0 }));
        assert!(args(&single).contains("--handover"));
        let two = spec(&settings("- {name: TargetReplicas, value: 2}\n- {name: ChapSecret, value: accounts}"));
        assert_eq!((&two["replicas"], &two["strategy"]["rollingUpdate"]["maxSurge"]), (&json!(2), &json!(0)));
        assert!(args(&two).contains(r#""--standby","$(POD_IP)""#), "{}", args(&two));
        let pod = &two["template"]["spec"];
        assert_eq!(pod["containers"][0]["env"][1]["valueFrom"]["fieldRef"]["fieldPath"], "status.podIP");
        assert!(pod["affinity"]["podAntiAffinity"].is_object());
        assert_eq!(pod["volumes"][1]["secret"]["secretName"], "accounts");
    }

    #[test]
    fn a_target_gets_default_requests_only_for_resources_that_are_not_set() {
        let resources = |extra: &str| {
            let volume = CStorVolume::new("pvc-1", CStorVolumeSpec::default());
            let deployment = deployment(&options(), &settings(extra), &volume, &[]);
            json!(deployment.spec.template.spec.unwrap().containers[0].resources)
        };
        assert_eq!(resources(""), json!({ "requests": { "cpu": "5m", "memory": "32Mi" } }));
        let limited = json!({ "requests": { "cpu": "5m" }, "limits": { "memory": "16Mi" } });
        assert_eq!(resources("- {name: TargetResourceLimits, value: 'memory: 16Mi'}"), limited);
        assert_eq!(resources("- {name: TargetResourceRequests, value: 'cpu: 0'}")["requests"]["cpu"], "0");
    }

    #[test]
    fn a_target_prefers_the_node_of_its_application() {
        let mut volume = CStorVolume::new("pvc-1", CStorVolumeSpec::default());
        let affinity = |volume: &CStorVolume| {
            let deployment = deployment(&options(), &settings(""), volume, &[String::from("node1")]);
            serde_json::to_value(deployment).unwrap()["spec"]["template"]["spec"]["affinity"].clone()
        };
        assert!(affinity(&volume)["podAffinity"].is_null());
        assert_eq!(
            affinity(&volume)["nodeAffinity"]["preferredDuringSchedulingIgnoredDuringExecution"][0]["weight"],
            50
        );
        volume.labels_mut().insert(labels::TARGET_AFFINITY.to_owned(), String::from("db"));
        volume.annotations_mut().insert(labels::PVC_NAMESPACE.to_owned(), String::from("shop"));
        let term = &affinity(&volume)["podAffinity"]["preferredDuringSchedulingIgnoredDuringExecution"][0];
        assert_eq!(
            term["podAffinityTerm"]["labelSelector"]["matchLabels"],
            json!({ "openebs.io/target-affinity": "db" })
        );
        assert_eq!(term["podAffinityTerm"]["namespaces"], json!(["shop"]));
        volume.labels_mut().insert(labels::STS_TARGET_AFFINITY.to_owned(), String::from("db"));
        volume.annotations_mut().insert(labels::PERSISTENT_VOLUME_CLAIM.to_owned(), String::from("my-data-db-2"));
        let term = &affinity(&volume)["podAffinity"]["preferredDuringSchedulingIgnoredDuringExecution"][0];
        assert_eq!(
            term["podAffinityTerm"]["labelSelector"]["matchExpressions"][0],
            json!({ "key": "statefulset.kubernetes.io/pod-name", "operator": "In", "values": ["data-db-2", "db-2"] })
        );
    }
}
