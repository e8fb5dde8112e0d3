//! `ballast volume repair`, `ballast volume scale`, `ballast pool drain` and `ballast pool remove`.

use std::time::{Duration, Instant};

use anyhow::bail;
use ballast_local::datadir::DataDir;
use ballast_local::names::VolumeName;
use ballast_local::protocol::{Request, Response, ask, detailed_status, remove_pool};
use ballast_local::report::RepairProgress;

use crate::cli::{DataDirArg, PoolDrainArgs, PoolRemoveArgs, VolumeRepairArgs, VolumeScaleArgs, confirm};
use crate::output::{command, progress};

const POLL: Duration = Duration::from_millis(300);
/// An obstacle is reported after this long. Elections and reclaiming space usually take less.
const BLOCKED_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) async fn repair(args: VolumeRepairArgs) -> anyhow::Result<()> {
    change(&args.dir, Request::RepairVolume { name: args.name }).await
}

pub(super) async fn scale(args: VolumeScaleArgs) -> anyhow::Result<()> {
    if !args.yes && confirm::is_interactive() {
        let volumes = detailed_status(&DataDir::new(&args.dir.data_dir)?).await?.report.volumes;
        let present =
            volumes.iter().find(|volume| volume.name == args.name.as_str()).map_or(0, |one| one.replicas.len());
        if let surplus @ 1.. = present.saturating_sub(args.replicas.into()) {
            confirm::require(&format!("Delete {surplus} of the {present} replicas of {}?", args.name))?;
        }
    }
    change(&args.dir, Request::ScaleVolume { name: args.name, replicas: args.replicas.into() }).await
}

pub(super) async fn drain(args: PoolDrainArgs) -> anyhow::Result<()> {
    change(&args.dir, Request::DrainPool { pool: args.pool.clone(), draining: !args.cancel }).await?;
    if args.cancel {
        progress(&format!("{} accepts replicas again", args.pool));
    } else {
        let remove = command(&DataDir::new(&args.dir.data_dir)?, &format!("pool remove {}", args.pool));
        progress(&format!("{} is drained; to delete it, run `{remove}`", args.pool));
    }
    Ok(())
}

pub(super) async fn remove(args: PoolRemoveArgs) -> anyhow::Result<()> {
    let (dir, pool) = (DataDir::new(&args.dir.data_dir)?, args.pool);
    // This comes first, so that a pool which is refused is not drained either.
    if !remove_pool(&dir, pool.clone()).await?.blocked_by.is_empty() {
        change(&args.dir, Request::DrainPool { pool: pool.clone(), draining: true }).await?;
        remove_drained(&dir, &pool).await?;
    }
    progress(&format!("{pool} is removed; if you start with --pools, lower the count, or a new pool takes its place"));
    Ok(())
}

/// Waits for the deletion of former replicas, which may outlast the drain.
async fn remove_drained(dir: &DataDir, pool: &str) -> anyhow::Result<()> {
    let deadline = Instant::now() + BLOCKED_TIMEOUT;
    loop {
        let volumes = remove_pool(dir, pool.to_owned()).await?.blocked_by;
        if volumes.is_empty() {
            return Ok(());
        }
        if Instant::now() >= deadline {
            bail!(
                "{pool} was kept, because its replicas of {} may still be needed; check `ballast status` and retry, \
                 or end the drain with `ballast pool drain {pool} --cancel`",
                volumes.join(", ")
            );
        }
        tokio::time::sleep(POLL).await;
    }
}

async fn change(dir: &DataDirArg, request: Request) -> anyhow::Result<()> {
    let dir = DataDir::new(&dir.data_dir)?;
    let Response::Changing(volumes) = ask(&dir, &request).await? else {
        bail!("unexpected response from `ballast up`; use the same version for both");
    };
    for name in &volumes {
        follow(&dir, name).await?;
    }
    Ok(())
}

/// Prints the progress of a volume until its replicas are as wanted.
async fn follow(dir: &DataDir, name: &VolumeName) -> anyhow::Result<()> {
    let (mut shown, mut last_progress) = (String::new(), Instant::now());
    loop {
        let Response::Progress(state) = ask(dir, &Request::Advance { name: name.clone() }).await? else {
            bail!("unexpected response from `ballast up`; use the same version for both");
        };
        match state {
            RepairProgress::Done { replicas } => {
                progress(&format!("volume {name}: {replicas} of {replicas} replicas are current"));
                return Ok(());
            }
            RepairProgress::Working(text) => {
                if text != shown {
                    progress(&format!("volume {name}: {text}"));
                }
                (shown, last_progress) = (text, Instant::now());
            }
            RepairProgress::Blocked(reason) if last_progress.elapsed() > BLOCKED_TIMEOUT => {
                bail!("{reason}. `ballast up` will resume the change to volume {name} when possible");
            }
            RepairProgress::Blocked(_) => {}
        }
        tokio::time::sleep(POLL).await;
    }
}
