//! `ballast volume export`. Messages go to standard error, because standard output may carry the image.

use std::io::Write as _;
use std::path::Path;

use anyhow::anyhow;
use ballast_backup::volume::Source as _;
use ballast_backup_volume::{Destination, PoolSource, Selector};
use ballast_local::datadir::DataDir;
use ballast_local::size::ByteSize;
use jiff::Timestamp;

use super::create::find;
use super::local::LocalVolume;
use super::plan::Automatic;
use super::progress::Bar;
use crate::cli::VolumeExportArgs;
use crate::commands::StopSignals;

pub(super) async fn run(args: VolumeExportArgs) -> anyhow::Result<()> {
    let volume = LocalVolume::lock(DataDir::new(&args.dir.data_dir)?, args.name.clone()).await?;
    volume.report()?;
    let (place, destination) = if ["-", "/dev/stdout"].map(Path::new).contains(&args.file.as_path()) {
        (String::from("standard output"), Destination::standard_output())
    } else {
        (args.file.display().to_string(), Destination::open(&args.file, args.overwrite))
    };
    let failed = |error: anyhow::Error| anyhow!("cannot export volume {} to {place}: {error}", args.name);
    let destination = destination.map_err(|error| failed(error.into()))?;

    let mut signals = StopSignals::new()?;
    let temporary = Automatic::for_exports();
    let snapshot = args.snapshot.clone().unwrap_or_else(|| temporary.name(Timestamp::now()));
    let export = async {
        if args.snapshot.is_none() {
            // No signal interrupts this, because the snapshot could then appear after the cleanup.
            volume.take_snapshot(&snapshot).await?;
        }
        tokio::select! {
            amounts = copy(&volume, &snapshot, destination) => amounts,
            signal = signals.next() => Err(anyhow!("stopped by {signal}; the image is incomplete")),
        }
    };
    let result = export.await;
    if args.snapshot.is_none()
        && let Err(error) = delete_snapshots(&volume, &temporary).await
    {
        tracing::warn!(snapshot, %error, "the temporary snapshot may remain; the next export deletes it");
    }
    let (size, data) = result.map_err(failed)?;
    let place = ballast_kubectl::text::escape(&place);
    _ = writeln!(std::io::stderr(), "volume {} exported to {place}, {size} with {data} of data", args.name);
    Ok(())
}

/// Returns the size of the image, and of the data in it.
async fn copy(volume: &LocalVolume, snapshot: &str, destination: Destination) -> anyhow::Result<(ByteSize, ByteSize)> {
    let snapshot = find(volume, &volume.snapshots().await?, snapshot)?;
    let (id, pools) = volume.locate()?;
    let source = PoolSource::open(id, Selector::Id(snapshot.id.parse()?), pools).await?;
    let size = source.info().size;
    let bar = Bar::writing("exporting");
    let data = destination.fill(source, &|at| bar.update(at)).await?;
    Ok((ByteSize(size), ByteSize(data)))
}

/// Includes those of killed exports. The volume's lock shows that no other export is reading them.
async fn delete_snapshots(volume: &LocalVolume, temporary: &Automatic) -> anyhow::Result<()> {
    for snapshot in temporary.obsolete(&volume.snapshots().await?, &[]).into_iter().rev() {
        volume.delete_snapshot(&snapshot.name).await?;
    }
    Ok(())
}
