//! The leader's part of the rewind window: it takes a point before the first write of each second, and
//! deletes old points. `model/rewind` makes the decisions.

use std::collections::HashSet;
use std::time::Duration;

use ballast_api::control::{RecordingGap, RewindPause};
use ballast_api::internal::describe_wipe;
use ballast_api::{ReplicaId, SnapshotId};
use ballast_input::time::format;
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{Instant, timeout};

use super::member::Member;
use crate::model::rewind::clock::AgreedTime;
use crate::model::rewind::expiry::{Pressure, Rebuild, Step};
use crate::model::rewind::history::{Counts, Held, History};
use crate::model::rewind::note::{Note, Policy};
use crate::model::rewind::point::{Count, Point};
use crate::model::rewind::recording::{Occasion, Recording, Situation};
use crate::model::rewind::wipe::{self, WipeStep};
use crate::model::types::LeaderId;
use crate::model::volume::{Command, SnapshotNote};

/// The time for one step of maintenance. Entries that were proposed may still commit afterwards.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(20);

/// The member does not lead, or its core refuses proposals at present.
#[derive(Debug)]
pub(crate) struct NotLeading;

/// Call this before proposing a change to the volume's contents, with the blocks that it writes. If it
/// returns a leader, propose the change only on that leader's behalf: no later term has the point.
pub(crate) async fn before_write(member: &Member, blocks: u64) -> Result<Option<LeaderId>, NotLeading> {
    let Some(policy) = member.view().policy().filter(|policy| policy.window > 0) else { return Ok(None) };
    let leader = policy.is_recording().then(|| member.leader_id());
    if let Some(leader) = leader {
        let is_announced = member.recorder().is_announced();
        let recording = member.recorder().recording(leader.term, policy.period);
        // Maintenance ends a gap that the clock has caused, because that takes a look at all points.
        let is_due = |recording: Recording| recording.next(situation(member), Occasion::Write, |_| true).0.is_some();
        if is_announced || recording.is_none_or(is_due) {
            Box::pin(take_point(member, leader, Occasion::Write)).await?;
        }
    }
    member.recorder().count(blocks);
    Ok(leader)
}

fn situation(member: &Member) -> Situation {
    Situation { time: member.directory().prober().clock().now(), is_incomplete: member.view().is_incomplete() }
}

/// Starts or ends a gap, if that is due.
pub(crate) async fn update_recording(member: &Member) {
    if member.view().policy().is_some_and(Policy::is_recording) {
        _ = timeout(STEP_TIMEOUT, take_point(member, member.leader_id(), Occasion::Upkeep)).await;
    }
}

async fn take_point(member: &Member, leader: LeaderId, occasion: Occasion) -> Result<(), NotLeading> {
    let (recorder, term) = (member.recorder(), leader.term);
    let _one_at_a_time = recorder.proposing.lock().await;
    let known = |policy: Policy| recorder.recording(term, policy.period);
    if member.view().policy().and_then(known).is_none() {
        member.wake().await;
        // Afterwards the pool has the points of all earlier terms.
        if !member.confirm_leadership().await {
            return Err(NotLeading);
        }
        inherit_counts(member, term).await;
    }
    let Some(policy) = member.view().policy().filter(|policy| policy.is_recording()) else { return Ok(()) };
    let situation = situation(member);
    let resume = || Recording::resume(&points(member), policy.period, term, situation.time.reading);
    let is_recorded = |second| history(member).is_some_and(|history| history.find(second).is_some());
    let (point, next) = known(policy).unwrap_or_else(resume).next(situation, occasion, is_recorded);
    if let Some(point) = point {
        if occasion == Occasion::Upkeep {
            // Writes do not expect this point, and must not overtake it in a later second.
            recorder.announce(true);
        }
        member.wake().await;
        let Counts { written, displaced } = recorder.take_counts(term, member.store().displaced_blocks());
        let command = Command::point(Point { written: Count::new(written), displaced: Count::new(displaced), ..point });
        let mut outcome = member.enqueue(command, Some(leader)).await.map_err(|_| NotLeading)?;
        // The core takes its messages in order, so it has accepted or refused the point once it responds.
        member.raft().with_raft_state(|_| ()).await.map_err(|_| NotLeading)?;
        match tokio::task::coop::unconstrained(&mut outcome).now_or_never() {
            Some(Ok(Ok(_))) => {}
            Some(_) => return Err(NotLeading),
            // openraft logs a warning for an outcome that has no receiver.
            None => drop(tokio::spawn(outcome)),
        }
    }
    recorder.set_recording(term, policy.period, next);
    recorder.announce(false);
    Ok(())
}

