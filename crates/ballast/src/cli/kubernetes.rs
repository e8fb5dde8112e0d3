//! Arguments of the commands that run in or against a Kubernetes cluster.

use std::path::PathBuf;

use ballast_operator::options::{FailoverOptions, ShareOptions, StorageNetworkOptions, TlsOptions};
use ballast_rpc::{Endpoint, Subnet};
use clap::{Args, Subcommand};

use super::MetricsArg;
use crate::output::Format;

#[derive(Debug, Subcommand)]
pub(crate) enum KubernetesCommand {
    /// Inspect and manage a Kubernetes installation; the same as `kubectl ballast`
    Kubectl(super::kubectl::KubectlArgs),
    /// Run the Kubernetes operator, which manages pools and volumes
    Operator(Box<OperatorArgs>),
    /// Run the Kubernetes provisioner, which creates volumes for PersistentVolumeClaims
    Provisioner(ProvisionerArgs),
    /// Run the Kubernetes CSI driver
    #[command(subcommand)]
    Csi(CsiCommand),
    /// Run the node disk manager, which reports this node's disks to Kubernetes
    Ndm(NdmArgs),
    /// Run one backup or restore on Kubernetes (started by the operator)
    #[command(hide = true)]
    BackupJob(super::backup_job::BackupJobArgs),
    /// Move the data of one volume (started by `kubectl ballast import` and `export`)
    #[command(hide = true)]
    Mover(super::mover::MoverArgs),
    /// Export one shared volume over NFS (started by the operator)
    #[command(hide = true)]
    NfsServer(NfsServerArgs),
    /// Wait for a signal, in a pod that holds back a drain (started by the operator)
    #[command(hide = true)]
    DrainGuard,
    /// Print or install the CustomResourceDefinitions (CRDs)
    Crds(CrdsArgs),
    /// Check each component of a Kubernetes installation (used by `helm test`)
    Check(CheckArgs),
    /// Fail if volumes or pools still exist (the pre-delete hook)
    UninstallCheck(UninstallArgs),
    /// Delete leftover objects if no volumes or pools exist (the post-delete hook)
    UninstallClean(UninstallArgs),
}

#[derive(Debug, Args)]
pub(crate) struct NfsServerArgs {
    /// Namespace of the CStorVolume
    #[arg(long)]
    pub(crate) namespace: String,
    /// Name of the CStorVolume
    #[arg(long)]
    pub(crate) volume: String,
    /// UID of the CStorVolume
    #[arg(long)]
    pub(crate) uid: ballast_api::VolumeId,
}

