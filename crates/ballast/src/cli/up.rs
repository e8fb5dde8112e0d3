//! Arguments of `ballast up`.

use std::net::SocketAddr;
use std::path::PathBuf;

use ballast_api::Frontend;
use ballast_local::names::VolumeName;
use ballast_local::size::ByteSize;
use clap::Args;
use clap::builder::PossibleValuesParser;

use super::common::{BusyPollArg, DataDirArg, PoolTuningArgs};
use super::metrics::parse_metrics_address;
use super::saved::{self, Settings};
use super::target::TargetRules;
use super::values;

#[derive(Debug, Args)]
pub(crate) struct UpArgs {
    #[command(flatten)]
    pub(crate) dir: DataDirArg,
    /// Fail unless an earlier start has initialized the data directory, instead of creating pools in an empty mount point
    #[arg(long, alias = "require-initialised")]
    pub(crate) require_initialized: bool,
    /// Turn off an option that an earlier start has saved, for example chap; repeatable
    #[arg(long, value_name = "OPTION", value_delimiter = ',',
        value_parser = PossibleValuesParser::new(saved::OPTIONS.into_iter().chain([saved::ALL])))]
    pub(crate) reset: Vec<String>,
    #[arg(skip)]
    pub(crate) settings: Settings,
    /// Create a pool on this blank block device or in this directory, unless it has one; repeatable
    #[arg(long = "disk", value_name = "PATH")]
    pub(crate) disks: Vec<PathBuf>,
    /// Number of pools; missing pools are created and existing ones are never removed [default: 3, or
    /// the existing number]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=64))]
    pub(crate) pools: Option<u32>,
    /// Size of each new pool's sparse file [default: 10Gi]
    #[arg(long, value_name = "SIZE", value_parser = values::size)]
    pub(crate) pool_size: Option<ByteSize>,
    /// Replica count of each new volume [default: 3, or the number of pools if lower]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=5))]
    pub(crate) replicas: Option<u32>,
    /// Create this volume if it does not exist; repeatable [default: demo=1Gi on the first start]
    #[arg(long = "volume", value_name = "NAME=SIZE")]
    pub(crate) volumes: Vec<VolumeArg>,
    /// Protocol of the volumes that this start creates: iscsi or nvme [default: iscsi]
    #[arg(long)]
    pub(crate) protocol: Option<Frontend>,
    /// Export this volume read-only; repeatable
    #[arg(long, value_name = "NAME")]
    pub(crate) read_only: Vec<VolumeName>,
    /// Listen address of the iSCSI target; repeatable for multipath
    #[arg(long = "portal", default_value = "127.0.0.1:3260", value_name = "ADDRESS:PORT", value_parser = values::address)]
    pub(crate) portals: Vec<SocketAddr>,
    /// Listen address for NVMe/TCP, for example 127.0.0.1:4420; repeatable [default: disabled]
    #[arg(long = "nvme-portal", value_name = "ADDRESS:PORT", value_parser = values::address)]
    pub(crate) nvme_portals: Vec<SocketAddr>,
    /// Directory of CHAP credentials, in the files node.session.auth.username and .password; add
    /// .username_in and .password_in for mutual CHAP, and discovery.sendtargets.auth.* for discovery.
    /// Without this option, initiators are not authenticated
    #[arg(long, env = "BALLAST_CHAP_DIR", value_name = "DIR")]
    pub(crate) chap: Option<PathBuf>,
    /// Run a standby target on this address, which takes over if the first target fails
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = values::address)]
    pub(crate) standby: Option<SocketAddr>,
    /// Listen address of the standby target for NVMe/TCP; hosts connect to both targets
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = values::address)]
    pub(crate) nvme_standby: Option<SocketAddr>,
    #[command(flatten)]
    pub(crate) rules: TargetRules,
    /// Cache for recent writes and small reads, divided among all pools; 0 disables it [default: 1/8 of memory]
    #[arg(long, value_name = "SIZE", value_parser = values::size_or_zero)]
    pub(crate) cache: Option<u64>,
    /// Refuse new writes while pool usage exceeds this percentage; 100 refuses them only when the pool is full
    #[arg(long, value_name = "PERCENT", default_value = "85", value_parser = clap::value_parser!(u8).range(1..=100))]
    pub(crate) read_only_percent: u8,
    /// Never move replicas or leaders to even out the pools
    #[arg(long)]
    pub(crate) no_rebalance: bool,
    /// Serve Prometheus metrics: the target on this port, the standby target on the next, and pool N on
    /// PORT + 10 + N [default without a value: 127.0.0.1:9500]
    #[arg(long, value_name = "ADDRESS:PORT", num_args = 0..=1, default_missing_value = "127.0.0.1:9500",
        value_parser = parse_metrics_address)]
    pub(crate) metrics: Option<SocketAddr>,
    /// Serve the read-only web dashboard on this address [default without a value: 127.0.0.1:8260]
    #[arg(long, value_name = "ADDRESS:PORT", num_args = 0..=1, default_missing_value = ballast_dashboard::DEFAULT_ADDRESS, value_parser = values::address)]
    pub(crate) dashboard: Option<SocketAddr>,
    #[command(flatten)]
    pub(crate) busy_poll: BusyPollArg,
    #[command(flatten)]
    pub(crate) tuning: PoolTuningArgs,
}

/// `NAME=SIZE`
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct VolumeArg {
    pub(crate) name: VolumeName,
    pub(crate) size: ByteSize,
}

impl std::str::FromStr for VolumeArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, size) = text
            .split_once('=')
            .ok_or_else(|| format!("'{text}' is not of the form NAME=SIZE, for example demo=1Gi"))?;
        let name = name.trim().parse::<VolumeName>().map_err(|error| error.to_string())?;
        Ok(Self { name, size: values::size(size)? })
    }
}