/// A wipe or a burst may have begun under the last leader.
async fn inherit_counts(member: &Member, term: u64) {
    let (store, Some(newest)) = (member.store(), points(member).pop()) else { return };
    let Ok(displaced) = store.displaced_since(newest.point.id()).await else { return };
    let written = (displaced.all + store.usage().mapped).saturating_sub(newest.mapped);
    member.recorder().inherit_counts(term, store.displaced_blocks(), Counts { written, displaced: displaced.counted });
}

/// The points as applied here.
pub(super) fn points(member: &Member) -> Vec<Held> {
    let all = member.store().snapshots();
    let pinned: HashSet<SnapshotId> = member.view().stored_snapshots().into_iter().map(|(_, stored)| stored).collect();
    let (ages, now) = (member.recorder().ages(), Instant::now());
    let held = all.into_iter().filter_map(|info| {
        let (is_pinned, age) = (pinned.contains(&info.id), ages.of(info.mark.index, now));
        Some(Held { point: Point::of(info.id)?, is_pinned, age, mapped: info.mapped.0 })
    });
    held.collect()
}

/// Call this before deleting points, so that the status shows if they were still in the window.
pub(super) fn note_deletion(member: &Member, is_deleted: impl Fn(&SnapshotId) -> bool) {
    let youngest = points(member).into_iter().rfind(|held| is_deleted(&held.point.id()));
    if let Some((held, policy)) = youngest.zip(member.view().policy()) {
        member.recorder().note_deletion(held.age, policy.window, Instant::now());
    }
}

/// `None` if the volume never had a window.
pub(crate) fn history(member: &Member) -> Option<History> {
    history_at(member, situation(member).time)
}

pub(crate) fn history_at(member: &Member, time: AgreedTime) -> Option<History> {
    let (policy, term, points) = (member.view().policy()?, member.leader_id().term, points(member));
    let recording = member.recorder().recording(term, policy.period);
    let recording = recording.unwrap_or_else(|| Recording::resume(&points, policy.period, term, time.reading));
    Some(History {
        policy,
        points,
        unchanged_until: recording.unchanged_until(time),
        blocks: member.blocks().0,
        mapped: member.store().usage().mapped,
        latest: member.recorder().counts(term, member.store().displaced_blocks()),
        before_wipe: member.view().before_wipe(),
    })
}

/// The command that makes a point the snapshot `id`. The caller holds the lock for changes to points.
pub(crate) fn pin(member: &Member, point: SnapshotId, id: SnapshotId, name: &str, second: u64) -> Command {
    let order: Vec<SnapshotId> = member.store().snapshots().iter().map(|info| info.id).collect();
    let position = |id: SnapshotId| order.iter().position(|held| *held == id);
    let known = member.view().stored_snapshots();
    let after = known.iter().rfind(|(_, stored)| position(*stored).is_some_and(|at| Some(at) <= position(point)));
    let name = Note::Pin { point, after: after.map(|(note, _)| note.id), name }.encode();
    Command::Snapshot(SnapshotNote { id, name, taken_ms: second * 1000 })
}

pub(crate) fn gap(member: &Member, policy: Policy) -> RecordingGap {
    if policy.is_frozen && policy.pause != RewindPause::None {
        return RecordingGap::Frozen;
    }
    let recording = member.recorder().recording(member.leader_id().term, policy.period);
    recording.map_or(RecordingGap::None, |recording| recording.gap(situation(member)))
}

