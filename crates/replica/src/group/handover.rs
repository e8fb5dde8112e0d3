//! Leadership transfers: on request, off a slow or failing pool, and off a pool that the target cannot use.
//!
//! The successor is elected without waiting for the lease, so the old leader must stop serving
//! reads first. openraft's own transfer does not ensure that: the old leader keeps its role, and
//! with it the lease of [`Member::confirm_leadership`], until it sees the new term. So the leader
//! steps down by voting for its successor.

use std::pin::pin;
use std::time::Duration;

use ballast_api::control::Slowness;
use ballast_api::replica::TransferLeader;
use ballast_api::replica::peer_request::Op;
use ballast_api::{PoolId, ReplicaId};
use ballast_pool::DiskLatency;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::VoteRequest;
use tokio::time::{Instant, timeout, timeout_at};

use super::member::{CONTACT, Member};
use super::metrics::group_view;
use crate::model::codec::{log_id_to_wire, vote_to_wire};
use crate::model::membership::{CAUGHT_UP, GroupView};
use crate::model::reservation::SLOW_WRITE;
use crate::model::settings::ELECTION_MAX_MS;
use crate::model::slowness;
use crate::model::types::Vote;
use crate::transport::link::LinkError;

const TIMEOUT: Duration = Duration::from_secs(10);
/// How long a requested transfer waits for a moment at which the successor has the whole log.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);
/// How long an urgent transfer holds new writes so that the successor can catch up.
const HOLD_TIMEOUT: Duration = Duration::from_secs(1);
/// Longer than an election takes after the last heartbeat. A follower waits for the lease and its election
/// timeout, and openraft adds two more timeouts if it has seen a longer log. The fifth is for the votes.
const ABDICATION: Duration = Duration::from_millis(5 * ELECTION_MAX_MS);
/// How long a leader that has stepped down leaves the election to its successor.
const ABSTENTION: Duration = Duration::from_millis(2 * ELECTION_MAX_MS);

/// Why the leadership did not move.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("this replica is not the leader")]
    NotLeader,
    #[error("a membership change is in progress")]
    Changing,
    #[error("another leadership transfer is in progress")]
    Busy,
    #[error("replica {0} is not a voter with data, so it cannot lead")]
    CannotLead(ReplicaId),
    #[error("the pool of replica {0} is slow or has read errors, or the target recently made no progress through it")]
    Unfit(ReplicaId),
    #[error("the writes wait for slow disks, and those of replica {0} are slow too")]
    EquallySlow(ReplicaId),
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error("replica {0} is not responding to the leader")]
    Silent(ReplicaId),
    #[error("replica {0} did not catch up with the writes; retry")]
    Behind(ReplicaId),
    #[error("the replica has stopped; retry on the group's new leader")]
    Stopped,
    #[error("replica {0} did not take over; the group elects a leader")]
    NotTakenOver(ReplicaId),
}

/// Why the leadership should move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    /// An optional transfer, which must not disturb I/O: writes continue, and all voters must
    /// respond.
    Requested,
    SlowPool,
    ReadErrors,
    NoProgress,
    /// The successor has frozen history that this replica has given up.
    History,
}

fn view(member: &Member, since: Instant) -> Result<GroupView, Error> {
    group_view(&member.raft().metrics().borrow_watched(), since).ok_or(Error::NotLeader)
}

/// The pool of `to`, if the group's membership lets it lead.
fn check_successor(view: &GroupView, to: ReplicaId) -> Result<PoolId, Error> {
    if view.joint || !view.committed {
        return Err(Error::Changing);
    }
    let successor = view.members.get(&to).filter(|successor| successor.voter && !to.is_witness());
    successor.map(|successor| successor.pool).ok_or(Error::CannotLead(to))
}

/// Whether `to` may take over for this reason. Every transfer passes this test. Returns its pool.
fn may_lead(member: &Member, group: &GroupView, to: ReplicaId, reason: Reason) -> Result<PoolId, Error> {
    let (pool, directory) = (check_successor(group, to)?, member.directory());
    let is_usable = !member.handover().is_shunned(pool) && !directory.condition(pool).fails_reads;
    let is_fit = match reason {
        Reason::Requested => is_usable && directory.slowness(pool) == Slowness::None,
        Reason::SlowPool | Reason::ReadErrors | Reason::History => is_usable,
        Reason::NoProgress if waits_for_equally_slow_disks(member, group, pool) => return Err(Error::EquallySlow(to)),
        // Any leader is better than one that the target cannot use.
        Reason::NoProgress => true,
    };
    if is_fit { Ok(pool) } else { Err(Error::Unfit(to)) }
}

/// Whether the target's commands have arrived, and would take as long on `pool`.
fn waits_for_equally_slow_disks(member: &Member, group: &GroupView, pool: PoolId) -> bool {
    let own = member.store().pool();
    let theirs = member.directory().condition(pool).peak_write;
    member.store().applied().is_some_and(|applied| applied.index < group.last)
        && own.peak_latency().write.min(theirs) >= Some(SLOW_WRITE)
        && slowness::compare(own.latency(), DiskLatency::new(theirs, None)) == Slowness::None
}

