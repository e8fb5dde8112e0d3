//! The plugin's arguments. Doc comments are the `--help` text.

use std::path::PathBuf;

use ballast_overview::command::Flags;
use clap::{Args, Subcommand, ValueEnum};

use crate::values::{namespace, seconds};

/// Flags that every command accepts.
#[derive(Clone, Debug, Args)]
#[non_exhaustive]
pub struct Options {
    /// Path to the kubeconfig file [default: $KUBECONFIG, or ~/.kube/config]
    #[arg(long, global = true, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    /// Context of the kubeconfig to use
    #[arg(long, global = true, value_name = "NAME")]
    pub context: Option<String>,
    /// Namespace of the PVCs [default: that of the context]
    #[arg(long, short, global = true, value_parser = namespace)]
    pub namespace: Option<String>,
    /// Show the PVCs of all namespaces; overrides --namespace
    #[arg(long, short = 'A', global = true)]
    pub all_namespaces: bool,
    /// Namespace that Ballast is installed in [default: that of its operator]
    #[arg(long, global = true, env = "BALLAST_NAMESPACE", value_name = "NAMESPACE", value_parser = namespace)]
    pub ballast_namespace: Option<String>,
    /// Time limit of each API request, such as 30s or 2m
    #[arg(long, global = true, default_value = "20s", value_name = "DURATION", value_parser = seconds)]
    pub request_timeout: u64,
    /// Output format
    #[arg(long, short, global = true, value_enum, default_value = "table")]
    pub output: Format,
}

impl Options {
    /// What a suggested command needs to reach the same cluster.
    pub(crate) fn cluster_flags(&self) -> Flags {
        let kubeconfig = self.kubeconfig.as_ref().map(|path| path.to_string_lossy());
        Flags::new(kubeconfig.as_deref(), self.context.as_deref(), None)
    }
}

/// The values of `--output`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[non_exhaustive]
pub enum Format {
    /// Human-readable tables
    Table,
    /// JSON with stable field names
    Json,
}

/// What to show.
#[derive(Clone, Debug, Subcommand)]
#[non_exhaustive]
pub enum Command {
    /// Show the health of the installation, and what is wrong
    Status,
    /// List volumes by PVC name
    #[command(aliases = ["volume", "pvc"])]
    Volumes {
        /// Only the volume of this PVC or PersistentVolume
        name: Option<String>,
    },
    /// List pools and their space
    #[command(alias = "pool")]
    Pools,
    /// List the nodes' disks, and why one is not usable
    #[command(alias = "disk")]
    Disks {
        /// Only the disks of this node
        #[arg(long)]
        node: Option<String>,
    },
    /// List snapshots
    #[command(alias = "snapshot")]
    Snapshots {
        /// Only those of this PVC or PersistentVolume
        name: Option<String>,
    },
    /// List backups
    #[command(alias = "backup")]
    Backups {
        /// Only those of this PVC
        name: Option<String>,
    },
    /// Explain the state of a volume or pool: cause, ETA and next step
    #[command(subcommand, visible_alias = "show")]
    Describe(Subject),
    /// Show the IOPS, throughput and latency of volumes, busiest first
    Top {
        /// Time to measure for, such as 5s
        #[arg(long, default_value = "2s", value_name = "DURATION", value_parser = seconds)]
        interval: u64,
        /// Repeat until interrupted
        #[arg(long, short)]
        watch: bool,
    },
    /// Check the installation and the nodes' prerequisites
    Doctor,
    /// Write objects, events and logs to a .tar.gz file, without secrets
    SupportBundle {
        /// File to create [default: ballast-support-TIME.tar.gz]
        file: Option<PathBuf>,
    },
}

/// What to describe.
#[derive(Clone, Debug, Subcommand)]
#[non_exhaustive]
pub enum Subject {
    /// Describe a volume
    #[command(aliases = ["pvc", "pv"])]
    Volume {
        /// Name of its PVC or PersistentVolume, or NAMESPACE/PVC
        name: String,
    },
    /// Describe a pool
    #[command(alias = "csp")]
    Pool {
        /// Name of the pool
        name: String,
    },
}
