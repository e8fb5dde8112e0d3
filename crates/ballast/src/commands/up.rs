//! `ballast up`: runs a local cluster in the foreground until a signal stops it.

use std::ffi::OsString;
use std::path::Path;

use anyhow::{anyhow, ensure};
use ballast_local::datadir::DataDir;
use ballast_local::internal::{check_user, prepare_pools_on};
use ballast_local::supervisor::TargetOptions;
use ballast_local::up::{NvmeOptions, Running, UpError, UpOptions, check_portals};
use ballast_target::server::secrets::read_accounts;

use super::{StopSignals, address, dashboard, systemd};
use crate::cli::UpArgs;
use crate::memory;
use crate::output::{print, progress};

pub(super) async fn run(args: UpArgs, child_args: Vec<OsString>) -> anyhow::Result<()> {
    let failed = |action| move |source| UpError::Io { action, source };
    let program = std::env::current_exe().map_err(failed("find the ballast executable"))?;
    let mut signals = StopSignals::new().map_err(failed("install signal handlers"))?;
    let dir = DataDir::new(&args.dir.data_dir)?;
    let default_dir = args.dir.data_dir == Path::new("./ballast-data");
    let read_only = args.read_only;
    let options = UpOptions {
        program,
        child_args,
        pools: args.pools,
        pool_size: args.pool_size,
        replicas: args.replicas,
        volumes: args.volumes.into_iter().map(|volume| (volume.name, volume.size)).collect(),
        read_only: read_only.clone(),
        cache: args.cache.unwrap_or_else(memory::default_cache),
        read_only_percent: args.read_only_percent,
        target: TargetOptions {
            portals: args.portals,
            standby: args.standby,
            chap: args.chap,
            initiators: args.rules.initiators,
            io_wait: args.rules.io_wait,
        },
        progress,
    };
    let mut nvme = NvmeOptions::default();
    nvme.portals = args.nvme_portals;
    nvme.standby = args.nvme_standby;
    nvme.new_volumes = args.protocol.unwrap_or_default();
    ensure!(
        !args.require_initialized || (dir.is_initialized()? && dir.scan_pools().is_ok_and(|pools| !pools.is_empty())),
        "{} is not an initialized data directory; mount its disk, or start once without --require-initialized",
        dir.root().display()
    );
    check_user(&dir)?;
    dir.create()?;
    let _lock = dir.lock()?;
    args.settings.notes().iter().for_each(|note| progress(note));
    let initialized = dir.check_format()?;
    check_portals(&options.target).await?;
    nvme.check(&options.target).await?;
    if let Some(standby) = options.target.standby {
        for portal in options.target.portals.iter().filter(|it| it.ip() != standby.ip() && !it.ip().is_loopback()) {
            progress(&format!("WARNING: after a takeover, the hosts of {portal} must be able to reach {standby}"));
        }
    }
    // A clear error now beats a target in a restart loop.
    options.target.chap.as_deref().map(read_accounts).transpose().map_err(|error| anyhow!("--chap: {error}"))?;
    let pools = tokio::select! {
        pools = prepare_pools_on(&dir, initialized, &options, &args.disks) => pools?,
        signal = signals.next() => {
            progress(&format!("{signal}: stopped before startup"));
            return Ok(());
        }
    };
    let metrics = super::exporter::local_addresses(args.metrics, &pools, options.target.standby.is_some())?;
    for (name, address) in &metrics {
        progress(&format!("metrics of {name}: http://{address}/metrics"));
    }
    let extra_args = |name: &str| {
        let mut extra = super::exporter::child_args(&metrics, name);
        if pools.iter().any(|pool| pool.name == name) {
            extra.extend(args.tuning.to_args());
        }
        extra
    };
    let mut running = Running::start_with_nvme(&dir, &pools, options, &nvme, &extra_args)?;
    if !args.no_rebalance {
        running.start_rebalancing();
    }
    // Startup must continue on a full disk, because freeing space needs a running cluster.
    let save_options = || {
        if let Err(error) = args.settings.save() {
            progress(&format!("WARNING: cannot save the options: {error}; give them again at the next start"));
        }
    };
    let bring_up = async {
        running.bring_up(initialized).await?;
        // Only now, so that a start that fails changes no option.
        save_options();
        let status = running.status().await;
        let volumes = || status.volumes.iter().map(|volume| volume.name.as_str());
        for name in read_only.iter().filter(|name| !volumes().any(|volume| volume == name.as_str())) {
            let nearest = ballast_input::nearest(name.as_str(), volumes()).unwrap_or("none");
            tracing::warn!("--read-only {name} has no effect until that volume exists; the nearest name is {nearest}");
        }
        let block = address::address_block(&status, &nvme.all_portals(), dir.root(), default_dir);
        print(&block).unwrap_or_else(|error| tracing::debug!(%error, "cannot print the addresses"));
        if let Some(address) = args.dashboard {
            dashboard::start_beside_up(address, &dir);
        }
        systemd::notify("READY=1");
        Ok::<(), UpError>(())
    };
    let started = tokio::select! {
        started = bring_up => started.map(|()| None),
        signal = signals.next() => {
            // The target may already have served with them, and the next start must not drop a new --chap.
            save_options();
            Ok(Some(signal))
        }
    };
    let cause = match &started {
        Ok(Some(signal)) => signal,
        Ok(None) => signals.next().await,
        Err(_) => "startup failed",
    };
    systemd::notify("STOPPING=1");
    progress(&format!("{cause}: stopping the target, then the pools"));
    tokio::select! {
        () = running.stop() => progress("stopped"),
        // Children are killed when the runtime ends.
        signal = signals.next() => progress(&format!("{signal} again: killing the remaining processes")),
    }
    Ok(started.map(|_| ())?)
}