/// History yields to a receiver that lacks space, but only if that lets the replica fit.
fn rebuild_state(member: &Member) -> Rebuild {
    let expendable = || match member.view().snapshots().is_empty() {
        true => member.store().usage().snapshots,
        false => history(member).map_or(0, |history| history.used_blocks()),
    };
    match member.transfers().shortfall() {
        Some(shortfall) if shortfall.least <= expendable() => Rebuild::Blocked(shortfall.wanted),
        _ => member.transfers().rebuild_state(),
    }
}

/// The worst state of the pools that store the volume's data.
fn pressure(member: &Member) -> Pressure {
    let membership = member.raft().metrics().borrow_watched().membership_config.clone();
    let with_data = membership.nodes().filter(|(id, _)| !ReplicaId(**id).is_witness());
    let reported = with_data.map(|(_, node)| match member.directory().space(node.pool) {
        space if space.is_exhausted => Pressure::Exhausted,
        space if space.is_short => Pressure::Short,
        _ => Pressure::None,
    });
    member.recorder().smooth(reported.max().unwrap_or_default(), Instant::now())
}

enum Plan {
    Wipe(WipeStep),
    History(Step),
}

/// Takes the next step, if one is due. An idle group stays quiet otherwise. A failed step is planned again.
pub(super) async fn maintain(member: &Member) {
    let _exclusive = member.recorder().changing.lock().await;
    update_recording(member).await;
    let (pressure, rebuild) = (pressure(member), rebuild_state(member));
    let plan = || {
        let (time, history) = (situation(member).time, history(member)?);
        if let (Some(_), Some(newest)) = (history.before_wipe, history.points.last()) {
            member.recorder().note_wipe_handled(newest.point.second);
        }
        let now = (!time.is_disputed).then(|| time.reading.second());
        match history.wipe_step((pressure, rebuild), member.recorder().wipes_handled_until(), now) {
            Some(WipeStep::TakePoint) if member.view().is_incomplete() => None,
            step => step.map(Plan::Wipe),
        }
        .or_else(|| Some(history.next_step(pressure, rebuild)).filter(|step| *step != Step::Nothing).map(Plan::History))
    };
    if plan().is_none() {
        return;
    }
    let step = async {
        member.wake().await;
        // A new leader may not have applied everything yet.
        let leader = member.leader_id();
        if !member.confirm_leadership().await {
            return None;
        }
        let commands = match plan()? {
            Plan::History(Step::Nothing) => return None,
            Plan::History(Step::TakePoint) | Plan::Wipe(WipeStep::TakePoint) => {
                return take_point(member, leader, Occasion::Write).await.ok();
            }
            Plan::Wipe(WipeStep::Pin(point)) => {
                let (second, id) = (point.second.into(), point.id());
                tracing::warn!(volume = %member.volume(), "{}", describe_wipe(&format(second)));
                vec![pin(member, id, wipe::pin_id(id), &format!("before-wipe-{second}"), second)]
            }
            Plan::Wipe(WipeStep::Release(point)) => {
                tracing::info!(volume = %member.volume(), "releasing the second before a wipe");
                vec![Command::DropSnapshot { id: wipe::pin_id(point.id()) }]
            }
            Plan::History(Step::Pause(reason)) => {
                tracing::info!(volume = %member.volume(), reason = reason.as_str_name(), "rewind recording changes");
                // The seconds since the last write would otherwise be lost.
                take_point(member, leader, Occasion::Write).await.ok()?;
                vec![Command::policy(Note::Pause(reason))]
            }
            Plan::History(Step::Delete(ids)) => {
                note_deletion(member, |id| ids.last() == Some(id));
                if matches!(rebuild, Rebuild::Blocked(_)) {
                    member.transfers().note_yielded();
                }
                ids.into_iter().map(|id| Command::DropSnapshot { id }).collect()
            }
        };
        commit_all(member, commands, leader).await
    };
    _ = timeout(STEP_TIMEOUT, step).await;
}

pub(super) async fn commit_all(member: &Member, commands: Vec<Command>, leader: LeaderId) -> Option<()> {
    let mut outcomes = Vec::new();
    for command in commands {
        outcomes.push(member.enqueue(command, Some(leader)).await.ok()?);
    }
    join_all(outcomes).await;
    Some(())
}
