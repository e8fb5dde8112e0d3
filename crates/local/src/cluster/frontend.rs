//! The protocol of each volume. A volume without a record uses iSCSI.
//!
//! ```text
//! create: write the record -> create the volume
//! change: close the volume -> check for sessions -> write the record -> update the targets
//! ```

use ballast_api::{Frontend, VolumeId};

use super::Cluster;
use super::error::{SnapshotError, VolumeError};
use super::model::Volume;
use crate::backups::RestoreMarker;
use crate::intents;
use crate::names::VolumeName;
use crate::report::{VolumeReport, VolumeState};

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

    /// Sets the qualified name, and explains why a volume without a portal is offline.
    pub(super) fn with_frontend(&self, id: VolumeId, report: VolumeReport) -> VolumeReport {
        let frontend = match self.frontend(id) {
            Ok(frontend) => frontend,
            Err(error) => return VolumeReport { state: VolumeState::Offline, detail: error.to_string(), ..report },
        };
        let iqn = frontend.qualify(&report.name);
        let Err(error) = self.require_portal(frontend) else { return VolumeReport { iqn, ..report } };
        let detail = format!("{error}, or run `ballast volume set {} --protocol iscsi`", report.name);
        VolumeReport { iqn, state: VolumeState::Offline, detail, ..report }
    }
}

#[cfg(test)]
mod tests;
