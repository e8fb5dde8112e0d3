//! Arguments of `ballast pool`.

use std::path::PathBuf;

use ballast_local::report::ScrubAction;
use ballast_local::size::ByteSize;
use ballast_pool::DeviceConfig;
use clap::{Args, Subcommand, ValueEnum};

use super::common::{DataDirArg, ReadArgs, RuntimeArgs};
use crate::memory::parse_cache;
use crate::output::Format;

#[derive(Debug, Subcommand)]
pub(crate) enum PoolCommand {
    /// List the pools of a running `ballast up`, or show any other one
    List(PoolListArgs),
    /// Read every block of the pools and mend what is damaged: begin, pause, or see how it is getting on. Pools do it by themselves
    /// every two weeks
    Scrub(ScrubArgs),
    /// Give a pool more devices while it is in use
    Grow(PoolGrowArgs),
    /// Move all replicas to other pools, and place no new ones in this pool
    Drain(PoolDrainArgs),
    /// Make a pool on devices; refuses devices that carry data
    Create(PoolCreateArgs),
    /// Check the devices of a pool that does not run, without changing anything
    Inspect(PoolInspectArgs),
    /// Copy a volume from a stopped pool to a raw image; the pool is only read
    Export(PoolExportArgs),
    /// Serve one pool (started by `ballast up`; stops on SIGTERM)
    Serve(PoolServeArgs),
}

/// A pool that `ballast up` does not run.
#[derive(Debug, Args)]
pub(crate) struct PoolAtArg {
    /// Ask the pool that listens there (unix:PATH or ADDRESS:PORT) instead of those of the data directory
    #[arg(long = "at", value_name = "ENDPOINT")]
    pub(crate) endpoint: Option<ballast_rpc::Endpoint>,
}

