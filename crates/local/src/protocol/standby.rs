//! The requests for standby volumes and continuous backups.

use ballast_api::{SnapshotId, VolumeId};
use serde::{Deserialize, Serialize};

use super::{ProtocolError, RESPONSE_TIMEOUT, exchange};
use crate::cluster::Cluster;
use crate::datadir::DataDir;
use crate::names::VolumeName;
use crate::standby::{NewStandby, Placement, Stage};

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum StandbyRequest {
    Placements { names: Option<Vec<VolumeName>> },
    BeginStandby { names: Vec<VolumeName>, new: Vec<NewStandby>, replicas: Option<usize> },
    SetStandbyStage { volumes: Vec<VolumeId>, stage: Stage },
    CloneStandby { clones: Vec<(VolumeName, SnapshotId, VolumeName)> },
}

/// `Failed` has the same encoding as in [`super::Response`], which an older `ballast up` sends.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum StandbyResponse {
    Placements(Vec<Placement>),
    Done,
    Failed { message: String },
}

impl StandbyResponse {
    fn into_error(self) -> ProtocolError {
        match self {
            Self::Failed { message } => ProtocolError::Failed(message),
            _ => ProtocolError::Garbled("the response does not match the request".to_owned()),
        }
    }
}

async fn change(dir: &DataDir, request: StandbyRequest) -> Result<(), ProtocolError> {
    match exchange(dir, &request, RESPONSE_TIMEOUT).await? {
        StandbyResponse::Done => Ok(()),
        other => Err(other.into_error()),
    }
}

/// Those of the named volumes that exist, or all volumes, sorted by name. It queries no pool, so it can be polled.
pub async fn placements(dir: &DataDir, names: Option<Vec<VolumeName>>) -> Result<Vec<Placement>, ProtocolError> {
    match exchange(dir, &StandbyRequest::Placements { names }, RESPONSE_TIMEOUT).await? {
        StandbyResponse::Placements(placements) => Ok(placements),
        other => Err(other.into_error()),
    }
}

/// Checks that `names` are one standby, and creates those of its volumes that are `new`.
pub async fn begin_standby(
    dir: &DataDir,
    names: Vec<VolumeName>,
    new: Vec<NewStandby>,
    replicas: Option<usize>,
) -> Result<(), ProtocolError> {
    change(dir, StandbyRequest::BeginStandby { names, new, replicas }).await
}

/// Records a standby's stage. [`Stage::Promoted`] also serves its volumes. Idempotent.
pub async fn set_standby_stage(dir: &DataDir, group: &[Placement], stage: Stage) -> Result<(), ProtocolError> {
    let volumes = group.iter().map(|volume| volume.id).collect();
    change(dir, StandbyRequest::SetStandbyStage { volumes, stage }).await
}

/// Creates a clone for each volume, snapshot and new name. If one fails, the others are deleted.
pub async fn clone_standby(
    dir: &DataDir,
    clones: Vec<(VolumeName, SnapshotId, VolumeName)>,
) -> Result<(), ProtocolError> {
    change(dir, StandbyRequest::CloneStandby { clones }).await
}

pub(super) async fn handle(request: StandbyRequest, cluster: &Cluster) -> StandbyResponse {
    let done = |()| StandbyResponse::Done;
    let result = match request {
        StandbyRequest::Placements { names } => {
            cluster.placements(names.as_deref()).await.map(StandbyResponse::Placements)
        }
        StandbyRequest::BeginStandby { names, new, replicas } => {
            cluster.begin_standby(names, new, replicas).await.map(done)
        }
        StandbyRequest::SetStandbyStage { volumes, stage } => cluster.set_stage(&volumes, stage).await.map(done),
        StandbyRequest::CloneStandby { clones } => cluster.clone_standby(&clones).await.map(done),
    };
    result.unwrap_or_else(|error| StandbyResponse::Failed { message: error.to_string() })
}
