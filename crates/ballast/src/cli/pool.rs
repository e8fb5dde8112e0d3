//! Arguments of `ballast pool`.

use std::path::PathBuf;

use ballast_input::fold;
use ballast_local::report::ScrubAction;
use ballast_local::size::ByteSize;
use ballast_pool::DeviceConfig;
use clap::{Args, Subcommand, ValueEnum};

use super::common::{DataDirArg, PoolTuningArgs, ReadArgs, RuntimeArgs};
use super::values;
use crate::output::Format;

#[derive(Debug, Subcommand)]
pub(crate) enum PoolCommand {
    /// List the pools of the local cluster, or show the pool at an endpoint
    List(PoolListArgs),
    /// Control or monitor scrubs, which verify every block and repair damage (automatic every 14 days
    /// by default)
    Scrub(ScrubArgs),
    /// Add devices to a running pool
    Grow(PoolGrowArgs),
    /// Move all replicas to other pools and place no new ones in this pool
    Drain(PoolDrainArgs),
    /// Drain a pool of the local cluster, then stop it and delete its files
    #[command(visible_alias = "delete")]
    Remove(PoolRemoveArgs),
    /// Create a pool; devices that contain data are refused
    Create(PoolCreateArgs),
    /// Check the devices of a stopped pool without modifying them
    Inspect(PoolInspectArgs),
    /// Export a volume from a stopped pool to a raw image without modifying the pool
    Export(PoolExportArgs),
    /// Serve one pool until SIGTERM (started by `ballast up` or the operator)
    Serve(Box<PoolServeArgs>),
}

/// Selects a pool by its endpoint.
#[derive(Debug, Args)]
pub(crate) struct PoolAtArg {
    /// Query the pool at this endpoint (unix:PATH or ADDRESS:PORT) instead of the local cluster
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
    /// Action to perform
    #[arg(value_enum, default_value = "status")]
    pub(crate) action: ScrubActionArg,
    /// Limit the action to this pool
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
    /// Pool name, for example pool-0
    pub(crate) pool: String,
    /// Cancel the drain, so that the pool accepts replicas again
    #[arg(long)]
    pub(crate) cancel: bool,
    #[command(flatten)]
    pub(crate) dir: DataDirArg,
}

#[derive(Debug, Args)]
pub(crate) struct PoolRemoveArgs {
    /// Pool name, for example pool-3
    pub(crate) pool: String,
    #[command(flatten)]
    pub(crate) dir: DataDirArg,
}

#[derive(Debug, Args)]
pub(crate) struct PoolExportArgs {
    /// All devices of the pool, in any order
    #[arg(required = true, value_name = "PATH")]
    pub(crate) paths: Vec<PathBuf>,
    /// Name or UUID of the volume
    #[arg(long)]
    pub(crate) volume: String,
    /// Sparse image file to create; it must not exist
    #[arg(long, value_name = "FILE", value_parser = values::image_file())]
    pub(crate) to: PathBuf,
    /// Export unreadable blocks as zeroes and list them, instead of failing
    #[arg(long)]
    pub(crate) skip_damaged: bool,
}

#[derive(Debug, Args)]
pub(crate) struct PoolCreateArgs {
    /// Pool name, used in messages
    #[arg(long)]
    pub(crate) name: String,
    /// Pool device; repeatable, in order. With size=, a missing file is created as a sparse file
    #[arg(long = "device", required = true, value_name = "PATH[,size=SIZE]")]
    pub(crate) devices: Vec<DeviceArg>,
    /// Legs per mirror; with 2, each consecutive pair of devices forms a mirror
    #[arg(long, default_value = "1", value_parser = clap::value_parser!(u8).range(1..=3))]
    pub(crate) sides: u8,
    /// Output format
    #[arg(long, short, value_enum, default_value = "table")]
    pub(crate) output: Format,
}

#[derive(Debug, Args)]
#[group(id = "what", required = true, multiple = false, args = ["size", "devices"])]
pub(crate) struct PoolGrowArgs {
    /// Name of a local pool (for example pool-0), or the endpoint of any other pool (unix:PATH or ADDRESS:PORT)
    pub(crate) pool: String,
    /// Add a sparse file of this size to a local pool
    #[arg(long, visible_alias = "add", value_parser = values::size)]
    pub(crate) size: Option<ByteSize>,
    /// Add this blank device to a pool given by endpoint; repeatable. Pass it at every later start of
    /// the pool. With size=, a missing file is created. A mirrored pool needs complete mirrors
    #[arg(long = "device", value_name = "PATH[,size=SIZE]")]
    pub(crate) devices: Vec<DeviceArg>,
    #[command(flatten)]
    pub(crate) dir: DataDirArg,
}

/// `PATH[,size=SIZE]`
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DeviceArg {
    pub(crate) path: PathBuf,
    /// Size of a sparse file.
    pub(crate) size: Option<ByteSize>,
}

impl std::str::FromStr for DeviceArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // The path and a mistyped size may both contain commas.
        let option = text.rsplit_once('=').and_then(|(start, size)| Some((start.rsplit_once(',')?, size)));
        let (path, size) = match option {
            Some(((path, key), size)) if fold(key) == "size" => (path, Some(values::size(size)?)),
            _ => (text, None),
        };
        if path.is_empty() {
            return Err("the device path is empty; use PATH or PATH,size=10Gi".to_owned());
        }
        Ok(Self { path: path.into(), size })
    }
}

