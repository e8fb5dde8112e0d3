//! Sets and freezes the rewind window, and turns its seconds into snapshots.

use ballast_api::control::{RewindWindowRequest, SnapshotAtRequest};
use ballast_api::rewind::MAX_WINDOW_SECONDS;
use ballast_api::{SnapshotId, protocol};
use ballast_input::time::format;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::timeout;
use tonic::Status;

use super::change::not_leader;
use super::snapshots::{self, TIMEOUT, commit};
use crate::group::member::Member;
use crate::group::rewind::{self, before_write, history};
use crate::group::shedding;
use crate::model::rewind::history::History;
use crate::model::rewind::note::{Note, Policy};
use crate::model::rewind::wipe;
use crate::model::types::LeaderId;
use crate::model::volume::{Command, Outcome};

pub(super) async fn set_window(member: &Member, request: &RewindWindowRequest) -> Result<(), Status> {
    let (seconds, budget) = (request.window_s, request.budget_bytes);
    if seconds > MAX_WINDOW_SECONDS {
        return Err(Status::invalid_argument(format!("the rewind window is limited to {MAX_WINDOW_SECONDS} seconds")));
    }
    let set = async {
        let _exclusive = member.recorder().changing.lock().await;
        let leader = snapshots::lead(member).await?;
        match member.view().policy() {
            None if seconds == 0 => return Ok(()),
            // From the first policy on, no older pool can join.
            None => check_versions(member)?,
            Some(policy) if (policy.window, policy.budget) == (seconds, budget) => return Ok(()),
            Some(policy) if policy.is_frozen && seconds == 0 => {
                return Err(Status::invalid_argument(
                    "the history is frozen; release it before turning the window off",
                ));
            }
            Some(_) => {}
        }
        tracing::info!(volume = %member.volume(), seconds, budget, "setting the rewind window");
        store(member, Policy { window: seconds, budget, ..member.view().policy().unwrap_or_default() }, leader).await
    };
    timeout(TIMEOUT, set).await.map_err(|_| snapshots::timed_out())?
}

pub(super) async fn freeze(member: &Member, is_frozen: bool) -> Result<(), Status> {
    let set = async {
        let _exclusive = member.recorder().changing.lock().await;
        let leader = snapshots::lead(member).await?;
        let policy = member.view().policy().unwrap_or_default();
        // A release says that the recovery is finished.
        if let Some(point) = member.view().before_wipe().filter(|_| !is_frozen) {
            member.recorder().note_wipe_handled(member.directory().prober().clock().now().reading.second());
            commit(member, Command::DropSnapshot { id: wipe::pin_id(point.id()) }, Some(leader)).await?;
        }
        if policy.is_frozen == is_frozen {
            return Ok(());
        }
        if policy.window == 0 {
            return Err(no_window());
        }
        tracing::info!(volume = %member.volume(), is_frozen, "freezing or releasing the rewind history");
        store(member, Policy { is_frozen, ..policy }, leader).await
    };
    timeout(TIMEOUT, set).await.map_err(|_| snapshots::timed_out())??;
    if is_frozen {
        shedding::align(member).await;
    }
    Ok(())
}

async fn store(member: &Member, policy: Policy, leader: LeaderId) -> Result<(), Status> {
    let (seconds, budget) = policy.window_fields();
    commit(member, Command::policy(Note::Window { seconds, budget }), Some(leader)).await?;
    // This starts a new window, or fixes the latest seconds of a frozen one.
    _ = before_write(member, 0).await;
    Ok(())
}

pub(super) fn no_window() -> Status {
    Status::out_of_range("the volume has no rewind window")
}

fn check_versions(member: &Member) -> Result<(), Status> {
    let membership = member.raft().metrics().borrow_watched().membership_config.clone();
    for pool in membership.nodes().map(|(_, node)| node.pool).filter(|pool| *pool != member.store().pool().id()) {
        match member.directory().link(pool).ok().and_then(|link| link.protocol()) {
            Some(version) if version >= protocol::REWIND => {}
            Some(_) => return Err(Status::aborted(format!("pool {pool} must be upgraded to keep a rewind window"))),
            None => return Err(Status::aborted(format!("pool {pool} has not responded yet; retry"))),
        }
    }
    Ok(())
}

pub(super) async fn snapshot_at(member: &Member, request: &SnapshotAtRequest) -> Result<(), Status> {
    let id = snapshots::id(&request.snapshot)?;
    snapshots::check_new(id, &request.name)?;
    timeout(TIMEOUT, pin(member, id, request)).await.map_err(|_| snapshots::timed_out())?
}

async fn pin(member: &Member, id: SnapshotId, request: &SnapshotAtRequest) -> Result<(), Status> {
    let leader = Some(snapshots::lead(member).await?);
    let _exclusive = member.recorder().changing.lock().await;
    // The current second may have no point yet.
    before_write(member, 0).await.map_err(|_| not_leader(member, member.leader_pool()))?;
    // This has no effect. Once it is applied, so are that point and any deletion that has timed out.
    commit(member, Command::DropSnapshot { id: SnapshotId::random() }, leader).await?;
    let known = member.view().stored_snapshots();
    if known.iter().any(|(note, _)| note.id == id) {
        return Ok(());
    }
    if known.iter().any(|(note, _)| note.name == request.name) {
        return Err(snapshots::name_taken(&request.name));
    }
    let history = history(member).filter(|history| history.policy.window > 0);
    let history = history.ok_or_else(no_window)?;
    let point = history.find(request.time_s).ok_or_else(|| unavailable(&history, request.time_s))?.id();
    let command = rewind::pin(member, point, id, &request.name, request.time_s);
    tracing::info!(volume = %member.volume(), snapshot = %id, time = format(request.time_s), "taking a snapshot of the past");
    match commit(member, command, leader).await? {
        Outcome::Nothing => Err(Status::aborted("the volume's snapshots changed meanwhile; retry")),
        _ => Ok(()),
    }
}

fn unavailable(history: &History, second: u64) -> Status {
    let mut ranges = history.available();
    ranges.sort_by_key(|range| second.abs_diff(second.clamp(range.start, range.end - 1)));
    ranges.truncate(2);
    ranges.sort_by_key(|range| range.start);
    let ranges: Vec<_> =
        ranges.iter().map(|range| format!("{} to {}", format(range.start), format(range.end - 1))).collect();
    let has = if ranges.is_empty() { "it is empty".to_owned() } else { format!("it has {}", ranges.join(" and ")) };
    Status::out_of_range(format!("the volume's history does not include {}; {has}", format(second)))
}
