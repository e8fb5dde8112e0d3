//! Fills a new standby from a volume at its own site, which a planned switchover has left with the promoted state.
//!
//! No name or date shows that the volume still has that state. Only the digest of its content does.

use ballast_api::standby::SEED_PREFIX;
use ballast_backup::volume::{Change, MAX_IO, Sink as _, Source as _};
use ballast_backup::{Digest, Erase as _};
use ballast_backup_volume::{Overwrite, PoolSource};

use crate::error::{Error, Result};
use crate::volume::{Volume, select};

/// The label of the backup of a promoted state. Its value is the [`Digest`] of that state.
pub(crate) const PROMOTED_LABEL: &str = "ballast.promoted";

/// Returns the snapshot's digest, and writes its data to `copy`.
pub(crate) async fn read_all(source: &PoolSource, copy: Option<&Overwrite>) -> Result<String> {
    let (mut digest, mut at) = (Digest::default(), 0);
    while at < source.info().size {
        let page = source.changes(None, at).await.map_err(Error::of_volume)?;
        for change in page.changes {
            let Change::Data(range) = change else { continue };
            for start in range.clone().step_by(MAX_IO as usize) {
                let piece = start..range.end.min(start + MAX_IO);
                let data = source.read(std::slice::from_ref(&piece)).await.map_err(Error::of_volume)?;
                digest.update(start, &data);
                if let Some(copy) = copy {
                    copy.write(start, data).await.map_err(Error::of_volume)?;
                }
            }
        }
        at = page.end;
    }
    Ok(digest.finish())
}

/// Makes the standby equal to the seed, and returns the digest of what it then holds.
pub(crate) async fn copy(seed: &Volume, standby: &Overwrite) -> Result<String> {
    let release = async || seed.delete(select(&seed.view().await?, SEED_PREFIX, |_, _| true)).await;
    release().await?;
    let source = seed.source(seed.take(SEED_PREFIX).await?).await?;
    let copy = async {
        standby.erase(0..standby.size()).await.map_err(Error::of_volume)?;
        read_all(&source, Some(standby)).await
    };
    let digest = copy.await;
    release().await?;
    digest
}
