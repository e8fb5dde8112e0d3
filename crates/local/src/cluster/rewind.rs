//! Rewind windows, and snapshots of past seconds. The volume's log stores both.

use std::time::Duration;

use ballast_api::SnapshotId;
use ballast_api::control::VolumeRef;
use ballast_api::rewind::Timeline;
use tokio::time::Instant;
use tonic::Code;

use super::error::{SnapshotError, VolumeError};
use super::leader::{Change, leader_of};
use super::snapshots::Snapshots;
use super::{Cluster, Location};
use crate::names::VolumeName;
use crate::rpc::RpcError;

/// A new leader sets a window only once it has heard from every member.
const RETRY_FOR: Duration = Duration::from_secs(15);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Repeats an idempotent change while the volume has no leader, or its leader asks for a retry.
pub(super) async fn with_retries<T, F: Future<Output = Result<T, VolumeError>>>(
    attempt: impl Fn() -> F,
) -> Result<T, VolumeError> {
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
            self.refuse_standby(&volume)?;
            let scans = self.scan().await;
            let leader = leader_of(&volume, &scans);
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
            match known.find(name) {
                Ok((_, found)) if found == id => Ok(()),
                Ok(_) => Err(SnapshotError::Exists { volume: volume.clone(), name: name.to_owned() }.into()),
                Err(_) => self.keep_second(&known, id, name, time_s).await,
            }
        })
        .await
    }

    /// One attempt to turn a second into a snapshot. The caller holds the change lock.
    pub(super) async fn keep_second(
        &self,
        known: &Snapshots,
        id: SnapshotId,
        name: &str,
        time_s: u64,
    ) -> Result<(), VolumeError> {
        let volume = known.volume.name.clone();
        self.check_new_snapshot(&known.volume, name)?;
        if self.revert_intent(known.volume.id)?.is_some_and(|revert| time_s > revert.began_s) {
            return Err(SnapshotError::Reverting(volume).into());
        }
        if !known.has_window {
            return Err(SnapshotError::NoWindow(volume).into());
        }
        match self.send_to_leader(&known.volume, &Change::SnapshotAt { id, name: name.to_owned(), time_s }).await {
            Err(VolumeError::Rpc(error)) if error.is(Code::OutOfRange) => {
                Err(SnapshotError::NotInHistory { volume, time: ballast_input::time::format(time_s) }.into())
            }
            result => result,
        }
    }

    /// Freezes or releases a volume's history. History expires meanwhile, so this waits for no other change.
    pub(crate) async fn freeze_history(&self, name: &VolumeName, frozen: bool) -> Result<(), VolumeError> {
        with_retries(move || async move {
            match self.send_to_leader(&self.ready_volume(name)?, &Change::Freeze { frozen }).await {
                Err(VolumeError::Rpc(error)) if error.is(Code::OutOfRange) => {
                    Err(SnapshotError::NoWindow(name.clone()).into())
                }
                result => result,
            }
        })
        .await
    }

    /// A volume's history, from its leader.
    pub(crate) async fn timeline(&self, name: &VolumeName) -> Result<Timeline, VolumeError> {
        with_retries(move || async move {
            let volume = self.ready_volume(name)?;
            let scans = self.scan().await;
            let leader = leader_of(&volume, &scans);
            let no_leader = || VolumeError::NoLeader { name: name.clone() };
            let Some(Location::Here(node)) = leader.map(|(pool, _)| self.locate(pool)) else { return Err(no_leader()) };
            match node.rpc.rewind_timeline(VolumeRef { volume: volume.id.to_bytes(), ..VolumeRef::default() }).await {
                Ok(timeline) => Ok(Timeline::from(&timeline)),
                Err(error) if error.is(Code::OutOfRange) => Err(SnapshotError::NoWindow(name.clone()).into()),
                Err(error) if error.is(Code::FailedPrecondition) || error.is(Code::Unavailable) => Err(no_leader()),
                Err(error) => Err(error.into()),
            }
        })
        .await
    }
}
