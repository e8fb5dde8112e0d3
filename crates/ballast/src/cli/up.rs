//! Arguments of `ballast up`.

use std::net::SocketAddr;
use std::path::PathBuf;

use ballast_local::names::VolumeName;
use ballast_local::size::ByteSize;
use clap::Args;

use super::common::{BusyPollArg, DataDirArg};
use super::target::TargetRules;
use crate::memory::parse_cache;

#[derive(Debug, Args)]
pub(crate) struct UpArgs {
    #[command(flatten)]
    pub(crate) dir: DataDirArg,
    /// Pools to run; more than there are adds new ones, fewer changes nothing [default: 3, or as many as there are]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=64))]
    pub(crate) pools: Option<u32>,
    /// Size of each new pool; the file is sparse and grows as it is written [default: 10Gi]
    #[arg(long, value_name = "SIZE")]
    pub(crate) pool_size: Option<ByteSize>,
    /// Replicas of each new volume [default: 3, or as many as there are pools]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=5))]
    pub(crate) replicas: Option<u32>,
    /// Volume to make when it does not exist; may be repeated [default: demo=1Gi at the first start]
    #[arg(long = "volume", value_name = "NAME=SIZE")]
    pub(crate) volumes: Vec<VolumeArg>,
    /// Volume that initiators may only read; may be repeated
    #[arg(long, value_name = "NAME")]
    pub(crate) read_only: Vec<VolumeName>,
    /// Where the iSCSI target listens; may be repeated, for multipath
    #[arg(long = "portal", default_value = "127.0.0.1:3260", value_name = "ADDRESS:PORT")]
    pub(crate) portals: Vec<SocketAddr>,
    /// Directory of CHAP accounts: files node.session.auth.username and .password, for mutual CHAP also .username_in and
    /// .password_in; discovery.sendtargets.auth.* likewise for discovery. Without it every initiator is let in
    #[arg(long, env = "BALLAST_CHAP_DIR", value_name = "DIR")]
    pub(crate) chap: Option<PathBuf>,
    /// Run a second target, which stands by on this address and takes over when the first one dies
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub(crate) standby: Option<SocketAddr>,
    #[command(flatten)]
    pub(crate) rules: TargetRules,
    /// Memory for recently written blocks, all pools together; 0 for none [default: an eighth of the memory]
    #[arg(long, value_name = "SIZE", value_parser = parse_cache)]
    pub(crate) cache: Option<u64>,
    /// New writes are refused while more than this part of a pool is in use; 100: only when it is full
    #[arg(long, value_name = "PERCENT", default_value = "85", value_parser = clap::value_parser!(u8).range(1..=100))]
    pub(crate) read_only_percent: u8,
    #[command(flatten)]
    pub(crate) busy_poll: BusyPollArg,
}

/// `NAME=SIZE`
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct VolumeArg {
    /// The volume's name.
    pub(crate) name: VolumeName,
    /// Its size.
    pub(crate) size: ByteSize,
}

impl std::str::FromStr for VolumeArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, size) =
            text.split_once('=').ok_or_else(|| format!("'{text}' is not NAME=SIZE: write for example demo=1Gi"))?;
        let name = name.parse::<VolumeName>().map_err(|error| error.to_string())?;
        Ok(Self { name, size: size.parse::<ByteSize>().map_err(|error| error.to_string())? })
    }
}
