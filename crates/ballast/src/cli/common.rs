//! Arguments that several commands share.

use std::path::PathBuf;

use clap::Args;

use crate::output::Format;

/// Selects the local cluster.
#[derive(Clone, Debug, Args)]
pub(crate) struct DataDirArg {
    /// Data directory of the local cluster
    #[arg(long, env = "BALLAST_DATA_DIR", default_value = "./ballast-data", value_name = "DIR")]
    pub(crate) data_dir: PathBuf,
}

/// Arguments of read-only commands.
#[derive(Debug, Args)]
pub(crate) struct ReadArgs {
    #[command(flatten)]
    pub(crate) dir: DataDirArg,
    /// Output format
    #[arg(long, short, value_enum, default_value = "table")]
    pub(crate) output: Format,
}

/// CPU settings of pool and target processes.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct RuntimeArgs {
    /// Number of runtime worker threads
    #[arg(long, hide = true, env = "BALLAST_WORKER_THREADS", default_value_t = runtime_threads())]
    pub(crate) worker_threads: usize,
    #[command(flatten)]
    pub(crate) busy_poll: BusyPollArg,
}

/// Trades CPU time for latency.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct BusyPollArg {
    /// How long pools and targets poll for the next message while messages arrive at least that often;
    /// 0 disables polling, which saves CPU but raises latency
    #[arg(long = "busy-poll", env = "BALLAST_BUSY_POLL", value_name = "MICROSECONDS", default_value_t = 300,
        value_parser = clap::value_parser!(u64).range(..=10_000))]
    pub(crate) microseconds: u64,
}

/// A quarter of the processors, at most four: a process's work is mostly hand-offs between its own tasks, which are
/// cheapest on one thread, and staying awake for the next message works best there (docs/reference/performance.md).
fn runtime_threads() -> usize {
    std::thread::available_parallelism().map_or(1, |processors| (processors.get() / 4).clamp(1, 4))
}
