//! Snapshot creation, deletion and rollback. Each goes through the log, so every replica performs
//! it at the same index.

use std::collections::HashMap;
use std::pin::pin;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ballast_api::control::snapshot_request::Action;
use ballast_api::control::{SnapshotRequest, SnapshotStatus, SnapshotUsage};
use ballast_api::{BlockCount, SnapshotId};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::ClientWriteError;
use openraft::raft::ClientWriteResult;
use tokio::time::timeout;
use tonic::Status;

use super::change::not_leader;
use crate::group::member::Member;
use crate::group::rewind::before_write;
use crate::model::rewind::note::RESERVED;
use crate::model::rewind::point::Point;
use crate::model::rewind::wipe;
use crate::model::types::{Config, LeaderId};
use crate::model::volume::{Command, Outcome, SnapshotNote};

/// The time allowed for the operation, after which the caller gets an error. A rollback may take
/// longer, for as long as leadership is confirmed.
pub(super) const TIMEOUT: Duration = Duration::from_secs(20);
/// The longest snapshot name, in bytes. Names are stored in the log and in the volume's state.
const MAX_NAME_BYTES: usize = 253;

/// Parses a snapshot id from a request.
pub(super) fn id(bytes: &[u8]) -> Result<SnapshotId, Status> {
    SnapshotId::from_slice(bytes).map_err(|error| Status::invalid_argument(error.to_string()))
}

/// Checks the id and the name of a new snapshot.
pub(super) fn check_new(id: SnapshotId, name: &str) -> Result<(), Status> {
    if name.is_empty() || name.len() > MAX_NAME_BYTES || name.starts_with(RESERVED) {
        let text = format!("a snapshot name must be 1 to {MAX_NAME_BYTES} bytes long, and must not start with a NUL");
        return Err(Status::invalid_argument(text));
    }
    match Point::of(id).or(wipe::pinned_point(id)) {
        Some(_) => Err(Status::invalid_argument(format!("the snapshot id {id} is reserved; use a random one"))),
        None => Ok(()),
    }
}

pub(super) fn name_taken(name: &str) -> Status {
    Status::already_exists(format!("the volume already has a snapshot named {name}"))
}

pub(super) fn timed_out() -> Status {
    Status::aborted(format!("the snapshot operation did not complete within {TIMEOUT:?}; retry"))
}

/// Fails unless this member leads. Only the leader has the current list of snapshots; followers may lag.
pub(super) async fn lead(member: &Member) -> Result<LeaderId, Status> {
    let (leader, leads) = (member.leader_id(), member.raft().metrics().borrow_watched().state.is_leader());
    if !leads || !member.confirm_leadership().await {
        return Err(not_leader(member, member.leader_pool()));
    }
    Ok(leader)
}

/// Converts what the Raft core has reported for a proposal.
pub(super) fn outcome<E>(member: &Member, result: Result<ClientWriteResult<Config>, E>) -> Result<Outcome, Status> {
    match result.map_err(|_| Status::unavailable("the replica has stopped"))? {
        Ok(written) => Ok(written.data),
        Err(ClientWriteError::ForwardToLeader(forward)) => {
            Err(not_leader(member, forward.leader_node.map(|node| node.pool)))
        }
        Err(error) => Err(Status::unavailable(error.to_string())),
    }
}

/// Proposes a command and waits for its outcome. The caller bounds the wait.
pub(super) async fn commit(member: &Member, command: Command, leader: Option<LeaderId>) -> Result<Outcome, Status> {
    let queued = member.enqueue(command, leader).await.map_err(|fatal| Status::unavailable(fatal.to_string()))?;
    outcome(member, queued.await)
}

async fn roll_back(member: &Member, id: SnapshotId) -> Result<Outcome, Status> {
    let _exclusive = member.recorder().changing.lock().await;
    let leader = before_write(member, 0).await.map_err(|_| not_leader(member, member.leader_pool()))?;
    commit(member, Command::Rollback { id: member.view().stored_id(id) }, leader).await
}

