//! `ballast volume import`. The volume is withheld like that of a restore until the copy is complete.

use anyhow::anyhow;
use ballast_api::{Frontend, VolumeId};
use ballast_backup_volume::{Image, VolumeSink};
use ballast_local::datadir::DataDir;
use ballast_local::protocol::{Request, Response, RestoringVolume, ask, begin_import, finish_restore, set_protocol};
use ballast_local::size::ByteSize;

use super::local::LocalVolume;
use super::progress::Bar;
use crate::cli::VolumeImportArgs;
use crate::commands::StopSignals;
use crate::commands::access::Access;

pub(super) async fn run(args: VolumeImportArgs) -> anyhow::Result<()> {
    let failed = |error: &dyn std::fmt::Display| format!("cannot import {}: {error}", args.file.display());
    let image = match args.size {
        Some(ByteSize(len)) => Image::open_stream(&args.file, len, args.raw),
        None => Image::open(&args.file, args.raw),
    };
    let image = image.map_err(|error| anyhow!(failed(&error)))?;
    let (len, size, name) = (image.byte_len(), image.volume_size(), &args.name);
    let volume = LocalVolume::lock(DataDir::new(&args.dir.data_dir)?, name.clone()).await?;
    let mut signals = StopSignals::new()?;
    let new = begin_import(&volume.dir, name.clone(), size, args.replicas.map(usize::from), &args.file).await?;
    let result = tokio::select! {
        written = fill(&volume, &new, image, args.protocol) => written,
        signal = signals.next() => Err(anyhow!("stopped by {signal}")),
    };
    let written = match result {
        Ok(written) => written,
        Err(error) => {
            let state = match discard(&volume, new.id).await {
                Ok(()) => format!("volume {name} was not created"),
                Err(_) => format!(
                    "volume {name} is incomplete and is not served; run the command again, or remove the volume with \
                     `{}`",
                    volume.command(&format!("volume delete {name}"))
                ),
            };
            return Err(anyhow!("{}\n{state}", failed(&error)));
        }
    };
    let served = finish_restore(&volume.dir, new.id).await? && volume.wait_until_served().await;
    let event = format!("volume {name} imported, {} with {} of data", ByteSize(size), ByteSize(written));
    let (access, output) = (Access::of(&volume.dir, name).await?, args.output);
    access.announce(output, &event);
    if size > len {
        output.message(&format!("the volume ends with {} more zero bytes, to fill its last 4 KiB block", size - len));
    }
    if !served {
        output.message(&format!("the target does not serve the volume yet; see `{}`", volume.command("status")));
    }
    let mut result = access.to_json(served);
    result["size_bytes"] = size.into();
    result["written_bytes"] = written.into();
    output.result(&result)
}

async fn fill(
    volume: &LocalVolume,
    new: &RestoringVolume,
    image: Image,
    protocol: Option<Frontend>,
) -> anyhow::Result<u64> {
    if let Some(protocol) = protocol {
        set_protocol(&volume.dir, volume.name.clone(), protocol).await?;
    }
    let pools = volume.and_other_pools(new.pools.iter().map(|(id, pool)| (*id, volume.endpoint(pool))));
    let sink = VolumeSink::open(new.id, image.volume_size(), pools).await?;
    let bar = Bar::writing("importing");
    Ok(image.copy_to(&sink, &|at| bar.update(at)).await?)
}

/// An import cannot resume, so its volume would only take space. The name may be another volume's by now.
async fn discard(volume: &LocalVolume, id: VolumeId) -> anyhow::Result<()> {
    let Response::Status(status) = ask(&volume.dir, &Request::Status).await? else {
        anyhow::bail!("unexpected response from `ballast up`");
    };
    if status.volumes.iter().any(|known| known.id == id.to_string()) {
        ask(&volume.dir, &Request::DeleteVolume { name: volume.name.clone() }).await?;
    }
    Ok(())
}
