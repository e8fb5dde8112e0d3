//! Arguments of `kubectl ballast export` and `restore`, and of their pods.

use std::path::PathBuf;

use clap::Args;

use super::repository::RepositoryArgs;

#[derive(Debug, Args)]
pub(crate) struct ExportArgs {
    #[command(flatten)]
    pub(crate) export: ballast_kubectl::Export,
    #[command(flatten)]
    pub(crate) repository: RepositoryArgs,
}

#[derive(Debug, Args)]
pub(crate) struct RestoreClaimsArgs {
    #[command(flatten)]
    pub(crate) restore: ballast_kubectl::Restore,
    #[command(flatten)]
    pub(crate) repository: RepositoryArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ExportTaskArgs {
    /// Directory or block device
    #[arg(long, value_name = "PATH")]
    pub(crate) volume: PathBuf,
    /// The task, as JSON
    #[arg(long, value_name = "JSON")]
    pub(crate) task: String,
}
