//! Arguments of `ballast backup-job`.

use std::path::PathBuf;

#[derive(Debug, clap::Args)]
pub(crate) struct BackupJobArgs {
    /// The task, as JSON written by the operator
    #[arg(long, value_name = "JSON")]
    pub(crate) task: String,
    /// Directory with the files of the location's Secret
    #[arg(long, value_name = "DIR")]
    pub(crate) secret_dir: PathBuf,
}