impl DeviceArg {
    pub(crate) fn config(&self) -> DeviceConfig {
        DeviceConfig { path: self.path.clone(), size: self.size.map(|size| size.0) }
    }
}

#[derive(Debug, Args)]
pub(crate) struct PoolInspectArgs {
    /// All devices of the pool, in any order
    #[arg(required = true, value_name = "PATH")]
    pub(crate) paths: Vec<PathBuf>,
    /// Also read all data and verify its checksums
    #[arg(long)]
    pub(crate) verify: bool,
    /// Output format
    #[arg(long, short, value_enum, default_value = "table")]
    pub(crate) output: Format,
}

#[derive(Debug, Args)]
pub(crate) struct PoolServeArgs {
    /// Pool name, used in messages
    #[arg(long)]
    pub(crate) name: String,
    /// Pool device; repeat for all devices, in any order. size= applies to --create. A directory stands
    /// for its disk-*.img files
    #[arg(long = "device", required = true, value_name = "PATH[,size=SIZE]")]
    pub(crate) devices: Vec<DeviceArg>,
    /// Create the pool if every device is blank, or is missing and has size=. If the pool exists and is
    /// complete, add such devices to it. Devices with other contents are refused, never wiped
    #[arg(long)]
    pub(crate) create: bool,
    /// With --create: legs per mirror, as in `pool create`
    #[arg(long, default_value = "1", value_parser = clap::value_parser!(u8).range(1..=3))]
    pub(crate) sides: u8,
    /// Treat missing mirror legs as permanently lost and start without them. Use for one start only;
    /// see docs/operate/mirrors.md
    #[arg(long)]
    pub(crate) lost_sides: bool,
    /// With --create: a mirror leg to replace with a blank device. It may be passed until it is wiped
    #[arg(long, value_name = "PATH")]
    pub(crate) leaving: Vec<PathBuf>,
    /// Listen endpoint: unix:PATH or ADDRESS:PORT, for example 0.0.0.0:7000 or `[::]:7000`
    #[arg(long, value_name = "ENDPOINT")]
    pub(crate) listen: String,
    /// JSON file with the peers to use until the control plane sends them; ignored if missing. Format:
    /// {"peers": [{"pool": UUID, "endpoint": "host:port"}]}
    #[arg(long, value_name = "FILE")]
    pub(crate) peers: Option<PathBuf>,
    /// Directory in which the control plane stores each pool's journal position, so that restored disks are noticed
    #[arg(long, env = ballast_api::internal::STAMPS_VARIABLE, value_name = "DIR", hide = true)]
    pub(crate) stamps: Option<PathBuf>,
    /// Replicate over this subnet with peers that do so too, and fall back to their listed endpoints. --listen must
    /// cover all addresses
    #[arg(long, env = "BALLAST_STORAGE_NETWORK", value_name = "CIDR")]
    pub(crate) storage_network: Option<ballast_rpc::Subnet>,
    /// The port that peers use on the storage network, if a proxy forwards it to --listen
    #[arg(long, env = "BALLAST_STORAGE_PROXY", value_name = "PORT", requires = "storage_network", hide = true)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) storage_port: Option<u16>,
    /// Cache for recent writes and small reads; 0 disables it [default: 1/8 of memory]
    #[arg(long, value_name = "SIZE", value_parser = values::size_or_zero)]
    pub(crate) cache: Option<u64>,
    #[command(flatten)]
    pub(crate) tuning: PoolTuningArgs,
    /// Cache for block maps; maps that do not fit are read from the devices
    #[arg(long, value_name = "SIZE", default_value = "64Mi", value_parser = values::size)]
    pub(crate) map_memory: ByteSize,
    /// Memory for log entries retained for lagging replicas [default: 1/4 of memory]
    #[arg(long, value_name = "SIZE", value_parser = values::size)]
    pub(crate) log_memory: Option<ByteSize>,
    /// Stop growing sparse files while less than this percentage of their file system is free
    #[arg(long, value_name = "PERCENT", default_value_t = 0, value_parser = clap::value_parser!(u8).range(0..=90))]
    pub(crate) keep_free_percent: u8,
    /// Refuse new writes while pool usage exceeds this percentage; 100 refuses them only when the pool is full
    #[arg(long, value_name = "PERCENT", default_value = "85", value_parser = clap::value_parser!(u8).range(1..=100))]
    pub(crate) read_only_percent: u8,
    /// Days between automatic scrubs; 0 disables them
    #[arg(long, value_name = "DAYS", default_value = "14", value_parser = clap::value_parser!(u16).range(0..=3650))]
    pub(crate) scrub_every: u16,
    /// Scrub rate limit in bytes per second; 0 means unlimited
    #[arg(long, value_name = "SIZE", default_value = "32Mi", value_parser = values::size_or_zero)]
    pub(crate) scrub_rate: u64,
    #[command(flatten)]
    pub(crate) metrics: super::MetricsArg,
    #[command(flatten)]
    pub(crate) runtime: RuntimeArgs,
}
