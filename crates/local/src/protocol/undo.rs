//! The requests for reverts, rewind windows and group snapshots.

use ballast_api::VolumeId;
use ballast_api::rewind::Timeline;
use serde::{Deserialize, Serialize};

use super::{ProtocolError, RESPONSE_TIMEOUT, ROLLBACK_TIMEOUT, Request, Response, ask, exchange};
use crate::cluster::Cluster;
use crate::datadir::DataDir;
use crate::intents::RevertSource;
use crate::names::VolumeName;
use crate::report::{ClonePurpose, DetailedStatus};

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum UndoRequest {
    DetailedStatus,
    SetRewind { name: VolumeName, window_s: Option<u32>, budget_bytes: Option<u64> },
    SnapshotAt { volume: VolumeName, name: String, time_s: u64 },
    Timeline { name: VolumeName },
    FreezeHistory { name: VolumeName, frozen: bool },
    CloneAt { volume: VolumeName, time_s: u64, purpose: ClonePurpose },
    DeleteSearchClone { volume: VolumeName },
    GroupSnapshot { volumes: Vec<VolumeName>, name: String },
    BeginRevert { name: VolumeName, before: String, source: String, held: Option<RevertSource> },
    BeforeRevert { name: VolumeName },
    RollBackRevert { name: VolumeName },
    FinishRevert { volume: VolumeId },
    FinishUnchanged { volume: VolumeId },
}

/// `Failed` has the same encoding as in [`Response`], which an older `ballast up` sends.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum UndoResponse {
    DetailedStatus(Box<DetailedStatus>),
    Done,
    Timeline(Timeline),
    Cloned { name: VolumeName },
    Taken { taken_ms: u64 },
    Reverting { before: String },
    Reverted { served: bool },
    Failed { message: String },
}

impl UndoResponse {
    fn into_error(self) -> ProtocolError {
        match self {
            Self::Failed { message } => ProtocolError::Failed(message),
            _ => ProtocolError::Garbled("the response does not match the request".to_owned()),
        }
    }

    fn done(self) -> Result<(), ProtocolError> {
        if matches!(self, Self::Done) { Ok(()) } else { Err(self.into_error()) }
    }

    fn served(self) -> Result<bool, ProtocolError> {
        match self {
            Self::Reverted { served } => Ok(served),
            other => Err(other.into_error()),
        }
    }

    fn before(self) -> Result<String, ProtocolError> {
        match self {
            Self::Reverting { before } => Ok(before),
            other => Err(other.into_error()),
        }
    }
}

async fn send(dir: &DataDir, request: UndoRequest) -> Result<UndoResponse, ProtocolError> {
    let limit = if matches!(request, UndoRequest::RollBackRevert { .. }) { ROLLBACK_TIMEOUT } else { RESPONSE_TIMEOUT };
    exchange(dir, &request, limit).await
}

/// The status, with the volumes' rewind windows. An older `ballast up` reports none.
pub async fn detailed_status(dir: &DataDir) -> Result<DetailedStatus, ProtocolError> {
    match send(dir, UndoRequest::DetailedStatus).await? {
        UndoResponse::DetailedStatus(status) => Ok(*status),
        other => match ask(dir, &Request::Status).await? {
            Response::Status(report) => Ok(DetailedStatus::from_report(*report)),
            _ => Err(other.into_error()),
        },
    }
}

/// Changes a volume's rewind window. `None` keeps a setting. A window of 0 discards the history, and a
/// budget of 0 means twice the volume's size.
pub async fn set_rewind(
    dir: &DataDir,
    name: VolumeName,
    window_s: Option<u32>,
    budget_bytes: Option<u64>,
) -> Result<(), ProtocolError> {
    send(dir, UndoRequest::SetRewind { name, window_s, budget_bytes }).await?.done()
}

/// Turns a second of a volume's rewind window, in seconds since 1970, into a snapshot.
pub async fn snapshot_at(dir: &DataDir, volume: VolumeName, name: String, time_s: u64) -> Result<(), ProtocolError> {
    send(dir, UndoRequest::SnapshotAt { volume, name, time_s }).await?.done()
}

/// A volume's history, second by second.
pub async fn timeline(dir: &DataDir, name: VolumeName) -> Result<Timeline, ProtocolError> {
    match send(dir, UndoRequest::Timeline { name }).await? {
        UndoResponse::Timeline(timeline) => Ok(timeline),
        other => Err(other.into_error()),
    }
}

/// Freezes or releases a volume's history.
pub async fn freeze_history(dir: &DataDir, name: VolumeName, frozen: bool) -> Result<(), ProtocolError> {
    send(dir, UndoRequest::FreezeHistory { name, frozen }).await?.done()
}

/// Clones a second of a volume's history, and returns the clone's name. For a search, the caller holds
/// [`crate::backups::try_lock_search`].
pub async fn clone_at(
    dir: &DataDir,
    volume: VolumeName,
    time_s: u64,
    purpose: ClonePurpose,
) -> Result<VolumeName, ProtocolError> {
    match send(dir, UndoRequest::CloneAt { volume, time_s, purpose }).await? {
        UndoResponse::Cloned { name } => Ok(name),
        other => Err(other.into_error()),
    }
}

