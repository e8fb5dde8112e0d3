//! `ballast backup ship` and `unship`.

use std::time::Duration;

use anyhow::{anyhow, bail};
use ballast_backup::{Error, Repository, Settings};
use ballast_local::datadir::DataDir;
use ballast_local::standby::Placement;
use ballast_standby::{Report, ShipOptions, Shipment, retain_streams};

use super::create::repository_tags;
use super::local::refuse_standby;
use super::plan::checkpoint_prefix;
use crate::cli::backup::{ShipArgs, UnshipArgs};
use crate::commands::continuous::{StateLog, check_group, connect, locate, lock, names, share, supervise};
use crate::output::progress;

/// All shippers of a volume share this lock, and `unship` needs it alone.
const SHIPPING: &str = "ship";
const REOPEN_PAUSE: Duration = Duration::from_secs(5);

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
            Repository::open_or_init(&settings).await?;
            progress(&format!("created a new repository at {}", settings.location));
        }
        opened => _ = opened?,
    }
    let tag = repository_tags(&settings, &args.repository.repository).remove(0);
    let conflict = "is already being shipped to this repository by another command";
    locks.extend(lock(&dir, &args.volumes, &format!("{SHIPPING}-{tag}"), conflict).await?);

    let mut options = ShipOptions::new(format!("local-{tag}"));
    options.interval = Duration::from_secs(args.interval);
    options.checkpoint_interval = args.checkpoint_interval.map(Duration::from_secs);
    let log = StateLog::new(&args.volumes);
    if let Some(signal) = supervise(&dir, volumes, |volumes| upload(&dir, volumes, &settings, &options, &log)).await? {
        log.set(&format!("stopped by {signal}; run the command again to continue"));
    }
    Ok(())
}

async fn upload(
    dir: &DataDir,
    volumes: Vec<Placement>,
    settings: &Settings,
    options: &ShipOptions,
    log: &StateLog,
) -> anyhow::Result<()> {
    // A restarted shipper would replace a repository that is only unmounted.
    while let Err(error) = Repository::open(settings).await {
        log.set(&error.to_string());
        tokio::time::sleep(REOPEN_PAUSE).await;
    }
    let mut shipments = Vec::new();
    for (volume, name) in connect(dir, &volumes).into_iter().zip(names(&volumes)) {
        let mut shipment = Shipment::new(volume, checkpoint_prefix(name.as_str()));
        shipment.volume_name = Some(name.to_string());
        shipments.push(shipment);
    }
    log.set("uploading a checkpoint");
    let on_report = |report: &Report| match &report.problem {
        Some(problem) => log.set(&problem.message),
        None => log.set(&format!("shipping every {} s", options.interval.as_secs())),
    };
    let refusal = ballast_standby::ship(settings, &shipments, options, &on_report).await;
    Err(refusal.into())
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
