//! Arguments of `ballast target`.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::common::RuntimeArgs;

#[derive(Debug, Subcommand)]
pub(crate) enum TargetCommand {
    /// Serve volumes over iSCSI (started by `ballast up`; stops on SIGTERM)
    Serve(TargetServeArgs),
}

#[derive(Debug, Args)]
pub(crate) struct TargetServeArgs {
    /// Where to listen for initiators; may be repeated, for multipath
    #[arg(long = "portal", required = true, value_name = "ADDRESS:PORT")]
    pub(crate) portals: Vec<SocketAddr>,
    /// The address that discovery tells initiators, when it is not the one they connect to, for example a Service's
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub(crate) advertise: Option<SocketAddr>,
    /// Directory of CHAP accounts: files node.session.auth.username and .password, for mutual CHAP also .username_in and
    /// .password_in; discovery.sendtargets.auth.* likewise for discovery. Without it every initiator is let in
    #[arg(long, env = "BALLAST_CHAP_DIR", value_name = "DIR")]
    pub(crate) chap: Option<PathBuf>,
    /// Refuse logins to a volume until the CSI controller has attached it to a node
    #[arg(long)]
    pub(crate) require_attachment: bool,
    /// Be one of several targets of the same volumes: serve those that no other serves, and send initiators there for the rest.
    /// The address is where initiators reach this process itself, on the port of the first portal
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) standby: Option<IpAddr>,
    #[command(flatten)]
    pub(crate) rules: TargetRules,
    /// Where to listen for control: unix:PATH or ADDRESS:PORT, for example 0.0.0.0:7777 or `[::]:7777`
    #[arg(long, value_name = "ENDPOINT")]
    pub(crate) control: String,
    /// JSON file that says which volumes to serve, until this target is told: {"volumes": [{"volume": UUID, "name": NAME,
    /// "iqn": IQN, "blocks": NUMBER OF 4 KIB, "replicas": [{"pool": UUID, "endpoint": "host:port"}]}]}. Missing: no hints
    #[arg(long, value_name = "FILE")]
    pub(crate) volumes: Option<PathBuf>,
    /// Where to serve metrics (GET /metrics, Prometheus' text format), for example 0.0.0.0:9500. Without it nowhere
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub(crate) metrics: Option<SocketAddr>,
    #[command(flatten)]
    pub(crate) runtime: RuntimeArgs,
}

/// What a target holds initiators to.
#[derive(Clone, Debug, Args)]
pub(crate) struct TargetRules {
    /// Only this initiator may log in (its iSCSI name); may be repeated [default: all]
    #[arg(long = "initiator", value_name = "IQN")]
    pub(crate) initiators: Vec<String>,
    /// Seconds that I/O waits while no majority of a volume's replicas answers; then it fails, and initiators try again. Linux'
    /// gives a session up after 120
    #[arg(long, value_name = "SECONDS", default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub(crate) io_wait: u64,
}
