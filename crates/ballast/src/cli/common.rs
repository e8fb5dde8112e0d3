//! Arguments that several commands share.

use std::path::PathBuf;

use clap::Args;

use crate::output::Format;

/// Which running ballast is meant.
#[derive(Clone, Debug, Args)]
pub(crate) struct DataDirArg {
    /// The data directory
    #[arg(long, env = "BALLAST_DATA_DIR", default_value = "./ballast-data", value_name = "DIR")]
    pub(crate) data_dir: PathBuf,
}

/// Arguments of the commands that only show something.
#[derive(Debug, Args)]
pub(crate) struct ReadArgs {
    #[command(flatten)]
    pub(crate) dir: DataDirArg,
    /// For people or for scripts
    #[arg(long, short, value_enum, default_value = "table")]
    pub(crate) output: Format,
}

/// How a process that carries data uses its processors.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct RuntimeArgs {
    /// Threads of the runtime
    #[arg(long, hide = true, env = "BALLAST_WORKER_THREADS", default_value_t = runtime_threads())]
    pub(crate) worker_threads: usize,
    #[command(flatten)]
    pub(crate) busy_poll: BusyPollArg,
}

/// The latency or the processor.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct BusyPollArg {
    /// Microseconds that a process which carries data stays awake for its next message while messages come that fast; 0
    /// lets it sleep, which saves processor time and makes single commands slower
    #[arg(long = "busy-poll", env = "BALLAST_BUSY_POLL", value_name = "MICROSECONDS", default_value_t = 300,
        value_parser = clap::value_parser!(u64).range(..=10_000))]
    pub(crate) microseconds: u64,
}

/// A quarter of the processors, at most four: a process's work is mostly hand-offs between its own tasks, which are
/// cheapest on one thread, and staying awake for the next message works best there (docs/write-cost.md).
fn runtime_threads() -> usize {
    std::thread::available_parallelism().map_or(1, |processors| (processors.get() / 4).clamp(1, 4))
}
