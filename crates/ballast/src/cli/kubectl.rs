//! Arguments of `kubectl ballast`, which is also `ballast kubectl`.

use clap::{Args, Parser, Subcommand};

use super::dashboard::ListenArg;
use super::{Cli, Command, KubernetesCommand};
use crate::logging::LogFormat;

/// Inspect Ballast in a Kubernetes cluster, and revert, rewind, import, export or restore PVCs
#[derive(Debug, Parser)]
#[command(name = "kubectl-ballast", bin_name = "kubectl ballast", version = crate::version::text())]
pub(crate) struct Plugin {
    #[command(flatten)]
    args: KubectlArgs,
}

#[derive(Debug, Args)]
pub(crate) struct KubectlArgs {
    #[command(flatten)]
    pub(crate) options: ballast_kubectl::Options,
    #[command(subcommand)]
    pub(crate) command: KubectlCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum KubectlCommand {
    #[command(flatten)]
    Read(ballast_kubectl::Command),
    #[command(flatten)]
    Change(ballast_kubectl::Change),
    /// Move a PVC of another driver to Ballast, under the same name
    Import(ballast_kubectl::Import),
    /// Copy PVCs of any driver into a backup repository; Ballast need not be installed
    Export(Box<super::export::ExportArgs>),
    /// Recreate exported PVCs with Ballast, under their names
    Restore(Box<super::export::RestoreClaimsArgs>),
    /// Restore or follow the latest backups of whole namespaces
    RestoreNamespace(ballast_kubectl::RestoreNamespace),
    /// List, test, rewind and promote standbys
    Standby(ballast_kubectl::Standby),
    /// Bring back a deleted PVC whose class has keepDeleted, or list the kept volumes
    Undelete(ballast_kubectl::Undelete),
    /// Bring back the pools, volumes, PVCs, snapshots and standbys whose objects were lost
    Adopt(ballast_kubectl::Adopt),
    /// Restart a volume from one replica after it lost its quorum or forked (last resort; may lose writes)
    Salvage(ballast_kubectl::Salvage),
    /// Test a scratch volume through restarts, a snapshot and an expansion, and measure its latency
    SelfTest(ballast_kubectl::SelfTest),
    /// Serve a read-only web dashboard for the cluster
    Dashboard(ListenArg),
}

impl From<Plugin> for Cli {
    fn from(plugin: Plugin) -> Self {
        let command = Command::Kubernetes(KubernetesCommand::Kubectl(plugin.args));
        Self { log_level: None, log_format: LogFormat::Text, tls_dir: None, command }
    }
}
