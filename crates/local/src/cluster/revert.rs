//! Volumes that are reverted in place. The command writes them; this module keeps them from being served.
//!
//! ```text
//! begin:  close the volume -> check for sessions -> record the intent -> remove it from the targets
//! finish: shut out absent hosts, if a block was written -> remove the intent -> add it to the targets
//! ```
//! The command's takeover fences a target for good, so every target must drop the volume first.

use ballast_api::control::snapshot_request::Action;
use ballast_api::{Cause, VolumeId};
use ballast_planner::internal::revert::{Undo, undo};
use ballast_planner::internal::verdict::Hold;

use super::Cluster;
use super::error::{SnapshotError, VolumeError};
use super::leader::Change;
use super::model::Volume;
use crate::intents::{self, RevertIntent, RevertSource, now_s};
use crate::names::VolumeName;

impl Cluster {
    /// Stops serving a volume that has no sessions. Returns the name for the snapshot of its state before the
    /// revert, which is `before` unless an earlier revert is unfinished.
    pub(crate) async fn begin_revert(
        &self,
        name: &VolumeName,
        before: String,
        source: String,
        held: Option<RevertSource>,
    ) -> Result<String, VolumeError> {
        let _change = self.changes.lock().await;
        let volume = self.ready_volume(name)?;
        self.refuse_standby(&volume)?;
        if self.is_restoring(volume.id) {
            return Err(SnapshotError::RevertOfPartialRestore(name.clone()).into());
        }
        let closed = self.close(volume.id).ok_or_else(|| SnapshotError::RollbackInProgress(name.clone()))?;
        if let Some(earlier) = self.revert_intent(volume.id)? {
            // The name is empty if the file was damaged.
            let before = if earlier.before.is_empty() { before } else { earlier.before };
            self.record_revert(volume.id, Some(RevertIntent { before: before.clone(), source, held, ..earlier }))
                .await?;
            return Ok(before);
        }
        let withdrawn =
            self.withdraw(&volume, RevertIntent { before: before.clone(), source, held, began_s: now_s() }).await;
        drop(closed);
        if withdrawn.is_err() {
            let removed = self.record_revert(volume.id, None).await;
            self.push_volumes_or_retry().await;
            removed?;
        }
        withdrawn.map(|()| before)
    }

    async fn withdraw(&self, volume: &Volume, intent: RevertIntent) -> Result<(), VolumeError> {
        self.ensure_unused(volume).await?;
        self.record_revert(volume.id, Some(intent)).await?;
        match self.push_volumes_or_retry().await {
            true => Ok(()),
            false => Err(SnapshotError::SessionsUnknown(volume.name.clone()).into()),
        }
    }

    /// The name of the snapshot that has the state before the volume's unfinished revert.
    pub(crate) fn before_revert(&self, name: &VolumeName) -> Result<String, VolumeError> {
        let intent = self.revert_intent(self.ready_volume(name)?.id)?;
        Ok(intent.ok_or_else(|| SnapshotError::NotReverting(name.clone()))?.before)
    }

    /// Rolls a partly reverted volume back to its state before the revert. Unlike a revert, that needs no
    /// free space.
    pub(crate) async fn roll_back_revert(&self, name: &VolumeName) -> Result<(), VolumeError> {
        let change = self.changes.lock().await;
        let before = self.before_revert(name)?;
        let known = self.snapshots(name).await?;
        // This call outlives a killed command. Until it returns, no other command may continue or cancel the
        // revert, and so have the volume served before the rollback arrives.
        let _closed = self.close(known.volume.id).ok_or_else(|| SnapshotError::RollbackInProgress(name.clone()))?;
        drop(change);
        let (at, id) = known.find(&before)?;
        // A snapshot of a past second may be newer, and the rollback would delete it.
        let newer: Vec<String> = known.list[at + 1..].iter().map(|snapshot| snapshot.name.clone()).collect();
        if undo(newer.iter().map(String::as_str)) == Undo::CopyBack {
            return Err(SnapshotError::CannotCancel { volume: name.clone(), newer }.into());
        }
        self.send_to_leader(&known.volume, &Change::Snapshot { action: Action::Rollback, id, name: String::new() })
            .await
    }

    /// Serves the volume again. Returns whether the targets were updated already. Idempotent.
    pub(crate) async fn finish_revert(&self, id: VolumeId, is_unchanged: bool) -> Result<bool, VolumeError> {
        let _change = self.changes.lock().await;
        let volume = self.table.borrow().volumes.get(&id).cloned();
        if let Some(volume) = volume.filter(|_| !is_unchanged && self.is_reverting(id)) {
            self.outdate_hosts(&volume).await?;
        }
        self.record_revert(id, None).await?;
        Ok(self.push_volumes_or_retry().await)
    }

    pub(super) fn revert_intent(&self, id: VolumeId) -> Result<Option<RevertIntent>, SnapshotError> {
        intents::revert(&self.dir, id).read().map_err(SnapshotError::Intent)
    }

    pub(super) async fn record_revert(&self, id: VolumeId, intent: Option<RevertIntent>) -> Result<(), SnapshotError> {
        intents::revert(&self.dir, id).write(intent).await.map_err(SnapshotError::Intent)
    }

    /// Whether the volume may be partly reverted.
    pub(super) fn is_reverting(&self, id: VolumeId) -> bool {
        !matches!(self.revert_intent(id), Ok(None))
    }

    /// Explains why a partly reverted volume is not served.
    pub(super) fn revert_hold(&self, volume: &Volume) -> Option<Hold> {
        let text = match self.revert_intent(volume.id) {
            Ok(intent) => format!(
                "a revert is unfinished; if it has stopped, run `ballast volume revert {0} {1}` or `ballast volume \
                 revert {0} --cancel`",
                volume.name, intent?.source
            ),
            Err(error) => error.to_string(),
        };
        Some(Hold { cause: Cause::Reverting, text })
    }
}
