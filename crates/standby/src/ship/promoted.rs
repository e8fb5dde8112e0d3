//! Backs up the state with which a volume was promoted, so that the old site need not download it to fail back.

use ballast_api::standby::PROMOTED_PREFIX;
use ballast_backup::volume::Source as _;
use ballast_backup::{BackupInfo, CreateRequest, Repository};

use super::shipment::Shipment;
use crate::error::{Error, Result};
use crate::seed::{PROMOTED_LABEL, read_all};
use crate::volume::select;

/// Until the backup expires, the data that it shares with the checkpoints cannot be merged.
const LIFETIME_MS: u64 = 7 * 24 * 3600 * 1000;

/// Call it before the first checkpoint, which then builds on this backup. Only a failure of the store is an error.
pub(super) async fn back_up(repository: &Repository, shipment: &Shipment) -> Result<()> {
    let Some(snapshot) = select(&shipment.volume.view().await?, PROMOTED_PREFIX, |_, _| true).pop() else {
        return Ok(());
    };
    let create = async {
        let source = shipment.source(snapshot).await?;
        let mut request = CreateRequest::new(shipment.name(source.info().taken_ms, ".promoted")?);
        request.labels.clone_from(&shipment.labels);
        request.labels.insert(PROMOTED_LABEL.to_owned(), read_all(&source, None).await?);
        Ok(Box::pin(repository.create(&request, &source, &|_| {})).await?)
    };
    match create.await {
        Err(Error::Repository(error)) if error.is_transient() => Err(error.into()),
        Err(error) => {
            tracing::warn!(%error, "cannot back up the promoted state; failing back will download the whole volume");
            release(shipment).await
        }
        Ok(_) => Ok(()),
    }
}

/// Deletes the snapshot of the promoted state.
pub(super) async fn release(shipment: &Shipment) -> Result<()> {
    shipment.volume.delete(select(&shipment.volume.view().await?, PROMOTED_PREFIX, |_, _| true)).await
}

/// Whether `backup` is a promoted state that may go, now that the `kept` checkpoint exists.
pub(super) fn has_expired(backup: &BackupInfo, kept: &BackupInfo) -> bool {
    backup.labels.contains_key(PROMOTED_LABEL)
        && backup.snapshot.volume_id == kept.snapshot.volume_id
        && kept.snapshot.taken_ms.saturating_sub(backup.snapshot.taken_ms) > LIFETIME_MS
}
