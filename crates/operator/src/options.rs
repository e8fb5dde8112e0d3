//! Operator settings.

use std::collections::BTreeMap;
use std::time::Duration;

use ballast_rpc::Subnet;
use k8s_openapi::api::core::v1::{ResourceRequirements, SELinuxOptions, Toleration};
use serde::Deserialize;

/// Operator-wide settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The namespace of pool pods, target pods and the volumes' objects.
    pub namespace: String,
    /// The container image of pool and target pods.
    pub image: String,
    /// The pull policy for `image`: "IfNotPresent", "Always" or "Never".
    pub image_pull_policy: String,
    /// ServiceAccount of pool and target pods, which need no access to the API.
    pub service_account: Option<String>,
    /// PriorityClass of pool and target pods.
    pub priority_class: Option<String>,
    /// Directory of sparse files on the nodes.
    pub sparse_dir: String,
    /// How long a pool may be unresponsive before its replicas are rebuilt in other pools.
    pub replica_grace_period: Duration,
    /// The name of this operator instance in Leases and events.
    pub identity: String,
}

/// Optional behaviour; everything is off by default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Features {
    /// Manages certificates for mutual TLS. Needs access to Secrets in the operator's namespace.
    pub tls: Option<TlsOptions>,
    /// Takes effect only while mutual TLS is required, because network policies do not cover the host network.
    pub storage_network: Option<StorageNetworkOptions>,
    /// Sparse pools stop growing when less than this percentage of their file system is free.
    pub sparse_keep_free_percent: u8,
    /// Restarts the pods of a dead node elsewhere. Needs the right to delete pods and to change nodes.
    pub pod_failover: Option<FailoverOptions>,
    /// Moves replicas and leaders to restore placement rules and to even out the pools.
    pub rebalance: bool,
    /// The limit of the total size of a pool's replicas, in percent of its capacity. 0 means no limit.
    pub over_provisioning_percent: u32,
    /// Runs the NFS servers of shared volumes. Needs the right to create and delete PersistentVolumes.
    pub shares: Option<ShareOptions>,
    /// Whether drained nodes lose their disks, so that their pools must be emptied. `Auto` follows the
    /// labels of managed node groups.
    pub ephemeral_nodes: Option<Wanted>,
    /// How often a healthy volume is checked while nothing changes. By default that follows the number of volumes.
    pub dormant_period: Option<Duration>,
    /// Stops the target of a CSI volume that has been detached for this long.
    pub idle_target_timeout: Option<Duration>,
}

/// Settings for the pods of NFS servers. They are parsed from JSON.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub struct ShareOptions {
    /// The image with nfs-ganesha.
    pub image: String,
    /// A ServiceAccount that may watch CStorVolumes.
    pub service_account: String,
    /// Selects nodes that run the CSI node plugin.
    #[serde(default)]
    pub node_selector: BTreeMap<String, String>,
    /// Additional tolerations.
    #[serde(default)]
    pub tolerations: Vec<Toleration>,
    /// Replaces the default requests.
    #[serde(default)]
    pub resources: Option<ResourceRequirements>,
    /// A fixed label lets the container runtime skip relabelling the volume.
    #[serde(default)]
    pub se_linux_options: Option<SELinuxOptions>,
}

// Kubernetes' types lack `Eq`, although these have no floating-point field.
impl Eq for ShareOptions {}

impl std::str::FromStr for ShareOptions {
    type Err = serde_json::Error;

    fn from_str(json: &str) -> Result<Self, Self::Err> {
        serde_json::from_str(json)
    }
}

/// Settings for replication over a subnet of the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StorageNetworkOptions {
    /// Each pool finds its node's address in it.
    pub subnet: Subnet,
    /// The lowest host port. Each pool on a node takes two.
    pub first_port: u16,
}

impl StorageNetworkOptions {
    /// The default for [`Self::first_port`].
    pub const FIRST_PORT: u16 = ballast_api::k8s::labels::POOL_PORT;

    /// `first_port` must be at least 1024, because pools on sparse files have no capabilities.
    pub fn new(subnet: Subnet, first_port: u16) -> Self {
        Self { subnet, first_port }
    }
}

/// Settings for pod failover.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FailoverOptions {
    /// Whether to use it.
    pub wanted: Wanted,
    /// How late a kubelet may be with the renewal of its Lease.
    pub grace: Duration,
}

impl Default for FailoverOptions {
    fn default() -> Self {
        Self { wanted: Wanted::Auto, grace: Duration::from_secs(5) }
    }
}

/// Whether the cluster should use a feature such as mutual TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wanted {
    /// On in a new install; unchanged in an existing one.
    Auto,
    /// On, after a rolling restart if need be.
    On,
    /// Off, after a rolling restart if need be.
    Off,
}

/// Settings for mutual TLS.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TlsOptions {
    /// Whether to use it.
    pub wanted: Wanted,
    /// A Secret with a CA's `tls.crt` and `tls.key`. Without one the operator creates a CA.
    pub ca_secret: Option<String>,
    /// How long a certificate is valid. Must be at least four times `propagation`.
    pub lifetime: Duration,
    /// The longest that a kubelet takes to update a mounted Secret.
    pub propagation: Duration,
}

impl Default for TlsOptions {
    fn default() -> Self {
        Self {
            wanted: Wanted::Auto,
            ca_secret: None,
            lifetime: Duration::from_secs(90 * 86_400),
            propagation: Duration::from_secs(180),
        }
    }
}