#[derive(Debug, Args)]
pub(crate) struct PoolListArgs {
    #[command(flatten)]
    pub(crate) at: PoolAtArg,
    #[command(flatten)]
    pub(crate) read: ReadArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ScrubArgs {
    /// What to do
    #[arg(value_enum, default_value = "status")]
    pub(crate) action: ScrubActionArg,
    /// Only this pool
    #[arg(long, value_name = "POOL", conflicts_with = "endpoint")]
    pub(crate) pool: Option<String>,
    #[command(flatten)]
    pub(crate) at: PoolAtArg,
    #[command(flatten)]
    pub(crate) read: ReadArgs,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum ScrubActionArg {
    /// Show progress
    Status,
    /// Start a scrub
    Start,
    /// Pause the running scrub
    Pause,
    /// Resume a paused scrub
    Resume,
    /// Cancel the scrub
    Cancel,
}

impl From<ScrubActionArg> for ScrubAction {
    fn from(action: ScrubActionArg) -> Self {
        match action {
            ScrubActionArg::Status => Self::Status,
            ScrubActionArg::Start => Self::Start,
            ScrubActionArg::Pause => Self::Pause,
            ScrubActionArg::Resume => Self::Resume,
            ScrubActionArg::Cancel => Self::Cancel,
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct PoolDrainArgs {
    /// The pool, for example pool-0
    pub(crate) pool: String,
    /// Let the pool take replicas again
    #[arg(long)]
    pub(crate) cancel: bool,
    #[command(flatten)]
    pub(crate) dir: DataDirArg,
}

#[derive(Debug, Args)]
pub(crate) struct PoolExportArgs {
    /// All devices of one pool, in any order
    #[arg(required = true, value_name = "PATH")]
    pub(crate) paths: Vec<PathBuf>,
    /// Name or UUID of the volume
    #[arg(long)]
    pub(crate) volume: String,
    /// The sparse image file to create; it must not exist
    #[arg(long, value_name = "FILE")]
    pub(crate) to: PathBuf,
    /// List unreadable blocks and leave them as zeroes, instead of failing
    #[arg(long)]
    pub(crate) skip_damaged: bool,
}

#[derive(Debug, Args)]
pub(crate) struct PoolCreateArgs {
    /// Name of the pool, for messages
    #[arg(long)]
    pub(crate) name: String,
    /// Device of the pool, in order; with size= a sparse file is made when it is missing
    #[arg(long = "device", required = true, value_name = "PATH[,size=SIZE]")]
    pub(crate) devices: Vec<DeviceArg>,
    /// Devices that hold the same: with 2, the first two are a mirror, the next two another one, and so on
    #[arg(long, default_value = "1", value_parser = clap::value_parser!(u8).range(1..=3))]
    pub(crate) sides: u8,
}

#[derive(Debug, Args)]
#[group(id = "what", required = true, multiple = false, args = ["size", "devices"])]
pub(crate) struct PoolGrowArgs {
    /// A pool of the running `ballast up`, for example pool-0; or where any other one listens (unix:PATH or ADDRESS:PORT)
    pub(crate) pool: String,
    /// Put another sparse file of this size beside those of the pool
    #[arg(long)]
    pub(crate) size: Option<ByteSize>,
    /// Of a pool that `ballast up` does not run: add this device, which must be blank. It has to be started with it from now on. With
    /// size= a missing file is made. Of a pool of mirrors give whole ones
    #[arg(long = "device", value_name = "PATH[,size=SIZE]")]
    pub(crate) devices: Vec<DeviceArg>,
    #[command(flatten)]
    pub(crate) dir: DataDirArg,
}

/// `PATH[,size=SIZE]`
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DeviceArg {
    /// The device.
    pub(crate) path: PathBuf,
    /// Size of a sparse file.
    pub(crate) size: Option<ByteSize>,
}

impl std::str::FromStr for DeviceArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (path, size) = match text.rsplit_once(",size=") {
            Some((path, size)) => (path, Some(size.parse::<ByteSize>().map_err(|error| error.to_string())?)),
            None => (text, None),
        };
        if path.is_empty() {
            return Err("the path of a device is empty: write PATH or PATH,size=10Gi".to_owned());
        }
        Ok(Self { path: path.into(), size })
    }
}

impl DeviceArg {
    /// For the pool.
    pub(crate) fn config(&self) -> DeviceConfig {
        DeviceConfig { path: self.path.clone(), size: self.size.map(|size| size.0) }
    }
}

#[derive(Debug, Args)]
pub(crate) struct PoolInspectArgs {
    /// All devices of one pool, in any order
    #[arg(required = true, value_name = "PATH")]
    pub(crate) paths: Vec<PathBuf>,
    /// Also read all payload and check its checksums
    #[arg(long)]
    pub(crate) verify: bool,
    /// For people or for scripts
    #[arg(long, short, value_enum, default_value = "table")]
    pub(crate) output: Format,
}

#[derive(Debug, Args)]
pub(crate) struct PoolServeArgs {
    /// Name of the pool, for messages
    #[arg(long)]
    pub(crate) name: String,
    /// Device of the pool; give all of them, in any order. size= is for --create. A directory: the devices disk-*.img in it
    #[arg(long = "device", required = true, value_name = "PATH[,size=SIZE]")]
    pub(crate) devices: Vec<DeviceArg>,
    /// Make the pool first when all its devices are blank, or missing and given with size=. Beside a whole pool, such devices
    /// are added to it. Devices that carry anything else are refused, never wiped
    #[arg(long)]
    pub(crate) create: bool,
    /// With --create: devices that hold the same, as for `pool create`
    #[arg(long, default_value = "1", value_parser = clap::value_parser!(u8).range(1..=3))]
    pub(crate) sides: u8,
    /// Sides of mirrors that are missing are lost for good: go on without them. Give it once; docs/mirrors.md says what it means
    #[arg(long)]
    pub(crate) lost_sides: bool,
    /// With --create: a side of a mirror that is being replaced. A blank device takes its place; it may be given until it is wiped
    #[arg(long, value_name = "PATH")]
    pub(crate) leaving: Vec<PathBuf>,
    /// Where to listen: unix:PATH or ADDRESS:PORT, for example 0.0.0.0:7000 or `[::]:7000`
    #[arg(long, value_name = "ENDPOINT")]
    pub(crate) listen: String,
    /// JSON file that says where the other pools are, until this one is told:
    /// {"peers": [{"pool": UUID, "endpoint": "host:port"}]}. Missing: no hints
    #[arg(long, value_name = "FILE")]
    pub(crate) peers: Option<PathBuf>,
    /// Memory for recently written blocks; 0 for none [default: an eighth of the memory]
    #[arg(long, value_name = "SIZE", value_parser = parse_cache)]
    pub(crate) cache: Option<u64>,
    /// Memory for maps that could be read back; a larger map reads more of its device
    #[arg(long, value_name = "SIZE", default_value = "64Mi")]
    pub(crate) map_memory: ByteSize,
    /// Memory for log entries retained for lagging replicas [default: a quarter of the memory]
    #[arg(long, value_name = "SIZE")]
    pub(crate) log_memory: Option<ByteSize>,
    /// Bytes per second for all rebuilds that this pool sends
    #[arg(long, value_name = "SIZE", default_value = "128Mi", env = "BALLAST_REBUILD_RATE")]
    pub(crate) rebuild_rate: ByteSize,
    /// Sparse files stop growing while less than this share of their file system is free
    #[arg(long, value_name = "PERCENT", default_value_t = 0, value_parser = clap::value_parser!(u8).range(0..=90))]
    pub(crate) keep_free_percent: u8,
    /// New writes are refused while more than this part of the pool is in use; 100: only when it is full
    #[arg(long, value_name = "PERCENT", default_value = "85", value_parser = clap::value_parser!(u8).range(1..=100))]
    pub(crate) read_only_percent: u8,
    /// Days between the scrubs that begin by themselves; 0: none do
    #[arg(long, value_name = "DAYS", default_value = "14", value_parser = clap::value_parser!(u16).range(0..=3650))]
    pub(crate) scrub_every: u16,
    /// The most that a scrub reads per second; 0 for no limit
    #[arg(long, value_name = "SIZE", default_value = "32Mi", value_parser = parse_cache)]
    pub(crate) scrub_rate: u64,
    #[command(flatten)]
    pub(crate) runtime: RuntimeArgs,
}
