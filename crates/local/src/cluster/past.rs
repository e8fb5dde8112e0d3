//! Clones of past seconds.
//!
//! ```text
//! record a snapshot as pending -> create it from the history -> clone it -> delete it
//! ```
//! Like that of a failed group, the snapshot is never listed, and is also deleted after a crash. The clone of a
//! search is recorded by id before it exists, so the cleanup cannot mistake a user's volume for it.

use ballast_api::{Frontend, SnapshotId, VolumeId};
use ballast_input::time;

use super::Cluster;
use super::error::{SnapshotError, VolumeError};
use super::rewind::with_retries;
use crate::intents::{self, PendingSnapshot, now_s};
use crate::names::VolumeName;
use crate::report::ClonePurpose;

impl Cluster {
    /// Clones a second of a volume's history, and returns the clone's name.
    pub(crate) async fn clone_at(
        &self,
        source: &VolumeName,
        time_s: u64,
        purpose: ClonePurpose,
    ) -> Result<VolumeName, VolumeError> {
        if purpose == ClonePurpose::Search {
            self.delete_search_clone(source).await?;
        }
        with_retries(move || async move {
            let _change = self.changes.lock().await;
            let result = self.attempt_clone_at(source, time_s, purpose).await;
            if let Err(error) = self.sweep(&self.scan().await).await {
                tracing::warn!(volume = %source, %error, "cannot delete a temporary snapshot; will retry");
            }
            self.sweep_needed.notify_one();
            result
        })
        .await
    }

    async fn attempt_clone_at(
        &self,
        source: &VolumeName,
        time_s: u64,
        purpose: ClonePurpose,
    ) -> Result<VolumeName, VolumeError> {
        let known = self.snapshots(source).await?;
        let (snapshot, clone) = (SnapshotId::random(), VolumeId::random());
        let mut pending = self.pending_snapshots()?;
        pending.push(PendingSnapshot { volume: known.volume.id, snapshot, requested_s: now_s() });
        self.record_pending(pending).await?;
        self.keep_second(&known, snapshot, &format!("clone-{clone}"), time_s).await?;
        if purpose == ClonePurpose::Search {
            self.record_search(known.volume.id, Some(clone)).await?;
        }
        let name = self.free_name(source, time_s, purpose);
        // Checks get an iSCSI URL, which they can open without root.
        self.create_clone(&known.volume, snapshot, clone, name.clone(), Frontend::Iscsi, None).await?;
        Ok(name)
    }

    /// `db-at-20260301-140509`, with a number appended if that name is taken.
    fn free_name(&self, source: &VolumeName, time_s: u64, purpose: ClonePurpose) -> VolumeName {
        let word = if purpose == ClonePurpose::Search { "find" } else { "at" };
        let suffix = format!("{word}-{}", time::format(time_s).replace(['-', ':', 'Z', '@'], "").replace('T', "-"));
        let (mut name, mut number) = (source.with_suffix(&suffix), 1);
        while self.table.borrow().by_name(&name).is_some() {
            number += 1;
            name = source.with_suffix(&format!("{suffix}-{number}"));
        }
        name
    }

    /// Deletes the clone that a search of the volume has created, if there is one.
    pub(crate) async fn delete_search_clone(&self, source: &VolumeName) -> Result<(), VolumeError> {
        let _change = self.changes.lock().await;
        let source = self.ready_volume(source)?.id;
        let recorded = intents::search(&self.dir, source).read().map_err(SnapshotError::Intent)?.flatten();
        let clone = self.table.borrow().live().find(|volume| Some(volume.id) == recorded).cloned();
        if let Some(clone) = clone {
            self.delete(clone).await?;
        }
        Ok(self.record_search(source, None).await?)
    }

    pub(super) async fn record_search(&self, source: VolumeId, clone: Option<VolumeId>) -> Result<(), SnapshotError> {
        intents::search(&self.dir, source).write(clone.map(Some)).await.map_err(SnapshotError::Intent)
    }
}
