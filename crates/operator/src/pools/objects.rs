//! Builds the Kubernetes objects of a pool: CStorPool, BlockDeviceClaims, Service and Deployment.
//! No I/O.

use ballast_api::internal::STAMPS_VARIABLE;
use ballast_api::k8s::config::{Config, PoolSettings, typed};
use ballast_api::k8s::device::BlockDeviceClaimSpec;
use ballast_api::k8s::pool::{CStorPoolSpec, PoolDevice};
use ballast_api::k8s::{BlockDeviceClaim, CStorPool, StoragePoolClaim, labels, quantity};
use ballast_rpc::Subnet;
use k8s_openapi::api::apps::v1::{Deployment, DeploymentSpec, DeploymentStrategy};
use k8s_openapi::api::core::v1::{
    Affinity, ConfigMapVolumeSource, Container, HostPathVolumeSource, NodeAffinity, NodeSelector,
    NodeSelectorRequirement, NodeSelectorTerm, PodSpec, PodTemplateSpec, SELinuxOptions, SecurityContext, Service,
    ServiceSpec, Volume, VolumeMount,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt as _;

use super::layout::Layout;
use super::mirrors;
use super::select::Pick;
use super::stamps::STAMPS;
use crate::objects::{
    container_port, env, grpc_probe, metadata, owned_by, owner_reference, service_port, text_map, unprivileged,
    with_requests,
};
use crate::options::Options;

/// The ConfigMap with the addresses of all pools.
pub const PEERS: &str = "ballast-peers";
/// The key in [`PEERS`], which is also the name of the mounted file.
pub const PEERS_FILE: &str = "peers.json";
const PEERS_DIR: &str = "/etc/ballast/peers";
const STAMPS_DIR: &str = "/etc/ballast/stamps";
const GRPC_PORT_NAME: &str = "pool-grpc";
/// The setting that carries the priorityClassName of a CStorPoolCluster.
pub(crate) const PRIORITY_CLASS: &str = "PoolPriorityClassName";
/// Each rate limit's flag, its setting, and its lowest value in MiB/s.
pub(super) const RATES: [(&str, &str, u32); 3] = [
    ("--rebuild-rate", "RebuildMiBPerSecond", 1),
    ("--defrag-rate", "DefragMiBPerSecond", 0),
    ("--scrub-rate", "ScrubMiBPerSecond", 1),
];

/// The longest label value and Service name.
pub(crate) const MAX_NAME: usize = 63;

/// The size in bytes of the cache of recently written blocks, if the pod has no memory limit.
const DEFAULT_CACHE: u64 = 128 << 20;
/// The memory covers the default caches of blocks and maps.
const REQUESTS: [(&str, &str); 2] = [("cpu", "100m"), ("memory", "256Mi")];
/// The cache gets the pod's memory limit divided by this number.
const CACHE_DIVISOR: u64 = 4;
/// The startup probe's timeout in seconds. A pool replays its journal at startup, which takes
/// minutes on a slow disk.
const STARTUP_TIMEOUT_S: i32 = 1800;

/// The name of the pool of `claim` on `host`. It is deterministic, so a repeated creation cannot
/// yield two pools. A higher `attempt` gives a longer name, for use after a collision.
pub fn pool_name(claim: &StoragePoolClaim, host: &str, attempt: usize) -> String {
    let seed = format!("{}/{host}", claim.uid().unwrap_or_default());
    // FNV-1a is small and stable across versions. A collision only costs another attempt, so the
    // hash need not be cryptographic.
    let mut hash = seed
        .bytes()
        .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3));
    let mut suffix = String::new();
    for _ in 0..4 + attempt.min(8) {
        const DIGITS: &[u8; 36] = b"abcdefghijklmnopqrstuvwxyz0123456789";
        suffix.push(char::from(DIGITS[usize::try_from(hash % 36).unwrap_or(0)]));
        hash /= 36;
    }
    // The name is also a label value.
    let prefix: String = claim.name_any().chars().take(MAX_NAME - 1 - suffix.len()).collect();
    format!("{}-{suffix}", prefix.trim_end_matches(['.', '-']))
}

