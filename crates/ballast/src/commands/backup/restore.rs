//! `ballast backup restore`.

use std::path::Path;

use anyhow::{anyhow, bail};
use ballast_backup::volume::Sink;
use ballast_backup::{BackupInfo, Repository};
use ballast_backup_volume::{FileSink, VolumeSink};
use ballast_local::datadir::DataDir;
use ballast_local::protocol::{begin_restore, finish_restore};
use indicatif::HumanBytes;

use super::local::LocalVolume;
use super::progress::Bar;
use crate::cli::backup::RestoreArgs;
use crate::commands::StopSignals;
use crate::output::progress;

pub(super) async fn run(args: RestoreArgs) -> anyhow::Result<()> {
    let repository = Repository::open(&args.repository.settings()?).await?;
    let backup = repository.describe(&args.backup).await?;
    match (args.volume, args.to_file) {
        (_, Some(path)) => to_file(&repository, &backup, &path).await,
        (Some(name), None) => {
            let volume = LocalVolume::lock(DataDir::new(&args.dir.data_dir)?, name).await?;
            to_volume(&repository, &backup, &volume, args.replicas.map(usize::from)).await
        }
        (None, None) => bail!("name a new volume, or use --to-file"),
    }
}

async fn to_file(repository: &Repository, backup: &BackupInfo, path: &Path) -> anyhow::Result<()> {
    let mut signals = StopSignals::new()?;
    let sink = FileSink::create(path, backup.snapshot.size)?;
    // Returning drops the sink, which removes the partial file.
    let written = tokio::select! {
        written = fill(repository, backup, &sink) => written?,
        signal = signals.next() => bail!("the restore was stopped by {signal}"),
    };
    progress(&format!("backup {} restored to {}, {written} of data", backup.name, path.display()));
    Ok(())
}

async fn to_volume(
    repository: &Repository,
    backup: &BackupInfo,
    volume: &LocalVolume,
    replicas: Option<usize>,
) -> anyhow::Result<()> {
    let (name, size) = (&volume.name, backup.snapshot.size);
    let new = begin_restore(&volume.dir, name.clone(), size, replicas, backup.name.to_string()).await?;
    let pools = new.pools.iter().map(|(id, pool)| (*id, volume.endpoint(pool))).collect();
    let filled = async { fill(repository, backup, &VolumeSink::open(new.id, size, pools).await?).await };
    let written = filled.await.map_err(|error| {
        anyhow!(
            "{error}\nvolume {name} is incomplete and is not served; restore to it again, or remove it with \
             `ballast volume delete {name}`"
        )
    })?;
    let served = finish_restore(&volume.dir, new.id).await? && volume.wait_until_served().await;
    progress(&format!("backup {} restored to volume {name}, {written} of data: {}", backup.name, name.iqn()));
    if !served {
        progress("the target does not serve the volume yet; see `ballast status`");
    }
    Ok(())
}

async fn fill(repository: &Repository, backup: &BackupInfo, sink: &impl Sink) -> anyhow::Result<HumanBytes> {
    let bar = Bar::new();
    let restored = repository.restore(backup, sink, &|progress| bar.update(progress)).await?;
    Ok(HumanBytes(restored.written_bytes))
}
