//! Sets the rewind window, reports it, and turns its seconds into snapshots.

use ballast_api::control::{RewindStatus, RewindWindowRequest, SnapshotAtRequest, TimeRange};
use ballast_api::rewind::MAX_WINDOW_SECONDS;
use ballast_api::{BlockCount, SnapshotId, protocol};
use ballast_input::time::format;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::timeout;
use tonic::Status;

use super::change::not_leader;
use super::snapshots::{self, TIMEOUT, commit};
use crate::group::member::Member;
use crate::group::rewind::{before_write, history};
use crate::model::rewind::expiry::History;
use crate::model::rewind::note::Note;
use crate::model::rewind::point::Point;
use crate::model::volume::{Command, Outcome, SnapshotNote};

/// The most intervals of the write rate, and the most ranges, in a status.
const INTERVALS: u32 = 60;
const RANGES: usize = 32;

pub(super) async fn set_window(member: &Member, request: &RewindWindowRequest) -> Result<(), Status> {
    let (seconds, budget) = (request.window_s, request.budget_bytes);
    if seconds > MAX_WINDOW_SECONDS {
        return Err(Status::invalid_argument(format!("the rewind window is limited to {MAX_WINDOW_SECONDS} seconds")));
    }
    let leader = snapshots::lead(member).await?;
    let now = member.view().policy();
    if now.map_or(seconds == 0, |policy| (policy.window, policy.budget) == (seconds, budget)) {
        return Ok(());
    }
    // From the first policy on, no older pool can join.
    if now.is_none() {
        check_versions(member)?;
    }
    tracing::info!(volume = %member.volume(), seconds, budget, "setting the rewind window");
    let set = async {
        commit(member, Command::policy(Note::Window { seconds, budget }), Some(leader)).await?;
        // The first point starts the window. Maintenance takes it if this fails.
        _ = before_write(member, 0).await;
        Ok(())
    };
    timeout(TIMEOUT, set).await.map_err(|_| snapshots::timed_out())?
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
    let history = history.ok_or_else(|| Status::out_of_range("the volume has no rewind window"))?;
    let point = history.find(request.time_s).ok_or_else(|| unavailable(&history, request.time_s))?.id();
    let order: Vec<SnapshotId> = member.store().snapshots().iter().map(|info| info.id).collect();
    let position = |id: SnapshotId| order.iter().position(|held| *held == id);
    let after = known.iter().rfind(|(_, stored)| position(*stored).is_some_and(|at| Some(at) <= position(point)));
    let name = Note::Pin { point, after: after.map(|(note, _)| note.id), name: &request.name }.encode();
    tracing::info!(volume = %member.volume(), snapshot = %id, time = format(request.time_s), "taking a snapshot of the past");
    match commit(member, Command::Snapshot(SnapshotNote { id, name, taken_ms: request.time_s * 1000 }), leader).await? {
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

/// `None` if the volume has no window.
pub(super) fn status(member: &Member) -> Option<RewindStatus> {
    let history = history(member).filter(|history| history.policy.window > 0)?;
    let (policy, available) = (history.policy, history.available());
    let interval = policy.window.div_ceil(INTERVALS);
    let mut written = vec![0; policy.window.div_ceil(interval) as usize];
    for pair in history.points.windows(2) {
        let (Point { second, .. }, next) = (pair[0].point, pair[1].point);
        // Intervals are aligned to the clock, so that they do not shift between two statuses.
        let age = (history.now / interval).checked_sub(second / interval);
        if let Some(sum) = age.and_then(|age| written.iter_mut().rev().nth(age as usize)).filter(|_| next.span > 0) {
            *sum += BlockCount(next.written.blocks()).bytes();
        }
    }
    let newest = available.iter().skip(available.len().saturating_sub(RANGES));
    Some(RewindStatus {
        window_s: policy.window,
        budget_bytes: policy.budget,
        available: newest.map(|range| TimeRange { first_s: range.start, last_s: range.end - 1 }).collect(),
        used_bytes: BlockCount(history.used_blocks()).bytes(),
        paused: policy.pause.into(),
        written_bytes: written,
        interval_s: interval,
        now_s: history.now.into(),
    })
}
