//! Arguments of `ballast target`.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::common::RuntimeArgs;
use super::values;

#[derive(Debug, Subcommand)]
pub(crate) enum TargetCommand {
    /// Serve volumes over iSCSI and NVMe/TCP until SIGTERM (started by `ballast up` or the operator)
    Serve(TargetServeArgs),
}

#[derive(Debug, Args)]
pub(crate) struct TargetServeArgs {
    /// Listen address for iSCSI initiators; repeatable for multipath
    #[arg(long = "portal", required = true, value_name = "ADDRESS:PORT", value_parser = values::address)]
    pub(crate) portals: Vec<SocketAddr>,
    /// Listen address for NVMe/TCP hosts; repeatable. It serves the volumes whose "iqn" is an NQN
    #[arg(long = "nvme-portal", value_name = "ADDRESS:PORT", value_parser = values::address)]
    pub(crate) nvme_portals: Vec<SocketAddr>,
    /// NVMe/TCP address of the other target, to list in discovery; repeatable
    #[arg(long = "nvme-peer", hide = true, value_name = "ADDRESS:PORT", value_parser = values::address)]
    pub(crate) nvme_peers: Vec<SocketAddr>,
    /// Directory in which attachments are recorded, so that outdated ones are shut out
    #[arg(long, hide = true, value_name = "DIR")]
    pub(crate) hosts: Option<PathBuf>,
    /// Address to report in discovery instead of the one connected to, for example that of a Service
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = values::address)]
    pub(crate) advertise: Option<SocketAddr>,
    /// Directory of CHAP credentials, in the files node.session.auth.username and .password; add
    /// .username_in and .password_in for mutual CHAP, and discovery.sendtargets.auth.* for discovery.
    /// Without this option, initiators are not authenticated
    #[arg(long, env = "BALLAST_CHAP_DIR", value_name = "DIR")]
    pub(crate) chap: Option<PathBuf>,
    /// Refuse logins to a volume until the CSI controller has attached it to a node
    #[arg(long)]
    pub(crate) require_attachment: bool,
    /// Run as one of several targets for the same volumes: serve the volumes that no other target
    /// serves, and redirect initiators for the rest. ADDRESS is where initiators reach this process, on
    /// the first portal's port
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) standby: Option<IpAddr>,
    /// Overlap with the previous and the next target: wait up to 15 seconds at startup for the previous
    /// one to leave, and serve for up to 10 seconds after SIGTERM until the next has taken over
    #[arg(long)]
    pub(crate) handover: bool,
    #[command(flatten)]
    pub(crate) rules: TargetRules,
    /// Control endpoint: unix:PATH or ADDRESS:PORT, for example 0.0.0.0:7777 or `[::]:7777`
    #[arg(long, value_name = "ENDPOINT")]
    pub(crate) control: String,
    /// JSON file with the volumes to serve until the control plane sends them; ignored if missing.
    /// Format: {"volumes": [{"volume": UUID, "name": NAME, "iqn": IQN, "blocks": SIZE IN 4 KIB BLOCKS,
    /// "replicas": [{"pool": UUID, "endpoint": "host:port"}]}]}
    #[arg(long, value_name = "FILE")]
    pub(crate) volumes: Option<PathBuf>,
    /// Serve Prometheus metrics at /metrics on this address, for example 0.0.0.0:9500 [default: disabled]
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = values::address)]
    pub(crate) metrics: Option<SocketAddr>,
    #[command(flatten)]
    pub(crate) runtime: RuntimeArgs,
}

/// Access and timeout settings of a target.
#[derive(Clone, Debug, Args)]
pub(crate) struct TargetRules {
    /// Allow only this IQN or host NQN to log in; repeatable [default: all]
    #[arg(long = "initiator", value_name = "IQN", value_parser = values::initiator)]
    pub(crate) initiators: Vec<String>,
    /// How long I/O waits for a quorum before it fails and the initiator retries. Linux abandons a
    /// session after 120 seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub(crate) io_wait: u64,
}
