//! One volume's part of a group snapshot. `ballast_rpc::group_snapshot` coordinates the volumes.

use std::time::Duration;

use ballast_api::control::{PauseRequest, TakePausedRequest};
use ballast_api::rewind::MAX_PAUSE_MS;
use tokio::time::timeout;
use tonic::Status;

use super::snapshots::{self, TIMEOUT};
use crate::group::member::Member;
use crate::model::volume::{Command, Outcome, SnapshotNote};

pub(super) async fn pause(member: &Member, request: &PauseRequest) -> Result<(), Status> {
    let id = snapshots::id(&request.snapshot)?;
    if !(1..=MAX_PAUSE_MS).contains(&request.limit_ms) {
        return Err(Status::invalid_argument(format!("a pause must last 1 to {MAX_PAUSE_MS} ms")));
    }
    let leader = snapshots::lead(member).await?;
    if !member.write_pause().begin(id, leader, Duration::from_millis(request.limit_ms.into())) {
        return Err(Status::aborted("another group snapshot has just paused the volume; retry"));
    }
    Ok(())
}

/// Without a pause to end, this prepares the member for one, so that it does not prolong the others'.
pub(super) async fn resume(member: &Member, request: &PauseRequest) -> Result<(), Status> {
    if member.write_pause().claim(snapshots::id(&request.snapshot)?).is_none() {
        let prepare = async {
            member.write_pause().rest().await;
            member.wake().await;
        };
        _ = timeout(TIMEOUT, prepare).await;
    }
    Ok(())
}

pub(super) async fn take(member: &Member, request: TakePausedRequest) -> Result<(), Status> {
    let id = snapshots::id(&request.snapshot)?;
    let claim = member.write_pause().claim(id);
    let claim = claim.ok_or_else(|| Status::aborted("the pause ended before the snapshot was taken; retry"))?;
    snapshots::check_new(id, &request.name)?;
    let command = Command::Snapshot(SnapshotNote { id, name: request.name.clone(), taken_ms: request.taken_ms });
    let commit = async {
        let queued = member.enqueue(command, Some(claim.leader)).await;
        drop(claim);
        snapshots::outcome(member, queued.map_err(|fatal| Status::unavailable(fatal.to_string()))?.await)
    };
    match timeout(TIMEOUT, commit).await.map_err(|_| snapshots::timed_out())?? {
        Outcome::Nothing => Err(snapshots::name_taken(&request.name)),
        _ => Ok(()),
    }
}
