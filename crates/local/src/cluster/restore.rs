//! Volumes that a restore or an import fills. The command writes them; this module keeps them from being served.
//!
//! ```text
//! begin:  set the marker -> create the volume
//! finish: clear the marker -> update the target
//! ```

use std::io;

use ballast_api::{Cause, Frontend, PoolId, VolumeId};
use ballast_planner::internal::verdict::Hold;

use super::error::{SnapshotError, VolumeError};
use super::model::{Phase, Volume};
use super::volumes::NewVolume;
use super::{Cluster, Location};
use crate::backups::{IMAGE_PREFIX, RestoreMarker, is_standby};
use crate::names::VolumeName;

#[derive(Debug, thiserror::Error)]
pub(crate) enum RestoreError {
    #[error(transparent)]
    Volume(#[from] VolumeError),
    #[error("cannot record the state of the restore in the data directory: {0}; check free space and permissions")]
    Marker(#[from] io::Error),
    #[error("the volume was deleted during the restore")]
    Deleted,
    #[error(
        "volume {0} has snapshots, so it was in use; if the data directory was restored from a copy, stop ballast and \
         delete restores/{1} there; otherwise delete the volume first"
    )]
    WasInUse(VolumeName, VolumeId),
}

/// For a volume whose log has the mark of unfinished work, while the data directory has none.
pub(super) fn unrecorded_hold() -> Hold {
    let text = String::from(
        "its contents are incomplete, and the data directory has lost the record of the import, restore, standby or revert \
         that was writing it; repeat a revert, and otherwise delete the volume",
    );
    Hold { cause: Cause::Restoring, text }
}

impl Cluster {
    /// Creates a volume that is not served, replacing an incomplete restore of the same name.
    /// Returns its id, and the id and name of each pool with a replica.
    pub(crate) async fn begin_restore(
        &self,
        new: NewVolume,
        backup: String,
    ) -> Result<(VolumeId, Vec<(PoolId, String)>), RestoreError> {
        let _change = self.changes.lock().await;
        let earlier = self.table.borrow().by_name(&new.name).cloned();
        if let Some(earlier) = earlier
            && RestoreMarker::of(&self.dir, earlier.id).is_set()?
            && !RestoreMarker::of(&self.dir, earlier.id).is_standby()?
        {
            let scans = self.scan().await;
            let mut replicas = scans.iter().flat_map(|(_, status)| &status.replicas);
            if replicas.any(|replica| replica.volume == earlier.id.to_bytes() && !replica.snapshots.is_empty()) {
                return Err(RestoreError::WasInUse(earlier.name, earlier.id));
            }
            self.delete(earlier).await?;
        }
        let volume = self.plan_volume(new).await?;
        self.change_marker(volume.id, move |marker| marker.set(&backup)).await?;
        self.provision(volume.clone(), Frontend::default()).await?;
        let pools = volume.replicas().filter_map(|member| match self.locate(member.pool) {
            Location::Here(node) => Some((member.pool, node.name.clone())),
            Location::Gone | Location::Unknown => None,
        });
        Ok((volume.id, pools.collect()))
    }

    /// Serves a restored volume. Returns whether the targets were updated already. Idempotent.
    pub(crate) async fn finish_restore(&self, id: VolumeId) -> Result<bool, RestoreError> {
        let _change = self.changes.lock().await;
        if self.table.borrow().volumes.get(&id).is_none_or(|volume| volume.phase == Phase::Deleting) {
            return Err(RestoreError::Deleted);
        }
        self.change_marker(id, RestoreMarker::clear).await?;
        Ok(self.push_volumes_or_retry().await)
    }

    /// Whether the volume may hold a partial restore. That includes a standby.
    pub(super) fn is_restoring(&self, id: VolumeId) -> bool {
        RestoreMarker::of(&self.dir, id).is_set().unwrap_or(true)
    }

    /// Whether the volume's leader reports unfinished work, which the data directory may have forgotten.
    pub(super) async fn is_marked_in_log(&self, volume: &Volume) -> bool {
        let reports = volume.replicas().map(async |member| match self.locate(member.pool) {
            Location::Here(node) if node.is_running() => node.rpc.pool_report().await.ok(),
            _ => None,
        });
        let reports = futures_util::future::join_all(reports).await;
        reports.iter().flatten().any(|report| report.incomplete.contains(&volume.id.to_bytes()))
    }

    pub(super) fn refuse_standby(&self, volume: &Volume) -> Result<(), SnapshotError> {
        if is_standby(&self.dir, volume.id) { Err(SnapshotError::Standby(volume.name.clone())) } else { Ok(()) }
    }

    /// Explains why a standby or a partially restored volume is not served.
    pub(super) fn restore_hold(&self, volume: &Volume) -> Option<Hold> {
        if !self.is_restoring(volume.id) {
            return None;
        }
        if is_standby(&self.dir, volume.id) {
            let text = format!("a standby, see `ballast standby status {}`", volume.name);
            return Some(Hold { cause: Cause::Standby, text });
        }
        let backup = RestoreMarker::of(&self.dir, volume.id).backup();
        let work = match backup.strip_prefix(IMAGE_PREFIX) {
            Some(image) => format!("import of {image}"),
            None => format!("restore of backup {backup}"),
        };
        Some(Hold { cause: Cause::Restoring, text: format!("{work} is incomplete; if it has stopped, run it again") })
    }

    /// Off the supervisor's thread, because a flush may take long.
    pub(super) async fn change_marker(
        &self,
        id: VolumeId,
        change: impl FnOnce(&RestoreMarker) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let marker = RestoreMarker::of(&self.dir, id);
        tokio::task::spawn_blocking(move || change(&marker)).await?
    }
}