/// The voter that should take over because this leader's disks are slow or failing, if any. Returning a
/// voter counts as a move for the backoff.
pub(super) fn choose_better(member: &Member, own: DiskLatency, reason: Reason) -> Option<ReplicaId> {
    let (now, handover) = (Instant::now(), member.handover());
    let group = view(member, now.checked_sub(CONTACT)?).ok().filter(|_| handover.allows_move(now))?;
    let candidates = group.members.iter().filter_map(|(id, other)| {
        let is_ready = other.in_contact && other.matched.saturating_add(CAUGHT_UP) >= group.last;
        let pool = may_lead(member, &group, *id, reason).ok()?;
        let report = member.directory().link(pool).ok()?.health().report()?;
        let is_faster = slowness::compare(own, report.worst_latency()) != Slowness::None
            && slowness::compare(report.latency(), own) == Slowness::None;
        let is_better = is_ready && (is_faster || reason == Reason::ReadErrors);
        is_better.then(|| (member.directory().slowness(pool) != Slowness::None, report.latency().write, *id))
    });
    let (.., successor) = candidates.min()?;
    handover.record_move(now);
    Some(successor)
}

/// Makes `to` the leader.
pub(crate) async fn transfer(member: &Member, to: ReplicaId, reason: Reason) -> Result<(), Error> {
    let (started, handover) = (Instant::now(), member.handover());
    let before = view(member, started)?;
    if to == member.config().replica {
        return Ok(());
    }
    let pool = may_lead(member, &before, to, reason)?;
    let link = member.directory().link(pool)?;
    let _running = handover.try_begin().ok_or(Error::Busy)?;
    let _held = (reason != Reason::Requested).then(|| handover.hold_writes());
    // Storing the vote on a slow disk can outlast the election timeout, and this member would then campaign first.
    let abstention = member.quiet().abstain();
    let request = match step_down_for(member, to, started, reason).await {
        Err(Error::Behind(_) | Error::Silent(_)) if reason == Reason::NoProgress && is_stuck(member, &before) => {
            drop(abstention);
            return abdicate(member, to).await;
        }
        request => request?,
    };
    tracing::info!(volume = %member.volume(), %to, ?reason, "stepped down to transfer the leadership");
    let wait = member.raft().wait(Some(TIMEOUT));
    let notify = async {
        // Reads check the metrics, which lag behind the vote.
        wait.metrics(|metrics| !metrics.state.is_leader(), "stepped down").await.ok()?;
        link.call(member.volume(), to, Op::TransferLeader(request)).await.ok()?;
        wait.metrics(|metrics| metrics.current_leader == Some(to.0), "the successor leads").await.ok().map(drop)
    };
    let mut notify = pin!(timeout_at(started + TIMEOUT, notify));
    let result = match timeout(ABSTENTION, &mut notify).await {
        Ok(result) => result,
        Err(_) => {
            drop(abstention);
            notify.await
        }
    };
    result.ok().flatten().ok_or(Error::NotTakenOver(to))
}

/// Steps down by voting for `to` in the next term, and returns the message that starts its election.
///
/// Raft grants that vote only if the successor has the whole log. While a write is in flight the vote
/// is refused, and nothing changes.
async fn step_down_for(
    member: &Member,
    to: ReplicaId,
    started: Instant,
    reason: Reason,
) -> Result<TransferLeader, Error> {
    member.quiet().wake().await;
    _ = member.raft().trigger().heartbeat().await;
    let mut metrics = member.raft().metrics();
    let deadline = started + if reason == Reason::Requested { CATCH_UP_TIMEOUT } else { HOLD_TIMEOUT };
    loop {
        let (term, matched) = {
            let now = metrics.borrow_watched();
            (now.current_term, now.replication.as_ref().and_then(|matched| *matched.get(&to.0)?))
        };
        let group = view(member, started)?;
        check_successor(&group, to)?;
        let mut needed =
            group.members.iter().filter(|(id, other)| **id == to || (other.voter && reason == Reason::Requested));
        let silent = needed.find(|(_, other)| !other.in_contact).map(|(id, _)| *id);
        if let Some(last) = matched.filter(|last| silent.is_none() && last.index >= group.last) {
            let own = Vote::new_committed(term, member.config().replica.0);
            let mut vote = VoteRequest::new(Vote::new(term + 1, to.0), Some(last));
            vote.leadership_transfer_from = Some(own);
            if member.raft().vote(vote).await.map_err(|_| Error::Stopped)?.vote_granted {
                let (from, last_log) = (Some(vote_to_wire(&own)), Some(log_id_to_wire(&last)));
                return Ok(TransferLeader { from, to: to.0, last_log });
            }
        }
        match timeout_at(deadline, metrics.changed()).await {
            Ok(Err(_)) => return Err(Error::Stopped),
            Ok(Ok(())) if Instant::now() < deadline => {}
            _ => return Err(silent.map_or(Error::Behind(to), Error::Silent)),
        }
    }
}

/// Whether the entries of `before` have reached no other voter since, and the others could elect a
/// leader.
fn is_stuck(member: &Member, before: &GroupView) -> bool {
    let Ok(now) = view(member, Instant::now()) else { return false };
    let own = member.config().replica;
    let mut others = now.members.iter().filter(|(id, other)| **id != own && other.voter);
    now.voters.len() >= 3
        && others.all(|(id, other)| {
            other.matched < before.last && before.members.get(id).is_some_and(|was| was.matched == other.matched)
        })
}

/// Stops the heartbeats of a leader whose appends do not arrive, so that the others elect a new
/// leader. The entries were never acknowledged.
async fn abdicate(member: &Member, to: ReplicaId) -> Result<(), Error> {
    tracing::warn!(volume = %member.volume(), "appends reach no follower; giving up the leadership");
    let _muted = member.handover().mute();
    let wait = member.raft().wait(Some(ABDICATION));
    wait.metrics(|metrics| !metrics.state.is_leader(), "deposed").await.map(drop).map_err(|_| Error::NotTakenOver(to))
}
