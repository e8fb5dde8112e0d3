//! Hidden commands that let a build without Kubernetes explain why it lacks them.

use std::ffi::OsString;

use clap::{Args, Subcommand};

#[derive(Debug, Subcommand)]
pub(crate) enum KubernetesCommand {
    #[command(
        hide = true,
        disable_help_flag = true,
        aliases = [
            "operator", "provisioner", "csi", "ndm", "backup-job", "mover", "nfs-server", "crds", "check",
            "drain-guard", "uninstall-check", "uninstall-clean",
        ],
    )]
    Kubectl(AnyArguments),
}

#[derive(Debug, Args)]
pub(crate) struct AnyArguments {
    #[arg(allow_hyphen_values = true, trailing_var_arg = true)]
    arguments: Vec<OsString>,
}
