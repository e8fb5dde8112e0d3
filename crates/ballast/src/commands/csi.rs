//! `ballast csi`: the two halves of the CSI driver.

use std::path::PathBuf;

use ballast_csi::{controller, node};
use ballast_rpc::Endpoint;
use clap::{Args, Subcommand};

use super::StopSignals;

#[derive(Debug, Subcommand)]
pub(crate) enum CsiCommand {
    /// Serve the controller service to the CSI sidecars
    Controller(CommonArgs),
    /// Serve the node service to the kubelet
    Node(NodeArgs),
}

#[derive(Debug, Args)]
pub(crate) struct CommonArgs {
    /// Socket to serve CSI on
    #[arg(long, env = "CSI_ENDPOINT", default_value = "unix:/csi/csi.sock")]
    endpoint: Endpoint,
    /// Namespace that Ballast is installed in
    #[arg(long, env = "NAMESPACE", default_value = "openebs")]
    namespace: String,
}

#[derive(Debug, Args)]
pub(crate) struct NodeArgs {
    #[command(flatten)]
    common: CommonArgs,
    /// Name of this node in Kubernetes
    #[arg(long, env = "NODE_NAME", value_name = "NAME")]
    node_name: String,
    /// The kubelet's root directory, mounted at the same path as on the host
    #[arg(long, default_value = "/var/lib/kubelet", value_name = "DIR")]
    kubelet_dir: PathBuf,
    /// Where the host's root file system is mounted
    #[arg(long, default_value = "/host", value_name = "DIR")]
    host_root: PathBuf,
    /// Address to serve gRPC health checks on
    #[arg(long, value_name = "ADDRESS:PORT")]
    health_listen: Option<Endpoint>,
}

pub(super) fn run(command: CsiCommand) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(serve(command));
    // A thread that is blocked on a dead disk must not delay the exit.
    runtime.shutdown_background();
    result
}

async fn serve(command: CsiCommand) -> anyhow::Result<()> {
    let mut signals = StopSignals::new()?;
    let client = ballast_kubeutil::connect().await?;
    let stop = async move {
        let signal = signals.next().await;
        tracing::info!(signal, "stopping");
    };
    match command {
        CsiCommand::Controller(args) => controller::run(client, &args.namespace, &args.endpoint, stop).await?,
        CsiCommand::Node(NodeArgs { common, node_name, kubelet_dir, host_root, health_listen }) => {
            let CommonArgs { endpoint, namespace } = common;
            let health_listen = health_listen.map(super::listen::endpoint);
            let options = node::Options { endpoint, namespace, node_name, kubelet_dir, host_root, health_listen };
            node::run(client, options, stop).await?;
        }
    }
    Ok(())
}