#[derive(Debug, Args)]
pub(crate) struct OperatorArgs {
    /// Namespace of pools, targets and volumes
    #[arg(long, env = "NAMESPACE", default_value = "openebs")]
    pub(crate) namespace: String,
    /// Image for pool and target pods; use the operator's own image
    #[arg(long, env = "BALLAST_IMAGE")]
    pub(crate) image: String,
    /// Pull policy for that image
    #[arg(long, env = "BALLAST_IMAGE_PULL_POLICY", default_value = "IfNotPresent",
        value_parser = ["Always", "IfNotPresent", "Never"])]
    pub(crate) image_pull_policy: String,
    /// Directory for sparse files on the nodes
    #[arg(long, env = "BALLAST_SPARSE_DIR", default_value = "/var/openebs/sparse", value_name = "DIR")]
    pub(crate) sparse_dir: String,
    /// How long a pool may be unreachable before its replicas are rebuilt elsewhere
    #[arg(long, env = "BALLAST_REPLICA_GRACE_PERIOD", default_value_t = 300, value_name = "SECONDS",
        value_parser = clap::value_parser!(u64).range(15..))]
    pub(crate) replica_grace_period: u64,
    /// Stop the target of a CSI volume that has been detached for this long; 0 keeps all targets running
    #[arg(long, value_name = "SECONDS", default_value_t = 0)]
    pub(crate) idle_target_timeout: u64,
    /// ServiceAccount of pool and target pods, which need no API access
    #[arg(long, env = "BALLAST_POOL_SERVICE_ACCOUNT", value_name = "NAME")]
    pub(crate) pool_service_account: Option<String>,
    /// PriorityClass of pool and target pods
    #[arg(long, env = "BALLAST_PRIORITY_CLASS", value_name = "NAME")]
    pub(crate) priority_class: Option<String>,
    /// Stop growing sparse pools while less than this percentage of their file system is free
    #[arg(long, value_name = "PERCENT", default_value_t = 0, value_parser = clap::value_parser!(u8).range(0..=90))]
    pub(crate) sparse_keep_free_percent: u8,
    /// Restart the pods of a dead node elsewhere; `auto` does so in a new installation, but not
    /// after an upgrade
    #[arg(long, value_name = "WHEN", default_value = "false", value_parser = ["auto", "true", "false"])]
    pub(crate) pod_failover: String,
    /// How late a kubelet may be with its Lease before its node's sessions are probed
    #[arg(long, value_name = "SECONDS", default_value_t = FailoverOptions::default().grace.as_secs(),
        value_parser = clap::value_parser!(u64).range(2..=3600))]
    pub(crate) pod_failover_grace: u64,
    /// Assume that drained nodes never return, and empty their pools first; `auto` does so for the
    /// nodes of managed node groups
    #[arg(long, value_name = "WHEN", default_value = "auto", value_parser = ["auto", "true", "false"])]
    pub(crate) ephemeral_nodes: String,
    /// Move replicas and leaders to restore placement rules and to even out the pools
    #[arg(long)]
    pub(crate) rebalance: bool,
    /// Limit the total size of a pool's replicas to this percentage of its capacity; 0 sets no limit
    #[arg(long, value_name = "PERCENT", default_value_t = 0)]
    pub(crate) over_provisioning_percent: u32,
    /// Run NFS servers for shared file volumes, with these pod settings: image, serviceAccount, and
    /// optionally nodeSelector, tolerations and resources
    #[arg(long, value_name = "JSON")]
    pub(crate) nfs_servers: Option<ShareOptions>,
    /// Replicate over this subnet of the nodes. It turns mutual TLS on, and moves pools to the host network
    #[arg(long, value_name = "CIDR")]
    pub(crate) storage_network: Option<Subnet>,
    /// With --storage-network: the first host port. Each pool on a node takes two
    #[arg(long, value_name = "PORT", default_value_t = StorageNetworkOptions::FIRST_PORT,
        value_parser = clap::value_parser!(u16).range(1024..=65000))]
    pub(crate) storage_network_port: u16,
    #[command(flatten)]
    pub(crate) tls: TlsArgs,
    #[command(flatten)]
    pub(crate) metrics: MetricsArg,
    /// Unique name of this process, used in the Lease and in events
    #[arg(long, env = "POD_NAME", default_value_t = process_name(), value_name = "NAME")]
    pub(crate) identity: String,
}

#[derive(Debug, Args)]
pub(crate) struct ProvisionerArgs {
    /// Namespace of the volumes; must match the operator's
    #[arg(long, env = "NAMESPACE", default_value = "openebs")]
    pub(crate) namespace: String,
    /// Handle StorageClasses with this provisioner name
    #[arg(long, default_value = "openebs.io/provisioner-iscsi", value_name = "NAME")]
    pub(crate) provisioner: String,
    #[command(flatten)]
    pub(crate) metrics: MetricsArg,
    /// Unique name of this process, used in the Lease and in events
    #[arg(long, env = "POD_NAME", default_value_t = process_name(), value_name = "NAME")]
    pub(crate) identity: String,
}

#[derive(Debug, Args)]
pub(crate) struct NdmArgs {
    #[command(flatten)]
    pub(crate) options: ballast_ndm::Options,
    #[command(flatten)]
    pub(crate) metrics: MetricsArg,
    /// Print the device report and exit; needs no cluster and changes nothing
    #[arg(long)]
    pub(crate) once: bool,
    /// Output format for --once
    #[arg(long, short, value_enum, default_value = "table", requires = "once")]
    pub(crate) output: Format,
}

/// A unique identity. Two processes with the same Lease identity would both act as the leader.
fn process_name() -> String {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    format!("{}-{}", host.trim(), std::process::id())
}