/// Performs the requested operation. Repeating a request is not an error.
pub(super) async fn change(member: &Member, request: &SnapshotRequest) -> Result<(), Status> {
    lead(member).await?;
    let (id, action) = (id(&request.snapshot)?, request.action());
    let is_known = member.view().snapshots().iter().any(|note| note.id == id);
    let missing = || Status::not_found(format!("the volume has no snapshot {id}"));
    let command = match action {
        Action::Take if is_known => return Ok(()),
        Action::Take => {
            check_new(id, &request.name)?;
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            Some(Command::Snapshot(SnapshotNote { id, name: request.name.clone(), taken_ms: now.as_millis() as u64 }))
        }
        Action::Delete if !is_known && Point::of(id).is_some() => return Ok(()),
        // Also if it is unknown, because the entry that takes it may be in flight.
        Action::Delete => Some(Command::DropSnapshot { id }),
        Action::Rollback if !is_known => return Err(missing()),
        Action::Rollback => None,
        Action::Unspecified => return Err(Status::invalid_argument("the snapshot request has no action")),
    };
    tracing::info!(volume = %member.volume(), snapshot = %id, action = action.as_str_name(), "snapshot operation started");
    let mut write = pin!(async {
        match command {
            Some(command) => {
                if action == Action::Take {
                    // A rollback deletes later points, and with them the seconds since the last write.
                    _ = before_write(member, 0).await;
                }
                commit(member, command, None).await
            }
            None => roll_back(member, id).await,
        }
    });
    let written = loop {
        match timeout(TIMEOUT, &mut write).await {
            Err(_) if action == Action::Rollback && member.confirm_leadership().await => {
                tracing::info!(volume = %member.volume(), snapshot = %id, "rollback still in progress");
            }
            written => break written,
        }
    };
    match (written, action) {
        (Ok(Ok(Outcome::Nothing)), Action::Take) => Err(name_taken(&request.name)),
        (Ok(Ok(Outcome::Nothing)), Action::Rollback) => Err(missing()),
        (Ok(outcome), _) => outcome.map(drop),
        (Err(_), Action::Rollback) => Err(Status::aborted(
            "the group lost its majority, and the rollback may still complete when it returns: before writing to the \
             volume, wait until all replicas have applied the same index; retry only if it was not rolled back",
        )),
        (Err(_), _) => Err(timed_out()),
    }
}

/// The snapshots, as applied here.
/// Beyond `limit`, the oldest are left out.
pub(super) fn list(member: &Member, limit: usize) -> Vec<SnapshotStatus> {
    let held = member.store().snapshots();
    let status = |(note, stored): (SnapshotNote, SnapshotId)| {
        let info = held.iter().find(|info| info.id == stored);
        SnapshotStatus {
            snapshot: note.id.to_bytes(),
            name: note.name,
            taken_ms: note.taken_ms,
            blocks: info.map_or(0, |info| info.blocks.0),
            mapped_blocks: info.map_or(0, |info| info.mapped.0),
        }
    };
    let all = member.view().listed_snapshots();
    let skipped = all.len().saturating_sub(limit);
    all.into_iter().skip(skipped).map(status).collect()
}

/// The space that only each snapshot holds in this pool.
pub(super) async fn usage(member: &Member) -> Result<Vec<SnapshotUsage>, Status> {
    let unique = member.store().unique_blocks().await.map_err(|error| Status::unavailable(error.to_string()))?;
    let unique: HashMap<SnapshotId, u64> = unique.into_iter().collect();
    let usage = |(note, stored): (SnapshotNote, SnapshotId)| {
        Some(SnapshotUsage { snapshot: note.id.to_bytes(), unique_bytes: BlockCount(*unique.get(&stored)?).bytes() })
    };
    Ok(member.view().listed_snapshots().into_iter().filter_map(usage).collect())
}
