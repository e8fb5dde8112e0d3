//! Snapshot creation, deletion and rollback. Each goes through the log, so every replica performs
//! it at the same index.

use std::pin::pin;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ballast_api::SnapshotId;
use ballast_api::control::snapshot_request::Action;
use ballast_api::control::{SnapshotRequest, SnapshotStatus};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use tokio::time::timeout;
use tonic::Status;

use super::change::not_leader;
use crate::group::member::Member;
use crate::model::volume::{Command, Outcome, SnapshotNote};

/// The time allowed for the operation, after which the caller gets an error. A rollback may take
/// longer, for as long as leadership is confirmed.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The longest snapshot name, in bytes. Names are stored in the log and in the volume's state.
const MAX_NAME_BYTES: usize = 253;

/// Parses a snapshot id from a request.
pub(super) fn id(bytes: &[u8]) -> Result<SnapshotId, Status> {
    SnapshotId::from_slice(bytes).map_err(|error| Status::invalid_argument(error.to_string()))
}

/// Performs the requested operation. Repeating a request is not an error.
pub(super) async fn change(member: &Member, request: &SnapshotRequest) -> Result<(), Status> {
    // Only the leader has the current list of snapshots; followers may lag.
    let leads = member.raft().metrics().borrow_watched().state.is_leader();
    if !leads || !member.confirm_leadership().await {
        return Err(not_leader(member, member.leader_pool()));
    }
    let id = id(&request.snapshot)?;
    let known = member.view().snapshots().into_iter().find(|note| note.id == id);
    let missing = || Status::not_found(format!("the volume has no snapshot {id}"));
    let command = match request.action() {
        Action::Take if known.is_some() => return Ok(()),
        Action::Take => {
            if request.name.is_empty() || request.name.len() > MAX_NAME_BYTES {
                return Err(Status::invalid_argument(format!(
                    "a snapshot name must be 1 to {MAX_NAME_BYTES} bytes long"
                )));
            }
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            Command::Snapshot(SnapshotNote { id, name: request.name.clone(), taken_ms: now.as_millis() as u64 })
        }
        Action::Delete if known.is_none() => return Ok(()),
        Action::Delete => Command::DropSnapshot { id },
        Action::Rollback if known.is_none() => return Err(missing()),
        Action::Rollback => Command::Rollback { id },
        Action::Unspecified => return Err(Status::invalid_argument("the snapshot request has no action")),
    };
    tracing::info!(volume = %member.volume(), snapshot = %id, action = request.action().as_str_name(), "snapshot operation started");
    let mut write = pin!(member.raft().client_write(command));
    let written = loop {
        match timeout(TIMEOUT, &mut write).await {
            Err(_) if request.action() == Action::Rollback && member.confirm_leadership().await => {
                tracing::info!(volume = %member.volume(), snapshot = %id, "rollback still in progress");
            }
            written => break written,
        }
    };
    match written {
        Ok(Ok(written)) if written.data == Outcome::Nothing => match request.action() {
            Action::Take => {
                Err(Status::already_exists(format!("the volume already has a snapshot named {}", request.name)))
            }
            _ => Err(missing()),
        },
        Ok(Ok(_)) => Ok(()),
        Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward)))) => {
            Err(not_leader(member, forward.leader_node.map(|node| node.pool)))
        }
        Ok(Err(error)) => Err(Status::unavailable(error.to_string())),
        Err(_) if request.action() == Action::Rollback => Err(Status::aborted(
            "the group lost its majority, and the rollback may still complete when it returns: before writing to the \
             volume, wait until all replicas have applied the same index; retry only if it was not rolled back",
        )),
        Err(_) => Err(Status::aborted(format!("the snapshot operation did not complete within {TIMEOUT:?}; retry"))),
    }
}

/// The snapshots, as applied here.
pub(super) fn list(member: &Member) -> Vec<SnapshotStatus> {
    let held = member.store().snapshots();
    let status = |note: SnapshotNote| {
        let info = held.iter().find(|info| info.id == note.id);
        SnapshotStatus {
            snapshot: note.id.to_bytes(),
            name: note.name,
            taken_ms: note.taken_ms,
            blocks: info.map_or(0, |info| info.blocks.0),
            mapped_blocks: info.map_or(0, |info| info.mapped.0),
        }
    };
    member.view().snapshots().into_iter().map(status).collect()
}