#[derive(Debug, Args)]
pub(crate) struct CheckArgs {
    /// Namespace that Ballast is installed in
    #[arg(long, env = "NAMESPACE", default_value = "openebs", value_name = "NAMESPACE")]
    pub(crate) namespace: String,
    /// Components to skip because they are not installed
    #[arg(long, value_name = "PART", value_delimiter = ',')]
    pub(crate) without: Vec<Part>,
}

/// An optional component.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Part {
    Ndm,
    Provisioner,
    Csi,
}

#[derive(Debug, Args)]
pub(crate) struct CrdsArgs {
    /// Write one file per CRD to this directory
    #[arg(long, value_name = "DIR", conflicts_with = "apply")]
    pub(crate) dir: Option<PathBuf>,
    /// Install or update the CRDs in the cluster
    #[arg(long)]
    pub(crate) apply: bool,
    /// Also replace CRDs that Ballast did not create; their objects are kept
    #[arg(long, requires = "apply")]
    pub(crate) take_over: bool,
}

#[derive(Debug, Args)]
pub(crate) struct UninstallArgs {
    /// Namespace that Ballast is installed in
    #[arg(long, env = "NAMESPACE", default_value = "openebs", value_name = "NAMESPACE")]
    pub(crate) namespace: String,
}

#[derive(Debug, Subcommand)]
pub(crate) enum CsiCommand {
    /// Serve the controller service to the CSI sidecars
    Controller(CsiArgs),
    /// Serve the node service to the kubelet
    Node(CsiNodeArgs),
    /// Keep the working directory's file system frozen for a bounded time; the node plugin runs this
    #[command(hide = true)]
    FreezeGuard {
        /// The file system's block device
        device: std::path::PathBuf,
    },
}

#[derive(Debug, Args)]
pub(crate) struct CsiArgs {
    /// Socket to serve CSI on
    #[arg(long, env = "CSI_ENDPOINT", default_value = "unix:/csi/csi.sock")]
    pub(crate) endpoint: Endpoint,
    /// Namespace that Ballast is installed in
    #[arg(long, env = "NAMESPACE", default_value = "openebs")]
    pub(crate) namespace: String,
    #[command(flatten)]
    pub(crate) metrics: MetricsArg,
}

#[derive(Debug, Args)]
pub(crate) struct CsiNodeArgs {
    #[command(flatten)]
    pub(crate) common: CsiArgs,
    /// Name of this node in Kubernetes
    #[arg(long, env = "NODE_NAME", value_name = "NAME")]
    pub(crate) node_name: String,
    /// The kubelet's root directory, mounted at the same path as on the host
    #[arg(long, default_value = "/var/lib/kubelet", value_name = "DIR")]
    pub(crate) kubelet_dir: PathBuf,
    /// Where the host's root file system is mounted
    #[arg(long, default_value = "/host", value_name = "DIR")]
    pub(crate) host_root: PathBuf,
    /// Address to serve gRPC health checks on
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub(crate) health_listen: Option<Endpoint>,
}

#[derive(Debug, Args)]
pub(crate) struct TlsArgs {
    /// Manage certificates for mutual TLS; `auto` enables TLS in a new installation and leaves an
    /// existing one unchanged
    #[arg(long, value_name = "WHEN", value_parser = ["auto", "true", "false"])]
    pub(crate) tls: Option<String>,
    /// Sign with the CA in this Secret (tls.crt, tls.key) instead of creating one
    #[arg(long, value_name = "NAME", requires = "tls")]
    pub(crate) tls_ca_secret: Option<String>,
    /// Certificate lifetime; certificates are renewed after a third of it
    #[arg(long, value_name = "SECONDS", default_value_t = TlsOptions::default().lifetime.as_secs(),
        value_parser = clap::value_parser!(u64).range(60..=315_360_000))]
    pub(crate) tls_lifetime: u64,
    /// Maximum time that a kubelet takes to update a mounted Secret
    #[arg(long, value_name = "SECONDS", default_value_t = TlsOptions::default().propagation.as_secs(),
        value_parser = clap::value_parser!(u64).range(15..=86_400))]
    pub(crate) tls_propagation: u64,
}
