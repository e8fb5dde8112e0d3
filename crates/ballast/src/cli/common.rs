//! Arguments that several commands share.

use std::ffi::OsString;
use std::path::PathBuf;

use ballast_local::size::ByteSize;
use clap::Args;

use super::values;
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

#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    pub(crate) read: ReadArgs,
    /// Print one line, and exit with 0 if all is healthy, 1 if something is degraded, or 2 if a volume is not served
    #[arg(long)]
    pub(crate) check: bool,
    /// Show the standalone pools in this peer file instead of the local cluster
    #[arg(long, value_name = "FILE", requires = "target")]
    pub(crate) peers: Option<PathBuf>,
    /// With --peers: the control endpoint of the standalone target
    #[arg(long, value_name = "ENDPOINT", requires = "peers")]
    pub(crate) target: Option<ballast_rpc::Endpoint>,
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

/// Options of `pool serve` that `up` checks and passes on to its pools.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct PoolTuningArgs {
    /// Read through the kernel's page cache instead of directly. This costs CPU time, but can help slow disks
    #[arg(long, env = "BALLAST_PAGE_CACHE")]
    pub(crate) page_cache: bool,
    /// Combined rate limit of all rebuilds that a pool sends, in bytes per second
    #[arg(long, value_name = "SIZE", default_value = "128Mi", env = "BALLAST_REBUILD_RATE", value_parser = values::size)]
    pub(crate) rebuild_rate: ByteSize,
    /// Defragmentation rate limit of a pool, in bytes per second; 0 disables it
    #[arg(long, value_name = "SIZE", default_value = "64Mi", env = "BALLAST_DEFRAG_RATE", value_parser = values::size_or_zero)]
    pub(crate) defrag_rate: u64,
}

impl PoolTuningArgs {
    /// The command line that gives a pool these values.
    pub(crate) fn to_args(self) -> Vec<OsString> {
        let size = |bytes: u64| if bytes == 0 { "0".to_owned() } else { format!("{bytes}B") };
        let rates = [
            format!("--rebuild-rate={}", size(self.rebuild_rate.0)),
            format!("--defrag-rate={}", size(self.defrag_rate)),
        ];
        rates.into_iter().chain(self.page_cache.then(|| "--page-cache".to_owned())).map(OsString::from).collect()
    }
}

/// Trades CPU time for latency.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct BusyPollArg {
    /// How long pools and targets poll for the next message while messages arrive at least that often;
    /// 0 disables polling. Try 300 on a machine with idle cores
    #[arg(long = "busy-poll", env = "BALLAST_BUSY_POLL", value_name = "MICROSECONDS", default_value_t = 0,
        value_parser = clap::value_parser!(u64).range(..=10_000))]
    pub(crate) microseconds: u64,
}

/// A quarter of the CPUs, from one to four. The work is mostly hand-offs between tasks, which are cheapest on one
/// thread, and busy polling works best there too (docs/reference/performance.md).
fn runtime_threads() -> usize {
    std::thread::available_parallelism().map_or(1, |processors| (processors.get() / 4).clamp(1, 4))
}
