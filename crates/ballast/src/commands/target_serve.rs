//! `ballast target serve`: the target and its control service.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ballast_target::volume::serve::{Changes, Features, LimitSource, TargetOptions, serve_target_with};

use super::{StopSignals, listen};
use crate::cli::TargetServeArgs;
use crate::hints;

pub(super) async fn run(args: TargetServeArgs) -> anyhow::Result<()> {
    let mut signals = StopSignals::new()?;
    let control = listen::endpoint(args.control.parse()?);
    let shutdown = Box::pin(async move {
        let signal = signals.next().await;
        tracing::info!(signal, "stopping");
    });
    let volumes = hints::volumes(args.volumes.as_deref());
    let file = args.volumes.clone().filter(|_| args.standby.is_some());
    let changes = file.map(|file| Arc::new(move || hints::reload_volumes(&file)) as Changes);
    let mut features = Features::default();
    features.require_attachment = args.require_attachment;
    features.handover = args.handover;
    features.nvme_portals = args.nvme_portals.iter().copied().map(listen::address).collect();
    features.nvme_peers.clone_from(&args.nvme_peers);
    features.hosts.clone_from(&args.hosts);
    features.limits = args.volumes.clone().map(|file| Arc::new(move || hints::limits(&file)) as LimitSource);
    let TargetServeArgs { portals, advertise, chap, metrics, standby, rules, .. } = args;
    let portals: Vec<SocketAddr> = portals.into_iter().map(listen::address).collect();
    let metrics = metrics.map(listen::address);
    anyhow::ensure!(
        standby.is_none_or(|address| !address.is_unspecified()),
        "--standby must be an address at which initiators can reach this process, not {}",
        standby.map(|address| address.to_string()).unwrap_or_default()
    );
    let (io_wait, initiators) = (Duration::from_secs(rules.io_wait), rules.initiators);
    let standby = standby.zip(portals.first()).map(|(address, portal)| SocketAddr::new(address, portal.port()));
    let options = TargetOptions {
        portals,
        advertise,
        chap,
        control,
        volumes,
        changes,
        io_wait,
        initiators,
        standby,
        metrics,
        shutdown,
    };
    serve_target_with(options, features).await?;
    Ok(())
}