/// The name of a pool's Service, which must be an RFC 1035 label: no dots, and a letter first.
pub(crate) fn service_name(pool: &str) -> String {
    if pool.starts_with(|first: char| first.is_ascii_lowercase()) && !pool.contains('.') && pool.len() <= MAX_NAME {
        return pool.to_owned();
    }
    let start: String = pool.replace('.', "-").chars().take(40).collect();
    format!("pool-{start}-{}", crate::api::digest(&pool.into()))
}

/// Stops a sparse pool from growing into the last `percent` of its file system.
pub(crate) fn keep_free(deployment: &mut Deployment, percent: u8) {
    let containers = deployment.spec.template.spec.iter_mut().flat_map(|pod| &mut pod.containers);
    for container in containers.filter(|_| percent > 0) {
        container.args.get_or_insert_default().extend([String::from("--keep-free-percent"), percent.to_string()]);
    }
}

/// The CStorPool for the devices in `pick`.
pub fn pool(claim: &StoragePoolClaim, pick: &Pick, name: &str) -> CStorPool {
    // A claim with an unreadable layout yields no picks.
    let layout = Layout::of(claim).ok().flatten().unwrap_or_default();
    let exact = layout.pools.iter().find(|wanted| wanted.host == pick.host_name);
    let mut spec = CStorPoolSpec {
        pool_spec: exact.map_or(&claim.spec.pool_spec, |exact| &exact.spec).clone(),
        host_name: pick.host_name.clone(),
        ..CStorPoolSpec::default()
    };
    mirrors::add_devices(&mut spec, &pick.devices);
    let mut pool = CStorPool::new(name, spec);
    pool.metadata.labels = Some(text_map([
        (labels::STORAGE_POOL_CLAIM, &claim.name_any()),
        (labels::HOSTNAME, &pick.host_name),
        (labels::BALLAST_VERSION, env!("CARGO_PKG_VERSION")),
    ]));
    pool.metadata.finalizers = Some(vec![labels::POOL_FINALIZER.to_owned()]);
    if let Some(cluster) = claim.labels().get(labels::POOL_CLUSTER) {
        pool.labels_mut().insert(labels::POOL_CLUSTER.to_owned(), cluster.clone());
    }
    if let Some(config) = exact.map(|exact| &exact.config).or(claim.annotations().get(labels::CONFIG)) {
        // A pool's own annotation is read literally, so it gets the standard spelling.
        let standard = typed::read_pool(config).ok().map(|typed| typed.config);
        let normalized = standard.filter(|standard| Config::parse(config).as_ref() != Ok(standard));
        let text = normalized.map_or_else(|| config.clone(), |standard| standard.to_annotation());
        pool.annotations_mut().insert(labels::CONFIG.to_owned(), text);
    }
    pool
}

/// The BlockDeviceClaim for one of the pool's devices.
pub fn device_claim(options: &Options, pool: &CStorPool, device: &PoolDevice, sparse: bool) -> BlockDeviceClaim {
    let spec = BlockDeviceClaimSpec {
        block_device_name: device.name.clone(),
        host_name: pool.spec.host_name.clone(),
        device_type: String::from(if sparse { "sparse" } else { "blockdevice" }),
    };
    let mut claim = BlockDeviceClaim::new("", spec);
    // The name is derived from the device, so only the first pool to create the claim gets the
    // device.
    claim.metadata =
        metadata(options, &format!("bdc-{}", device.name), [(labels::CSTOR_POOL, pool.name_any().as_str())]);
    claim.metadata.owner_references = Some(vec![owner_reference(pool)]);
    claim.metadata.finalizers = Some(vec![labels::DEVICE_CLAIM_FINALIZER.to_owned()]);
    claim
}

