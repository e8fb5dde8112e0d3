//! Arguments of the commands that run in or against a Kubernetes cluster.

use std::path::PathBuf;

use ballast_operator::tls::TlsOptions;
use ballast_rpc::Endpoint;
use clap::{Args, Subcommand};

use crate::output::Format;

#[derive(Debug, Args)]
pub(crate) struct OperatorArgs {
    /// Namespace of pools, targets and volumes
    #[arg(long, env = "NAMESPACE", default_value = "openebs")]
    pub(crate) namespace: String,
    /// Image of the pods that are made: the one that this process runs from
    #[arg(long, env = "BALLAST_IMAGE")]
    pub(crate) image: String,
    /// When that image is pulled
    #[arg(long, env = "BALLAST_IMAGE_PULL_POLICY", default_value = "IfNotPresent",
        value_parser = ["Always", "IfNotPresent", "Never"])]
    pub(crate) image_pull_policy: String,
    /// Directory of the sparse files on the nodes
    #[arg(long, env = "BALLAST_SPARSE_DIR", default_value = "/var/openebs/sparse", value_name = "DIR")]
    pub(crate) sparse_dir: String,
    /// Seconds that a pool may be away before its replicas are made anew elsewhere
    #[arg(long, env = "BALLAST_REPLICA_GRACE_PERIOD", default_value_t = 300, value_name = "SECONDS",
        value_parser = clap::value_parser!(u64).range(15..))]
    pub(crate) replica_grace_period: u64,
    /// ServiceAccount of pool and target pods; they use no API
    #[arg(long, env = "BALLAST_POOL_SERVICE_ACCOUNT", value_name = "NAME")]
    pub(crate) pool_service_account: Option<String>,
    /// PriorityClass of pool and target pods
    #[arg(long, env = "BALLAST_PRIORITY_CLASS", value_name = "NAME")]
    pub(crate) priority_class: Option<String>,
    /// Sparse pools stop growing while less than this share of their file system is free
    #[arg(long, value_name = "PERCENT", default_value_t = 0, value_parser = clap::value_parser!(u8).range(0..=90))]
    pub(crate) sparse_keep_free_percent: u8,
    #[command(flatten)]
    pub(crate) tls: TlsArgs,
    /// Name of this process in the Lease and in events; no two processes may have the same
    #[arg(long, env = "POD_NAME", default_value_t = process_name(), value_name = "NAME")]
    pub(crate) identity: String,
}

#[derive(Debug, Args)]
pub(crate) struct ProvisionerArgs {
    /// Namespace of the volumes: the operator's
    #[arg(long, env = "NAMESPACE", default_value = "openebs")]
    pub(crate) namespace: String,
    /// Classes with this provisioner are served
    #[arg(long, default_value = "openebs.io/provisioner-iscsi", value_name = "NAME")]
    pub(crate) provisioner: String,
    /// Name of this process in the Lease and in events; no two processes may have the same
    #[arg(long, env = "POD_NAME", default_value_t = process_name(), value_name = "NAME")]
    pub(crate) identity: String,
}

#[derive(Debug, Args)]
pub(crate) struct NdmArgs {
    #[command(flatten)]
    pub(crate) options: ballast_ndm::Options,
    /// Only print what would be reported; needs no cluster and changes nothing
    #[arg(long)]
    pub(crate) once: bool,
    /// With --once: for people or for scripts
    #[arg(long, short, value_enum, default_value = "table", requires = "once")]
    pub(crate) output: Format,
}

/// A name that no other process has: two that hold a Lease under one name would both lead.
fn process_name() -> String {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    format!("{}-{}", host.trim(), std::process::id())
}

#[derive(Debug, Args)]
pub(crate) struct CheckArgs {
    /// The namespace of the installation
    #[arg(long, env = "NAMESPACE", default_value = "openebs", value_name = "NAMESPACE")]
    pub(crate) namespace: String,
    /// Parts that this installation has not
    #[arg(long, value_name = "PART", value_delimiter = ',')]
    pub(crate) without: Vec<Part>,
}

/// A part that an installation may do without.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Part {
    Ndm,
    Provisioner,
    Csi,
}

#[derive(Debug, Args)]
pub(crate) struct CrdsArgs {
    /// Write one file for each kind into this directory
    #[arg(long, value_name = "DIR", conflicts_with = "apply")]
    pub(crate) dir: Option<PathBuf>,
    /// Install them in the cluster, or bring those that are there up to date
    #[arg(long)]
    pub(crate) apply: bool,
    /// Also replace definitions that Ballast did not make; their objects stay
    #[arg(long, requires = "apply")]
    pub(crate) take_over: bool,
}

#[derive(Debug, Args)]
pub(crate) struct UninstallArgs {
    /// The namespace of the installation
    #[arg(long, env = "NAMESPACE", default_value = "openebs", value_name = "NAMESPACE")]
    pub(crate) namespace: String,
}

#[derive(Debug, Subcommand)]
pub(crate) enum CsiCommand {
    /// Serve the controller service to the CSI sidecars
    Controller(CsiArgs),
    /// Serve the node service to the kubelet
    Node(CsiNodeArgs),
}

#[derive(Debug, Args)]
pub(crate) struct CsiArgs {
    /// Socket to serve CSI on
    #[arg(long, env = "CSI_ENDPOINT", default_value = "unix:/csi/csi.sock")]
    pub(crate) endpoint: Endpoint,
    /// Namespace that Ballast is installed in
    #[arg(long, env = "NAMESPACE", default_value = "openebs")]
    pub(crate) namespace: String,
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
    /// Manage certificates for mutual TLS. `auto` enables it in a new install and leaves an existing one as it is
    #[arg(long, value_name = "WHEN", value_parser = ["auto", "true", "false"])]
    pub(crate) tls: Option<String>,
    /// Sign with the CA in this Secret (tls.crt, tls.key) instead of creating one
    #[arg(long, value_name = "NAME", requires = "tls")]
    pub(crate) tls_ca_secret: Option<String>,
    /// Lifetime of a certificate; it is renewed after a third of that
    #[arg(long, value_name = "SECONDS", default_value_t = TlsOptions::default().lifetime.as_secs(),
        value_parser = clap::value_parser!(u64).range(60..=315_360_000))]
    pub(crate) tls_lifetime: u64,
    /// The longest that a kubelet takes to update a mounted Secret
    #[arg(long, value_name = "SECONDS", default_value_t = TlsOptions::default().propagation.as_secs(),
        value_parser = clap::value_parser!(u64).range(15..=86_400))]
    pub(crate) tls_propagation: u64,
}
