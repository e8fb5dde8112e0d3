//! Arguments of `kubectl ballast`, which is also `ballast kubectl`.

use clap::{Args, Parser, Subcommand};

use super::dashboard::ListenArg;
use super::{Cli, Command};
use crate::logging::LogFormat;

/// Inspect Ballast in a Kubernetes cluster. Only revert and rewind change anything there.
#[derive(Debug, Parser)]
#[command(name = "kubectl-ballast", bin_name = "kubectl ballast", version)]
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
    /// Serve a read-only web dashboard for the cluster
    Dashboard(ListenArg),
}

impl From<Plugin> for Cli {
    fn from(plugin: Plugin) -> Self {
        Self { log_level: None, log_format: LogFormat::Text, tls_dir: None, command: Command::Kubectl(plugin.args) }
    }
}
