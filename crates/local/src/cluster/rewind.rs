//! Rewind windows, and snapshots of past seconds. The volume's log stores both.

use std::time::Duration;

use ballast_api::SnapshotId;
use tokio::time::Instant;
use tonic::Code;

use super::Cluster;
use super::error::{SnapshotError, VolumeError};
use super::leader::{Change, leader_among};
use crate::names::VolumeName;
use crate::rpc::RpcError;

/// A new leader sets a window only once it has heard from every member.
const RETRY_FOR: Duration = Duration::from_secs(15);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Repeats an idempotent change while the volume has no leader, or its leader asks for a retry.
async fn with_retries<F: Future<Output = Result<(), VolumeError>>>(attempt: impl Fn() -> F) -> Result<(), VolumeError> {
    let deadline = Instant::now() + RETRY_FOR;
    loop {
        match attempt().await {
            result if Instant::now() >= deadline => return result,
            Err(VolumeError::NoLeader { .. }) => {}
            Err(VolumeError::Rpc(RpcError::Refused { status, .. })) if status.code() == Code::Aborted => {}
            result => return result,
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

impl Cluster {
    /// Changes a volume's rewind window. `None` keeps a setting.
    pub(crate) async fn set_rewind(
        &self,
        name: &VolumeName,
        window_s: Option<u32>,
        budget_bytes: Option<u64>,
    ) -> Result<(), VolumeError> {
        with_retries(move || async move {
            let _change = self.changes.lock().await;
            let volume = self.ready_volume(name)?;
            let scans = self.scan().await;
            let leader = leader_among(scans.iter().map(|(scan, status)| (scan.pool, status)), volume.id);
            let (_, leader) = leader.ok_or_else(|| VolumeError::NoLeader { name: name.clone() })?;
            let present = leader.rewind.as_ref();
            let window_s = window_s.or(present.map(|rewind| rewind.window_s));
            let change = Change::RewindWindow {
                window_s: window_s.ok_or_else(|| SnapshotError::NoWindow(name.clone()))?,
                budget_bytes: budget_bytes.or(present.map(|rewind| rewind.budget_bytes)).unwrap_or(0),
            };
            self.send_to_leader(&volume, &change).await
        })
        .await
    }

    /// Turns a second of the rewind window into a snapshot.
    pub(crate) async fn snapshot_at(&self, volume: &VolumeName, name: &str, time_s: u64) -> Result<(), VolumeError> {
        let id = SnapshotId::random();
        with_retries(move || async move {
            let _change = self.changes.lock().await;
            let known = self.snapshots(volume).await?;
            if self.is_restoring(known.volume.id) {
                return Err(SnapshotError::Restoring(volume.clone()).into());
            }
            if self.revert_intent(known.volume.id)?.is_some_and(|revert| time_s > revert.began_s) {
                return Err(SnapshotError::Reverting(volume.clone()).into());
            }
            match known.find(name) {
                Ok((_, found)) if found == id => return Ok(()),
                Ok(_) => return Err(SnapshotError::Exists { volume: volume.clone(), name: name.to_owned() }.into()),
                Err(_) if !known.has_window => return Err(SnapshotError::NoWindow(volume.clone()).into()),
                Err(_) => {}
            }
            match self.send_to_leader(&known.volume, &Change::SnapshotAt { id, name: name.to_owned(), time_s }).await {
                Err(VolumeError::Rpc(RpcError::Refused { status, .. })) if status.code() == Code::OutOfRange => {
                    let (volume, time) = (volume.clone(), ballast_input::time::format(time_s));
                    Err(SnapshotError::NotInHistory { volume, time }.into())
                }
                result => result,
            }
        })
        .await
    }
}