fn pool_labels(pool: &CStorPool) -> [(&'static str, String); 4] {
    [
        (labels::APP, String::from("cstor-pool")),
        (labels::CSTOR_POOL, pool.name_any()),
        (labels::STORAGE_POOL_CLAIM, pool.labels().get(labels::STORAGE_POOL_CLAIM).cloned().unwrap_or_default()),
        ("openebs.io/cstor-pool-uid", pool.uid().unwrap_or_default()),
    ]
}

fn meta(options: &Options, pool: &CStorPool) -> ObjectMeta {
    let labels = pool_labels(pool);
    owned_by(metadata(options, &pool.name_any(), labels.each_ref().map(|(key, value)| (*key, value.as_str()))), pool)
}

/// The Service that gives the pool a stable address across pod restarts.
pub fn service(options: &Options, pool: &CStorPool) -> Service {
    let spec = ServiceSpec {
        ports: Some(vec![service_port(GRPC_PORT_NAME, labels::POOL_PORT)]),
        selector: Some(text_map([(labels::APP, "cstor-pool"), (labels::CSTOR_POOL, &pool.name_any())])),
        // A pool that fails its readiness probe must stay reachable; its peers do their own failure
        // detection.
        publish_not_ready_addresses: Some(true),
        ..ServiceSpec::default()
    };
    let metadata = ObjectMeta { name: Some(service_name(&pool.name_any())), ..meta(options, pool) };
    Service { metadata, spec: Some(spec), ..Service::default() }
}

/// Makes the Service follow the port of whichever pod runs, on the host network or off it.
pub(super) fn target_port_by_name(service: &mut Service) {
    for port in service.spec.iter_mut().flat_map(|spec| spec.ports.iter_mut().flatten()) {
        port.target_port = Some(IntOrString::String(GRPC_PORT_NAME.to_owned()));
    }
}

fn host_path(name: &str, path: &str, kind: &str) -> Volume {
    Volume {
        name: name.to_owned(),
        host_path: Some(HostPathVolumeSource { path: path.to_owned(), type_: Some(kind.to_owned()) }),
        ..Volume::default()
    }
}

fn mount(name: &str, path: &str, read_only: bool) -> VolumeMount {
    VolumeMount {
        name: name.to_owned(),
        mount_path: path.to_owned(),
        read_only: Some(read_only),
        ..VolumeMount::default()
    }
}

fn cache_bytes(settings: &PoolSettings) -> u64 {
    let limits = settings.resources.as_ref().and_then(|resources| resources.limits.as_ref());
    let memory = limits.and_then(|limits| limits.get("memory")).and_then(|limit| quantity::parse_bytes(&limit.0).ok());
    memory.map_or(DEFAULT_CACHE, |bytes| bytes / CACHE_DIVISOR)
}

fn priority_class(pool: &CStorPool) -> Option<String> {
    Config::parse(pool.annotations().get(labels::CONFIG)?).ok()?.text(PRIORITY_CLASS)
}

/// The flags for the rate limits that the pool's settings have.
pub(crate) fn rate_flags(pool: &CStorPool) -> Result<Vec<String>, ballast_api::k8s::config::ConfigError> {
    let config = Config::parse(pool.annotations().get(labels::CONFIG).map_or("", String::as_str))?;
    let mut flags = Vec::new();
    for (flag, name, least) in RATES {
        match config.number(name, least, 100_000)? {
            Some(0) => flags.extend([flag, "0"].map(String::from)),
            Some(rate) => flags.extend([String::from(flag), format!("{rate}Mi")]),
            None => {}
        }
    }
    Ok(flags)
}

/// The pool's Deployment. Only pools on real disks are privileged, because an unprivileged
/// container cannot access block devices.
pub fn deployment(options: &Options, settings: &PoolSettings, pool: &CStorPool, sparse: bool) -> Deployment {
    deployment_with_ports(options, settings, pool, sparse, (labels::POOL_PORT, labels::METRICS_PORT))
}

/// Like [`deployment`], on the host network, where the pool can reach the storage network `subnet`.
pub(super) fn host_deployment(
    options: &Options,
    settings: &PoolSettings,
    pool: &CStorPool,
    sparse: bool,
    (subnet, port): (Subnet, u16),
) -> Deployment {
    let mut deployment = deployment_with_ports(options, settings, pool, sparse, (port, port + 1));
    crate::host_ports::record(&mut deployment, port);
    let pod = deployment.spec.template.spec.get_or_insert_default();
    pod.host_network = Some(true);
    for container in &mut pod.containers {
        container.env.get_or_insert_default().push(env("BALLAST_STORAGE_NETWORK", &subnet.to_string()));
        // Set here rather than defaulted, so that the operator owns the field and a later apply removes it.
        for declared in container.ports.iter_mut().flatten() {
            declared.host_port = Some(declared.container_port);
        }
    }
    deployment
}

fn deployment_with_ports(
    options: &Options,
    settings: &PoolSettings,
    pool: &CStorPool,
    sparse: bool,
    (port, metrics_port): (u16, u16),
) -> Deployment {
    let name = pool.name_any();
    let paths = &pool.spec.disks.disk_list;
    let sparse_dir = settings.sparse_dir.as_ref().unwrap_or(&options.sparse_dir);
    let mut args: Vec<String> = ["pool", "serve", "--create", "--name", &name].map(String::from).to_vec();
    for path in paths {
        args.extend([String::from("--device"), path.clone()]);
    }
    if mirrors::legs_per_mirror(&pool.spec) > 1 {
        args.extend([String::from("--sides"), mirrors::legs_per_mirror(&pool.spec).to_string()]);
        for old in mirrors::leaving(&pool.spec) {
            args.extend([String::from("--leaving"), old.device_id.clone()]);
        }
        args.extend(mirrors::has_lost_legs_annotation(pool).then(|| String::from("--lost-sides")));
    }
    args.extend([String::from("--listen"), format!("[::]:{port}")]);
    args.extend([String::from("--peers"), format!("{PEERS_DIR}/{PEERS_FILE}")]);
    args.extend([String::from("--cache"), cache_bytes(settings).to_string()]);
    args.extend(rate_flags(pool).unwrap_or_default());
    // In old manifests, 0 selects the default.
    if let Some(percent) = pool.spec.pool_spec.ro_threshold_limit.filter(|percent| (1..=100).contains(percent)) {
        args.extend([String::from("--read-only-percent"), percent.to_string()]);
    }
    let data =
        if sparse { host_path("sparse", sparse_dir, "Directory") } else { host_path("dev", "/dev", "Directory") };
    let data_mount = if sparse { mount("sparse", sparse_dir, false) } else { mount("dev", "/dev", false) };
    let config_map = |name: &str, source: &str| Volume {
        name: name.to_owned(),
        config_map: Some(ConfigMapVolumeSource {
            name: source.to_owned(),
            optional: Some(true),
            ..ConfigMapVolumeSource::default()
        }),
        ..Volume::default()
    };
    let security = if sparse {
        // Enforcing SELinux denies the default container type access to a hostPath.
        let se_linux = SELinuxOptions { type_: Some(String::from("spc_t")), ..SELinuxOptions::default() };
        SecurityContext { se_linux_options: Some(se_linux), ..unprivileged(0) }
    } else {
        SecurityContext { run_as_user: Some(0), privileged: Some(true), ..SecurityContext::default() }
    };
    let container = Container {
        name: String::from("cstor-pool"),
        image: Some(options.image.clone()),
        image_pull_policy: Some(options.image_pull_policy.clone()),
        args: Some(args),
        env: Some(vec![
            env("RUST_LOG", "info"),
            // Otherwise glibc keeps free memory per thread, which costs a third more memory for
            // large maps (docs/reference/performance.md).
            env("MALLOC_ARENA_MAX", "2"),
            // An environment variable, because an older image would reject an unknown flag.
            env("BALLAST_METRICS", &format!("[::]:{metrics_port}")),
            env(STAMPS_VARIABLE, STAMPS_DIR),
        ]),
        ports: Some(vec![container_port(GRPC_PORT_NAME, port), container_port("exporter", metrics_port)]),
        resources: Some(with_requests(settings.resources.as_ref(), REQUESTS)),
        startup_probe: Some(grpc_probe(port, "", 1, STARTUP_TIMEOUT_S)),
        liveness_probe: Some(grpc_probe(port, "", 10, 6)),
        readiness_probe: Some(grpc_probe(port, "", 5, 3)),
        security_context: Some(security),
        volume_mounts: Some(vec![data_mount, mount("peers", PEERS_DIR, true), mount("stamps", STAMPS_DIR, true)]),
        ..Container::default()
    };
    // Node affinity instead of nodeName: a cordoned node keeps its running pool, and the pod stays
    // pending if the node is deleted.
    let on_host = NodeSelectorRequirement {
        key: labels::HOSTNAME.to_owned(),
        operator: String::from("In"),
        values: Some(vec![pool.spec.host_name.clone()]),
    };
    let term = NodeSelectorTerm { match_expressions: Some(vec![on_host]), match_fields: None };
    let affinity = Affinity {
        node_affinity: Some(NodeAffinity {
            required_during_scheduling_ignored_during_execution: Some(NodeSelector { node_selector_terms: vec![term] }),
            preferred_during_scheduling_ignored_during_execution: None,
        }),
        ..Affinity::default()
    };
    let base_labels = pool_labels(pool);
    let pod = PodSpec {
        affinity: Some(affinity),
        automount_service_account_token: Some(false),
        containers: vec![container],
        enable_service_links: Some(false),
        priority_class_name: priority_class(pool).or_else(|| options.priority_class.clone()),
        service_account_name: options.service_account.clone(),
        termination_grace_period_seconds: Some(30),
        tolerations: Some(settings.tolerations.clone()).filter(|list| !list.is_empty()),
        volumes: Some(vec![data, config_map("peers", PEERS), config_map("stamps", STAMPS)]),
        ..PodSpec::default()
    };
    let mut pod_labels = text_map(base_labels.each_ref().map(|(key, value)| (*key, value.as_str())));
    if let Some(cluster) = pool.labels().get(labels::POOL_CLUSTER) {
        pod_labels.extend(text_map([(labels::POOL_CLUSTER, cluster), (labels::POOL_INSTANCE, &name)]));
    }
    Deployment {
        metadata: meta(options, pool),
        spec: DeploymentSpec {
            replicas: Some(1),
            selector: LabelSelector {
                match_labels: Some(text_map([(labels::APP, "cstor-pool"), (labels::CSTOR_POOL, &name)])),
                match_expressions: None,
            },
            // A pool can be open in only one process.
            strategy: Some(DeploymentStrategy { type_: Some(String::from("Recreate")), rolling_update: None }),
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
    use ballast_api::k8s::claim::StoragePoolClaimSpec;

    use super::*;

    #[test]
    fn rate_settings_become_flags() {
        let flags = |name: &str, value: &str| {
            let mut pool = CStorPool::new("pool", Default::default());
            pool.annotations_mut().insert(labels::CONFIG.to_owned(), format!("- name: {name}\n  value: '{value}'\n"));
            rate_flags(&pool).map(|flags| flags.join(" ")).ok()
        };
        assert_eq!(flags("DefragMiBPerSecond", "0").as_deref(), Some("--defrag-rate 0"));
        assert_eq!(flags("DefragMiBPerSecond", "8").as_deref(), Some("--defrag-rate 8Mi"));
        assert_eq!(flags("RebuildMiBPerSecond", "8").as_deref(), Some("--rebuild-rate 8Mi"));
        assert_eq!(flags("RebuildMiBPerSecond", "0"), None);
        assert_eq!(flags("ScrubMiBPerSecond", "200").as_deref(), Some("--scrub-rate 200Mi"));
    }

    #[test]
    fn every_claim_name_gives_a_valid_service_name() {
        for claim in ["ssd.fast", "3par", &"x".repeat(63), &format!("{}.y", "x".repeat(57))] {
            let pool = pool_name(&StoragePoolClaim::new(claim, StoragePoolClaimSpec::default()), "node", 0);
            let service = service_name(&pool);
            assert!(pool.len() <= 63 && !pool.contains(".-"), "{pool}");
            assert!(
                service.len() <= 63 && !service.contains('.') && service.starts_with(char::is_alphabetic),
                "{service}"
            );
        }
        assert_eq!(service_name("cstor-pool-ab12"), "cstor-pool-ab12");
        assert_ne!(service_name("a.b-ab12"), service_name("a-b-ab12"));
    }
}
