//! `ballast volume repair`, `ballast volume scale` and `ballast pool drain`.

use std::time::{Duration, Instant};

use anyhow::bail;
use ballast_local::datadir::DataDir;
use ballast_local::names::VolumeName;
use ballast_local::protocol::{Request, Response, ask};
use ballast_local::report::RepairProgress;

use crate::cli::{DataDirArg, PoolDrainArgs, VolumeRepairArgs, VolumeScaleArgs};
use crate::output::progress;

const POLL: Duration = Duration::from_millis(300);
/// An obstacle is reported after this long. Elections and reclaiming space usually take less.
const BLOCKED_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) async fn repair(args: VolumeRepairArgs) -> anyhow::Result<()> {
    change(&args.dir, Request::RepairVolume { name: args.name }).await
}

pub(super) async fn scale(args: VolumeScaleArgs) -> anyhow::Result<()> {
    change(&args.dir, Request::ScaleVolume { name: args.name, replicas: args.replicas.into() }).await
}

pub(super) async fn drain(args: PoolDrainArgs) -> anyhow::Result<()> {
    change(&args.dir, Request::DrainPool { pool: args.pool.clone(), draining: !args.cancel }).await?;
    let outcome = match args.cancel {
        true => "accepts replicas again",
        false => "is drained; to remove it, stop `ballast up` and delete the pool's directory",
    };
    progress(&format!("{} {outcome}", args.pool));
    Ok(())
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
