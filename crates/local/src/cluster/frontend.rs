//! The protocol of each volume. A volume without a record uses iSCSI.
//!
//! ```text
//! create: write the record -> create the volume
//! change: close the volume -> check for sessions -> write the record -> update the targets
//! ```

use ballast_api::{Cause, Frontend, VolumeId};
use ballast_planner::internal::verdict::Hold;

use super::Cluster;
use super::error::{SnapshotError, VolumeError};
use super::model::Volume;
use crate::backups::RestoreMarker;
use crate::intents;
use crate::names::VolumeName;

#[derive(Debug, thiserror::Error)]
pub(crate) enum FrontendError {
    #[error(transparent)]
    Volume(#[from] VolumeError),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error("the target does not listen for NVMe/TCP; restart Ballast with the option --nvme-portal 127.0.0.1:4420")]
    NoPortal,
    #[error("volume {volume} has {sessions} session(s); disconnect its hosts before changing the protocol")]
    InUse { volume: VolumeName, sessions: u32 },
}

impl Cluster {
    /// Fails unless the targets listen for this protocol.
    pub(crate) fn require_portal(&self, frontend: Frontend) -> Result<(), FrontendError> {
        if self.listens_for(frontend) { Ok(()) } else { Err(FrontendError::NoPortal) }
    }

    fn listens_for(&self, frontend: Frontend) -> bool {
        frontend == Frontend::Iscsi || !self.nvme_portals.is_empty()
    }

    /// Changes the protocol of a volume without sessions. Returns whether the targets were updated already.
    pub(crate) async fn set_frontend(&self, name: &VolumeName, frontend: Frontend) -> Result<bool, FrontendError> {
        self.require_portal(frontend)?;
        let _change = self.changes.lock().await;
        let volume = self.ready_volume(name)?;
        let changed = self.change_frontend(&volume, frontend).await;
        // After a refusal, this reopens the volume.
        let served = self.push_volumes_or_retry().await;
        changed.map(|()| served)
    }

    async fn change_frontend(&self, volume: &Volume, frontend: Frontend) -> Result<(), FrontendError> {
        if self.frontend(volume.id)? == frontend {
            return Ok(());
        }
        let _closed = self.close(volume.id).ok_or_else(|| SnapshotError::RollbackInProgress(volume.name.clone()))?;
        if !RestoreMarker::of(&self.dir, volume.id).is_set().map_err(SnapshotError::Intent)? {
            self.ensure_unused(volume).await.map_err(|error| match error {
                VolumeError::Snapshot(SnapshotError::InUse { volume, sessions }) => {
                    FrontendError::InUse { volume, sessions }
                }
                other => other.into(),
            })?;
        }
        Ok(self.record_frontend(volume.id, frontend).await?)
    }

    pub(super) fn frontend(&self, id: VolumeId) -> Result<Frontend, SnapshotError> {
        Ok(intents::frontend(&self.dir, id).read().map_err(SnapshotError::Intent)?.unwrap_or_default())
    }

    /// `None` if the targets do not listen for the volume's protocol. They then do not get the volume.
    pub(super) fn served_frontend(&self, id: VolumeId) -> Result<Option<Frontend>, SnapshotError> {
        let frontend = self.frontend(id)?;
        Ok(self.listens_for(frontend).then_some(frontend))
    }

    pub(super) async fn record_frontend(&self, id: VolumeId, frontend: Frontend) -> Result<(), SnapshotError> {
        let record = (frontend != Frontend::default()).then_some(frontend);
        intents::frontend(&self.dir, id).write(record).await.map_err(SnapshotError::Intent)
    }

    /// Explains why a volume without a portal is not served.
    pub(super) fn portal_hold(&self, volume: &Volume) -> Option<Hold> {
        let text = match self.frontend(volume.id).map(|frontend| self.require_portal(frontend)) {
            Ok(Ok(())) => return None,
            Ok(Err(error)) => format!("{error}, or run `ballast volume set {} --protocol iscsi`", volume.name),
            Err(error) => error.to_string(),
        };
        Some(Hold { cause: Cause::TargetNotServing, text })
    }
}

#[cfg(test)]
mod tests;
