//! Arguments of `ballast mover`, which the pods of `kubectl ballast import`, `export` and `self-test` run.

use std::path::PathBuf;

use clap::{Args, Subcommand};

#[derive(Debug, Args)]
pub(crate) struct MoverArgs {
    /// File that receives the result as JSON
    #[arg(long, global = true, value_name = "FILE", default_value = "/dev/termination-log")]
    pub(crate) outcome: PathBuf,
    #[command(subcommand)]
    pub(crate) command: MoverCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum MoverCommand {
    /// Replace the contents of a directory or block device with those of another
    Copy {
        #[command(flatten)]
        volumes: Volumes,
        /// Checkpoint of an interrupted copy of a block device
        #[arg(long, value_name = "BYTES", default_value = "0")]
        resume_at: u64,
    },
    /// Compare a copy with its source
    Verify(Volumes),
    /// Copy a volume into a backup repository or back, or compare the two
    Export(super::export::ExportTaskArgs),
    /// Write and check a file for the self-test, until its file system has grown by half
    Probe {
        /// Directory of the file
        #[arg(long, value_name = "PATH")]
        directory: PathBuf,
        /// Only check that a copy of the file has at least this many writes, and no gap
        #[arg(long, value_name = "WRITES")]
        check: Option<u64>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Volumes {
    /// Directory or block device to read
    #[arg(long, value_name = "PATH")]
    pub(crate) source: PathBuf,
    /// Directory or block device of the copy
    #[arg(long, value_name = "PATH")]
    pub(crate) destination: PathBuf,
}
