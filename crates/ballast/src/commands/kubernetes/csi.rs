//! `ballast csi`: the two halves of the CSI driver.

use std::sync::Arc;

use ballast_csi::calls::Observer;
use ballast_csi::{controller, node};
use ballast_metrics::calls::Calls;

use crate::cli::{CsiArgs, CsiCommand, CsiNodeArgs, MetricsArg};
use crate::commands::StopSignals;

pub(super) fn run(command: CsiCommand) -> anyhow::Result<()> {
    if let CsiCommand::FreezeGuard { device } = &command {
        return Ok(node::freeze_guard::run(device)?);
    }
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
        CsiCommand::Controller(args) => {
            let observer = observer("csi-controller", args.metrics);
            controller::run_with(client, &args.namespace, &args.endpoint, observer, stop).await?;
        }
        CsiCommand::Node(CsiNodeArgs { common, node_name, kubelet_dir, host_root, health_listen }) => {
            let CsiArgs { endpoint, namespace, metrics } = common;
            let health_listen = health_listen.map(crate::commands::listen::endpoint);
            let options = node::Options { endpoint, namespace, node_name, kubelet_dir, host_root, health_listen };
            node::run_with(client, options, observer("csi-node", metrics), stop).await?;
        }
        CsiCommand::FreezeGuard { .. } => unreachable!("it runs without a runtime"),
    }
    Ok(())
}

fn observer(component: &'static str, arg: MetricsArg) -> Option<Observer> {
    let calls = Calls::new(&crate::commands::exporter::start(component, arg)?);
    Some(Arc::new(move |method, code, time| calls.record(method, &format!("{code:?}"), time)))
}
