//! The leader's part of the rewind window: it takes a point before the first write of each second, and
//! deletes old points. `model/rewind` makes the decisions.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use ballast_api::{ReplicaId, SnapshotId};
use ballast_pool::Pool;
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{Instant, timeout};

use super::clock;
use super::member::Member;
use crate::model::rewind::expiry::{Held, History, Pressure, Step};
use crate::model::rewind::note::{Note, Policy};
use crate::model::rewind::point::{Count, Point};
use crate::model::rewind::space::Sample;
use crate::model::types::LeaderId;
use crate::model::volume::Command;

/// The time for one step of maintenance. Entries that were proposed may still commit afterwards.
const STEP_TIMEOUT: Duration = Duration::from_secs(20);

/// The member does not lead, or its core refuses proposals at present.
#[derive(Debug)]
pub(crate) struct NotLeading;

/// Call this before proposing a change to the volume's contents, with the blocks that it writes. If it
/// returns a leader, propose the change only on that leader's behalf: no later term has the point.
pub(crate) async fn before_write(member: &Member, blocks: u64) -> Result<Option<LeaderId>, NotLeading> {
    let Some(policy) = member.view().policy().filter(|policy| policy.window > 0) else { return Ok(None) };
    let leader = policy.is_recording().then(|| member.leader_id());
    if let Some(leader) = leader {
        let last = member.recorder().last_second(leader.term, policy.period);
        if Point::next(last, clock::now(), policy.period, leader.term).is_some() {
            Box::pin(take_point(member, leader)).await?;
        }
    }
    member.recorder().count(blocks);
    Ok(leader)
}

async fn take_point(member: &Member, leader: LeaderId) -> Result<(), NotLeading> {
    let (recorder, term) = (member.recorder(), leader.term);
    let _one_at_a_time = recorder.proposing.lock().await;
    let known = |policy: Policy| recorder.last_second(term, policy.period);
    // Afterwards the pool has the points of all earlier terms.
    if member.view().policy().and_then(known).is_none() && !member.confirm_leadership().await {
        return Err(NotLeading);
    }
    let Some(policy) = member.view().policy().filter(|policy| policy.is_recording()) else { return Ok(()) };
    let stored = || {
        let newest = member.store().snapshots().iter().rev().find_map(|info| Point::of(info.id));
        newest.filter(|point| point.period == policy.period).map(|point| point.second)
    };
    let previous = known(policy).or_else(stored);
    let point = Point::next(previous, clock::now(), policy.period, term);
    if let Some(point) = point {
        let (written, displaced) = recorder.take_counts(term, member.store().displaced_blocks());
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
    if let Some(second) = point.map(|point| point.second).or(previous) {
        recorder.set_last_second(term, policy.period, second);
    }
    Ok(())
}

/// The points as applied here. `None` if the volume never had a window.
pub(crate) fn history(member: &Member) -> Option<History> {
    let policy = member.view().policy()?;
    let pinned: HashSet<SnapshotId> = member.view().stored_snapshots().into_iter().map(|(_, stored)| stored).collect();
    let points = member
        .store()
        .snapshots()
        .into_iter()
        .filter_map(|info| Some(Held { point: Point::of(info.id)?, is_pinned: pinned.contains(&info.id) }));
    let displaced = member.recorder().displaced(member.leader_id().term, member.store().displaced_blocks());
    Some(History { policy, points: points.collect(), now: clock::now(), blocks: member.blocks().0, displaced })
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

/// Takes the next step, if one is due. An idle group stays quiet otherwise. A failed step is planned again.
pub(super) async fn maintain(member: &Member) {
    let _exclusive = member.recorder().changing.lock().await;
    let (pressure, rebuild) = (pressure(member), member.transfers().rebuild_state());
    let plan = || history(member).map_or(Step::Nothing, |history| history.next_step(pressure, rebuild));
    if plan() == Step::Nothing {
        return;
    }
    let step = async {
        member.wake().await;
        // A new leader may not have applied everything yet.
        let leader = member.leader_id();
        if !member.confirm_leadership().await {
            return None;
        }
        let commands = match plan() {
            Step::Nothing => return None,
            Step::TakePoint => return take_point(member, leader).await.ok(),
            Step::Pause(reason) => {
                tracing::info!(volume = %member.volume(), reason = reason.as_str_name(), "rewind recording changes");
                vec![Command::policy(Note::Pause(reason))]
            }
            Step::Delete(ids) => ids.into_iter().map(|id| Command::DropSnapshot { id }).collect(),
        };
        let mut outcomes = Vec::new();
        for command in commands {
            outcomes.push(member.enqueue(command, Some(leader)).await.ok()?);
        }
        join_all(outcomes).await;
        Some(())
    };
    _ = timeout(STEP_TIMEOUT, step).await;
}

/// Looks at the pool's space, and hurries the collection of deleted history if that is short.
pub(super) fn sample_space(pool: &Pool, members: &[Arc<Member>]) -> Sample {
    let with_policy = || members.iter().filter_map(|member| Some((member.store(), member.view().policy()?)));
    if with_policy().next().is_none() {
        return Sample::default();
    }
    let (is_short, refuses_writes) = (pool.is_short_of_space(), !pool.takes_writes());
    let collecting = with_policy().find(|(store, _)| store.gc_progress().is_some() || store.gc_awaits_purge());
    if let Some((store, _)) = collecting.filter(|_| is_short || refuses_writes) {
        store.request_checkpoint();
    }
    let has_history = with_policy().any(|(_, policy)| policy.keeps_history());
    Sample { is_short, refuses_writes, has_history, is_collecting: collecting.is_some() }
}
