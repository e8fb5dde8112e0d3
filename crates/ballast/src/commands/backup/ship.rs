//! `ballast backup ship` and `unship`.

use std::time::Duration;

use anyhow::{anyhow, bail};
use ballast_backup::{Error, Repository, Settings};
use ballast_local::backups;
use ballast_local::datadir::DataDir;
use ballast_local::internal::HostState;
use ballast_local::names::VolumeName;
use ballast_local::protocol::detailed_status;
use ballast_local::standby::Placement;
use ballast_standby::internal::{Control, has_shipped, ship_until};
use ballast_standby::{Cause, Problem, Report, ShipOptions, Shipment, retain_streams};
use tokio::sync::watch;

use super::create::{create_repository, last_backup, repository_tags};
use super::local::refuse_standby;
use super::plan::{checkpoint_prefix, stream};
use super::status::{self, SHIPPING, shipping_to};
use crate::cli::backup::{ShipArgs, UnshipArgs};
use crate::commands::StopSignals;
use crate::commands::continuous::{StateLog, check_group, connect, locate, lock, names, share, supervise};
use crate::output::{command, progress};

const STATUS_TIMEOUT: Duration = Duration::from_secs(10);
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
            let mut was_used =
                last_backup(&dir, &settings).is_some() || status::was_shipped_to(&dir, &settings).await?;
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
    locks.extend(lock(&dir, &args.volumes, &shipping_to(&tag), conflict).await?);

    let mut options = ShipOptions::new(stream(&tag));
    options.interval = Duration::from_secs(args.interval);
    options.checkpoint_interval = args.checkpoint_interval.map(Duration::from_secs);
    options.history = args.history.map(Duration::from_secs);
    let log = StateLog::new(&args.volumes);
    let (mut signals, control) = (StopSignals::new()?, watch::Sender::new(Control::default()));
    let give_up = async {
        log.set(&format!("{}: uploading the last changes", signals.next().await));
        control.send_replace(Control::new(true, are_unused(&dir, &args.volumes).await));
        tokio::time::timeout(STOP_TIMEOUT, signals.next()).await.unwrap_or("a timeout")
    };
    let work = |volumes| upload(&dir, volumes, (&settings, &options, &tag), &log, control.subscribe());
    let reason = match supervise(&dir, volumes, give_up, work).await {
        Ok(None) => {
            let detail = match control.borrow().is_unused {
                true => "no host uses the volumes, so a standby can be promoted with --planned",
                false => "a connected or absent host may still write, so this is no planned switchover",
            };
            log.set(&format!("stopped after uploading all writes; {detail}; run the command again to continue"));
            return Ok(());
        }
        Ok(Some(cause)) => format!("it was ended by {cause}"),
        Err(error) if control.borrow().stop => error.to_string(),
        Err(error) => return Err(error),
    };
    bail!("the last writes may be missing from the repository; run the command again to upload them: {reason}")
}

/// Whether the volumes are served, and have neither a session nor an absent host.
async fn are_unused(dir: &DataDir, names: &[VolumeName]) -> bool {
    let Ok(Ok(status)) = tokio::time::timeout(STATUS_TIMEOUT, detailed_status(dir)).await else { return false };
    let volumes = &status.report.volumes;
    names.iter().all(|name| {
        let mut hosts = status.hosts.get(name.as_str()).into_iter().flatten();
        volumes.iter().any(|volume| volume.name == name.as_str() && volume.sessions == Some(0))
            && hosts.all(|host| host.state != HostState::Absent)
    })
}

async fn upload(
    dir: &DataDir,
    volumes: Vec<Placement>,
    (settings, options, tag): (&Settings, &ShipOptions, &str),
    log: &StateLog,
    mut control: watch::Receiver<Control>,
) -> anyhow::Result<()> {
    let record = |report: &Report| {
        for volume in &volumes {
            if let Err(error) = status::record(dir, volume.id, (tag, &settings.location.to_string()), report) {
                tracing::debug!(%error, "cannot store the shipper's report");
            }
        }
    };
    let mut report = Report::default();
    // A restarted shipper would replace a repository that is only unmounted.
    while let Err(error) = Repository::open(settings).await {
        if control.borrow().stop {
            return Err(error.into());
        }
        log.set(&error.to_string());
        report.problem = Some(Problem::from(&error.into()));
        record(&report);
        _ = tokio::time::timeout(REOPEN_PAUSE, control.changed()).await;
    }
    record(&Report::default());
    let mut shipments = Vec::new();
    for (volume, name) in connect(dir, &volumes).into_iter().zip(names(&volumes)) {
        let mut shipment = Shipment::new(volume, checkpoint_prefix(name.as_str()));
        shipment.volume_name = Some(name.to_string());
        shipments.push(shipment);
    }
    log.set("uploading a checkpoint");
    let print = |report: &Report| match &report.problem {
        Some(problem) if problem.cause == Cause::Ambiguous => {
            let unship = command(
                dir,
                &format!("backup unship {}", Vec::from_iter(volumes.iter().map(|it| it.name.as_str())).join(" ")),
            );
            log.set(&format!("{} (`{unship}` deletes them)", problem.message));
        }
        Some(problem) => log.set(&problem.message),
        None if control.borrow().stop => {}
        None => log.set(&format!("shipping every {} s", options.interval.as_secs())),
    };
    let on_report = |report: &Report| {
        record(report);
        print(report);
    };
    Ok(ship_until(settings, &shipments, options, &on_report, control.clone()).await?)
}

pub(super) async fn unship(args: UnshipArgs) -> anyhow::Result<()> {
    let dir = DataDir::new(&args.dir.data_dir)?;
    let volumes = locate(&dir, &args.volumes).await?;
    let names = names(&volumes);
    let _locks = lock(&dir, &names, SHIPPING, "is still being shipped; stop that command first").await?;
    for (volume, name) in connect(&dir, &volumes).iter().zip(&names) {
        retain_streams(volume, &[]).await?;
        backups::shipped(&dir, volume.id())?.into_iter().try_for_each(|(_, path)| std::fs::remove_file(path))?;
        progress(&format!("the shipping snapshots of volume {name} are deleted; its backups are kept"));
    }
    Ok(())
}
