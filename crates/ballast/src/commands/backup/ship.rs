//! `ballast backup ship` and `unship`.

use std::time::Duration;

use anyhow::{anyhow, bail};
use ballast_backup::{Error, Repository, Settings};
use ballast_local::datadir::DataDir;
use ballast_local::standby::Placement;
use ballast_standby::internal::{has_shipped, ship_until};
use ballast_standby::{Cause, Report, ShipOptions, Shipment, retain_streams};
use tokio::sync::watch;

use super::create::{create_repository, last_backup, repository_tags};
use super::local::refuse_standby;
use super::plan::checkpoint_prefix;
use crate::cli::backup::{ShipArgs, UnshipArgs};
use crate::commands::StopSignals;
use crate::commands::continuous::{StateLog, check_group, connect, locate, lock, names, share, supervise};
use crate::output::{command, progress};

/// All shippers of a volume share this lock, and `unship` needs it alone.
const SHIPPING: &str = "ship";
const REOPEN_PAUSE: Duration = Duration::from_secs(5);
/// How long the last upload may take. systemd waits 90 s for a service to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) async fn ship(args: ShipArgs) -> anyhow::Result<()> {
    check_group(&args.volumes)?;
    let (dir, settings) = (DataDir::new(&args.dir.data_dir)?, args.repository.settings()?);
    let volumes = locate(&dir, &args.volumes).await?;
    let mut locks = Vec::new();
    for Placement { name, id, is_restoring, .. } in &volumes {
        refuse_standby(&dir, name, *id)?;
        if *is_restoring {
            bail!("the restore of volume {name} is incomplete; finish it before shipping the volume");
        }
        locks.push(share(&dir, name, SHIPPING)?.ok_or_else(|| anyhow!("volume {name} is being unshipped; retry"))?);
    }
    // The tag of a directory is stable only once that exists.
    match Repository::open(&settings).await {
        Err(Error::NoRepository(_)) => {
            let mut was_used = last_backup(&dir, &settings).is_some();
            for volume in connect(&dir, &volumes) {
                for tag in repository_tags(&settings, &args.repository.repository) {
                    was_used |= has_shipped(&volume, &stream(&tag)).await?;
                }
            }
            create_repository(&settings, was_used && !args.new_repository).await?;
        }
        opened => _ = opened?,
    }
    let tag = repository_tags(&settings, &args.repository.repository).remove(0);
    let conflict = "is already being shipped to this repository by another command";
    locks.extend(lock(&dir, &args.volumes, &format!("{SHIPPING}-{tag}"), conflict).await?);

    let mut options = ShipOptions::new(stream(&tag));
    options.interval = Duration::from_secs(args.interval);
    options.checkpoint_interval = args.checkpoint_interval.map(Duration::from_secs);
    let log = StateLog::new(&args.volumes);
    let (mut signals, stop) = (StopSignals::new()?, watch::Sender::new(false));
    let give_up = async {
        log.set(&format!("{}: uploading the last changes", signals.next().await));
        stop.send_replace(true);
        tokio::time::timeout(STOP_TIMEOUT, signals.next()).await.unwrap_or("a timeout")
    };
    let work = |volumes| upload(&dir, volumes, (&settings, &options), &log, stop.subscribe());
    let reason = match supervise(&dir, volumes, give_up, work).await {
        Ok(None) => {
            log.set("stopped after uploading all writes; run the command again to continue");
            return Ok(());
        }
        Ok(Some(cause)) => format!("it was ended by {cause}"),
        Err(error) if *stop.borrow() => error.to_string(),
        Err(error) => return Err(error),
    };
    bail!("the last writes may be missing from the repository; run the command again to upload them: {reason}")
}

fn stream(repository_tag: &str) -> String {
    format!("local-{repository_tag}")
}

async fn upload(
    dir: &DataDir,
    volumes: Vec<Placement>,
    (settings, options): (&Settings, &ShipOptions),
    log: &StateLog,
    mut stop: watch::Receiver<bool>,
) -> anyhow::Result<()> {
    // A restarted shipper would replace a repository that is only unmounted.
    while let Err(error) = Repository::open(settings).await {
        if *stop.borrow() {
            return Err(error.into());
        }
        log.set(&error.to_string());
        _ = tokio::time::timeout(REOPEN_PAUSE, stop.changed()).await;
    }
    let mut shipments = Vec::new();
    for (volume, name) in connect(dir, &volumes).into_iter().zip(names(&volumes)) {
        let mut shipment = Shipment::new(volume, checkpoint_prefix(name.as_str()));
        shipment.volume_name = Some(name.to_string());
        shipments.push(shipment);
    }
    log.set("uploading a checkpoint");
    let on_report = |report: &Report| match &report.problem {
        Some(problem) if problem.cause == Cause::Ambiguous => {
            let unship = command(dir, &format!("backup unship {}", names(&volumes)[0]));
            log.set(&format!("{} (`{unship}` deletes them)", problem.message));
        }
        Some(problem) => log.set(&problem.message),
        None if *stop.borrow() => {}
        None => log.set(&format!("shipping every {} s", options.interval.as_secs())),
    };
    Ok(ship_until(settings, &shipments, options, &on_report, stop.clone()).await?)
}

pub(super) async fn unship(args: UnshipArgs) -> anyhow::Result<()> {
    let dir = DataDir::new(&args.dir.data_dir)?;
    let volumes = locate(&dir, &args.volumes).await?;
    let names = names(&volumes);
    let _locks = lock(&dir, &names, SHIPPING, "is still being shipped; stop that command first").await?;
    for (volume, name) in connect(&dir, &volumes).iter().zip(&names) {
        retain_streams(volume, &[]).await?;
        progress(&format!("the shipping snapshots of volume {name} are deleted; its backups are kept"));
    }
    Ok(())
}