/// Deletes the clone of a volume's search, if there is one. The caller holds [`crate::backups::try_lock_search`].
pub async fn delete_search_clone(dir: &DataDir, volume: VolumeName) -> Result<(), ProtocolError> {
    send(dir, UndoRequest::DeleteSearchClone { volume }).await?.done()
}

/// Takes a snapshot of each volume at one instant, which it returns in milliseconds since 1970.
pub async fn group_snapshot(dir: &DataDir, volumes: Vec<VolumeName>, name: String) -> Result<u64, ProtocolError> {
    match send(dir, UndoRequest::GroupSnapshot { volumes, name }).await? {
        UndoResponse::Taken { taken_ms } => Ok(taken_ms),
        other => Err(other.into_error()),
    }
}

/// Stops serving an unused volume until [`finish_revert`]. The caller holds [`crate::backups::try_lock`].
/// `source` has the arguments of `ballast volume revert` that would finish the revert.
///
/// Returns the only name that a new snapshot may have meanwhile. That is `before`, unless an earlier
/// revert is unfinished.
pub async fn begin_revert(
    dir: &DataDir,
    name: VolumeName,
    before: String,
    source: String,
) -> Result<String, ProtocolError> {
    send(dir, UndoRequest::BeginRevert { name, before, source, held: None }).await?.before()
}

/// Like [`begin_revert`], and keeps `held` from being deleted until the revert ends.
pub async fn begin_revert_to(
    dir: &DataDir,
    name: VolumeName,
    before: String,
    source: String,
    held: RevertSource,
) -> Result<String, ProtocolError> {
    send(dir, UndoRequest::BeginRevert { name, before, source, held: Some(held) }).await?.before()
}

/// What [`begin_revert`] returned. Fails unless the volume has an unfinished revert.
pub async fn before_revert(dir: &DataDir, name: VolumeName) -> Result<String, ProtocolError> {
    send(dir, UndoRequest::BeforeRevert { name }).await?.before()
}

/// Rolls a partly reverted volume back to the snapshot that [`before_revert`] names.
pub async fn roll_back_revert(dir: &DataDir, name: VolumeName) -> Result<(), ProtocolError> {
    send(dir, UndoRequest::RollBackRevert { name }).await?.done()
}

/// Serves a volume again after its revert. Returns whether the targets were updated already.
pub async fn finish_revert(dir: &DataDir, volume: VolumeId) -> Result<bool, ProtocolError> {
    send(dir, UndoRequest::FinishRevert { volume }).await?.served()
}

/// Like [`finish_revert`], after a revert that has written no block. Absent hosts may then still resume.
pub async fn finish_unchanged(dir: &DataDir, volume: VolumeId) -> Result<bool, ProtocolError> {
    send(dir, UndoRequest::FinishUnchanged { volume }).await?.served()
}

pub(super) async fn handle(request: UndoRequest, cluster: &Cluster) -> UndoResponse {
    let (done, reverting) = (|()| UndoResponse::Done, |before| UndoResponse::Reverting { before });
    let result = match request {
        UndoRequest::DetailedStatus => Ok(UndoResponse::DetailedStatus(Box::new(cluster.detailed_status().await))),
        UndoRequest::SetRewind { name, window_s, budget_bytes } => {
            cluster.set_rewind(&name, window_s, budget_bytes).await.map(done)
        }
        UndoRequest::SnapshotAt { volume, name, time_s } => cluster.snapshot_at(&volume, &name, time_s).await.map(done),
        UndoRequest::Timeline { name } => cluster.timeline(&name).await.map(UndoResponse::Timeline),
        UndoRequest::FreezeHistory { name, frozen } => cluster.freeze_history(&name, frozen).await.map(done),
        UndoRequest::CloneAt { volume, time_s, purpose } => {
            cluster.clone_at(&volume, time_s, purpose).await.map(|name| UndoResponse::Cloned { name })
        }
        UndoRequest::DeleteSearchClone { volume } => cluster.delete_search_clone(&volume).await.map(done),
        UndoRequest::GroupSnapshot { volumes, name } => {
            cluster.take_group(&volumes, &name).await.map(|taken_ms| UndoResponse::Taken { taken_ms })
        }
        UndoRequest::BeginRevert { name, before, source, held } => {
            cluster.begin_revert(&name, before, source, held).await.map(reverting)
        }
        UndoRequest::BeforeRevert { name } => cluster.before_revert(&name).map(reverting),
        UndoRequest::RollBackRevert { name } => cluster.roll_back_revert(&name).await.map(done),
        UndoRequest::FinishRevert { volume } => {
            cluster.finish_revert(volume, false).await.map(|served| UndoResponse::Reverted { served })
        }
        UndoRequest::FinishUnchanged { volume } => {
            cluster.finish_revert(volume, true).await.map(|served| UndoResponse::Reverted { served })
        }
    };
    result.unwrap_or_else(|error| UndoResponse::Failed { message: error.to_string() })
}
