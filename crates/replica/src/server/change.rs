//! Membership changes: requested from the leader, validated by `model/membership.rs`, and committed
//! by the group. Also leadership transfers.
//!
//! A change runs in its own task, so that it continues if the caller disconnects. Abandoned between
//! the two steps of joint consensus, it would leave the group with two sets of voters until the
//! next request.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ballast_api::replica::TransferLeader;
use ballast_api::replica::peer_request::Op;
use ballast_api::{PoolId, ReplicaId};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, ForwardToLeader, RaftError};
use openraft::raft::{Precondition, VoteRequest};
use openraft::{ChangeMembers, ServerState};
use tokio::time::{Instant, timeout_at};
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

use crate::group::member::{CONTACT, Member};
use crate::group::metrics::group_view;
use crate::model::codec::{log_id_to_wire, vote_to_wire};
use crate::model::membership::{GroupView, Plan, Refusal, check_voters};
use crate::model::types::{Config, LogId, MemberNode, Vote};
use crate::transport::directory::Directory;

/// The trailer that names the leader's pool: its 16 bytes.
pub const LEADER: &str = "ballast-leader-bin";

/// The caller gets a response within this time, even if the majority is lost meanwhile.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A transfer waits this long for a moment at which the successor has the whole log.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);

type Change = ChangeMembers<u64, MemberNode>;

/// Adds a learner and starts replicating to it.
pub(super) async fn add_learner(member: &Member, replica: ReplicaId, pool: PoolId) -> Result<(), Status> {
    let (view, at) = leaders_view(member, Instant::now())?;
    if decide(view.add_learner(replica, pool))? == Plan::Nothing {
        return Ok(());
    }
    check_witness_support(member, &view, replica, pool).await?;
    if !member.can_fill().await.map_err(|error| Status::unavailable(error.to_string()))? {
        return Err(Status::unavailable("the start of the clone's log has not been purged yet; retry"));
    }
    let nodes = BTreeMap::from([(replica.0, MemberNode { pool })]);
    propose(member, Change::AddNodes(nodes), true, at).await
}

/// An older leader would take a witness for a copy of the data.
async fn check_witness_support(member: &Member, view: &GroupView, new: ReplicaId, pool: PoolId) -> Result<(), Status> {
    let pools = match (view.members.keys().any(|id| id.is_witness()), new.is_witness()) {
        (true, _) => vec![pool],
        (false, true) => view.members.values().map(|member| member.pool).chain([pool]).collect(),
        (false, false) => Vec::new(),
    };
    for pool in pools.into_iter().filter(|pool| *pool != member.store().pool().id()) {
        let version = member.protocol_of(pool).await.map_err(|error| Status::unavailable(error.to_string()))?;
        if version < ballast_api::protocol::WITNESS {
            return Err(Status::failed_precondition(format!(
                "pool {pool} must be upgraded to join a group with a witness"
            )));
        }
    }
    Ok(())
}

/// Makes these members, and nobody else, the voters.
pub(super) async fn change_voters(member: &Member, voters: BTreeSet<ReplicaId>) -> Result<(), Status> {
    check_voters(&voters).map_err(|error| Status::invalid_argument(error.to_string()))?;
    // A member that just died still has a recent acknowledgement, so send a new heartbeat to all.
    let asked = Instant::now();
    _ = member.raft().trigger().heartbeat().await;
    let mut metrics = member.raft().metrics();
    let (view, at) = loop {
        let (view, at) = leaders_view(member, asked)?;
        match view.change_voters(&voters) {
            Err(Refusal::Silent(_) | Refusal::NoMajority { .. }) if asked.elapsed() < CONTACT => {
                if let Ok(Err(_)) = timeout_at(asked + CONTACT, metrics.changed()).await {
                    return Err(stopped());
                }
            }
            plan => match decide(plan)? {
                Plan::Nothing => return Ok(()),
                Plan::Propose => break (view, at),
            },
        }
    };
    // A new joint configuration would leave this leader out before it could finish that. So it finishes
    // the interrupted change instead, and its successor makes the new one.
    let own = member.config().replica;
    let hands_over = view.joint && voters != view.voters && !view.voters.contains(&own) && !voters.contains(&own);
    let voters = if hands_over { view.voters } else { voters };
    // Who drops out leaves the group: as a learner it would be fed for ever.
    propose(member, Change::ReplaceAllVoters(voters.into_iter().map(|id| id.0).collect()), false, at).await?;
    if hands_over { Err(not_leader(member, None)) } else { Ok(()) }
}

/// Takes out a member that does not vote.
pub(super) async fn remove_learner(member: &Member, replica: ReplicaId) -> Result<(), Status> {
    let (view, at) = leaders_view(member, Instant::now())?;
    if decide(view.remove_learner(replica))? == Plan::Nothing {
        return Ok(());
    }
    propose(member, Change::RemoveNodes(BTreeSet::from([replica.0])), false, at).await
}

/// Makes `to` the leader.
///
/// The successor is elected without waiting for the lease, so this member must stop serving reads
/// first. openraft's own transfer does not ensure that: the old leader keeps its role, and with it
/// the lease of [`Member::confirm_leadership`], until it hears of the new term.
pub(super) async fn transfer_leadership(member: &Member, directory: &Directory, to: ReplicaId) -> Result<(), Status> {
    let asked = Instant::now();
    let (view, _) = leaders_view(member, asked)?;
    if to == member.config().replica {
        return Ok(());
    }
    let link = directory.link(check_successor(&view, to)?);
    let link = link.map_err(|error| Status::failed_precondition(error.to_string()))?;
    let request = step_down_for(member, to, asked).await?;
    tracing::info!(volume = %member.volume(), %to, "stepped down to transfer the leadership");
    let wait = member.raft().wait(Some(TIMEOUT));
    let handover = async {
        // Reads check the metrics, which lag behind the vote.
        wait.metrics(|metrics| metrics.state != ServerState::Leader, "stepped down").await.ok()?;
        link.call(member.volume(), to, Op::TransferLeader(request)).await.ok()?;
        wait.metrics(|metrics| metrics.current_leader == Some(to.0), "the successor leads").await.ok().map(drop)
    };
    let done = timeout_at(asked + TIMEOUT, handover).await.ok().flatten();
    done.ok_or_else(|| Status::unavailable(format!("replica {to} did not take over; the group elects a leader")))
}

/// The pool of `to`, if the group's membership lets it lead.
fn check_successor(view: &GroupView, to: ReplicaId) -> Result<PoolId, Status> {
    if view.joint || !view.committed {
        return Err(Status::failed_precondition("a membership change is in progress"));
    }
    match view.members.get(&to) {
        Some(successor) if successor.voter && !to.is_witness() => Ok(successor.pool),
        _ => Err(Status::failed_precondition(format!("replica {to} is not a voter with data, so it cannot lead"))),
    }
}

/// Steps down by voting for `to` in the next term, and returns the message that starts its election.
///
/// Raft grants that vote only if the successor has the whole log, so writes need not be held: while
/// one is in flight the vote is refused, and nothing changes.
async fn step_down_for(member: &Member, to: ReplicaId, asked: Instant) -> Result<TransferLeader, Status> {
    member.wake().await;
    _ = member.raft().trigger().heartbeat().await;
    let mut metrics = member.raft().metrics();
    let deadline = asked + CATCH_UP_TIMEOUT;
    loop {
        let (term, matched) = {
            let now = metrics.borrow_watched();
            (now.current_term, now.replication.as_ref().and_then(|matched| *matched.get(&to.0)?))
        };
        let (view, _) = leaders_view(member, asked)?;
        check_successor(&view, to)?;
        let silent = view.members.iter().find(|(_, other)| other.voter && !other.in_contact).map(|(id, _)| *id);
        if let Some(last) = matched.filter(|last| silent.is_none() && last.index >= view.last) {
            let mut vote = VoteRequest::new(Vote::new(term + 1, to.0), Some(last));
            vote.leadership_transfer = true;
            if member.raft().vote(vote).await.map_err(|_| stopped())?.vote_granted {
                let from = vote_to_wire(&Vote::new_committed(term, member.config().replica.0));
                return Ok(TransferLeader { from: Some(from), to: to.0, last_log: Some(log_id_to_wire(&last)) });
            }
        }
        match timeout_at(deadline, metrics.changed()).await {
            Ok(Err(_)) => return Err(stopped()),
            Ok(Ok(())) if Instant::now() < deadline => {}
            _ => {
                return Err(match silent {
                    Some(id) => Status::failed_precondition(format!("replica {id} is not responding to the leader")),
                    None => Status::aborted(format!("replica {to} did not catch up with the writes; retry")),
                });
            }
        }
    }
}

/// This leader's view of the group, and the membership entry it is based on. A member is in contact
/// if it has responded since `asked`.
fn leaders_view(member: &Member, asked: Instant) -> Result<(GroupView, Option<LogId>), Status> {
    let metrics = member.raft().metrics();
    let metrics = metrics.borrow_watched();
    match group_view(&metrics, asked) {
        Some(view) => Ok((view, *metrics.membership_config.log_id())),
        None => {
            drop(metrics);
            Err(not_leader(member, member.leader_pool()))
        }
    }
}

fn decide(plan: Result<Plan, Refusal>) -> Result<Plan, Status> {
    plan.map_err(|refusal| match refusal {
        Refusal::NoVoters | Refusal::NoId => Status::invalid_argument(refusal.to_string()),
        _ => Status::failed_precondition(refusal.to_string()),
    })
}

fn stopped() -> Status {
    Status::unavailable("the replica has stopped; retry on the group's new leader")
}

pub(super) fn not_leader(member: &Member, leader: Option<PoolId>) -> Status {
    let volume = member.volume();
    let Some(leader) = leader else {
        return Status::unavailable(format!("volume {volume} has no leader; retry"));
    };
    let text = format!("this pool is not the leader of volume {volume}; the leader is on pool {leader}");
    let mut status = Status::new(Code::FailedPrecondition, text);
    status.metadata_mut().insert_bin(LEADER, MetadataValue::from_bytes(leader.as_bytes()));
    status
}

/// Proposes a change of the membership that was agreed on with entry `at`, and waits until the group has it.
async fn propose(member: &Member, change: Change, retain: bool, at: Option<LogId>) -> Result<(), Status> {
    member.wake().await;
    // A leader that has removed itself still leads for a moment, and openraft lets it change nothing.
    let own = member.config().replica.0;
    if member.raft().metrics().borrow_watched().membership_config.membership().get_node(&own).is_none() {
        return Err(not_leader(member, None));
    }
    tracing::info!(volume = %member.volume(), %change, "changing group membership");
    let raft = member.raft().clone();
    let unchanged = [Precondition::LastMembershipLogId { last_membership_log_id: at }];
    let change = tokio::spawn(async move { raft.change_membership_if(change, retain, unchanged).await });
    let retry = |what: String| Status::aborted(format!("{what}; retry"));
    let until = Instant::now() + TIMEOUT;
    let result = match timeout_at(until, change).await {
        Err(_) => return Err(retry(format!("the membership change is still in progress after {TIMEOUT:?}"))),
        Ok(Err(_)) => return Err(stopped()),
        Ok(Ok(result)) => result,
    };
    let error = match result {
        Ok(response) => {
            await_metrics(member, response.log_id, until).await;
            return Ok(());
        }
        Err(RaftError::APIError(error)) => error,
        Err(RaftError::Fatal(fatal)) => return Err(Status::unavailable(fatal.to_string())),
    };
    tracing::info!(volume = %member.volume(), %error, "membership change failed");
    Err(status_of(member, error, retry))
}

/// A change completes shortly before the metrics show it, and the next status request reads those.
async fn await_metrics(member: &Member, change: LogId, until: Instant) {
    let mut metrics = member.raft().metrics();
    loop {
        {
            let now = metrics.borrow_watched();
            if now.state != ServerState::Leader || *now.committed_membership_config.log_id() >= Some(change) {
                return;
            }
        }
        if !matches!(timeout_at(until, metrics.changed()).await, Ok(Ok(()))) {
            return;
        }
    }
}

fn status_of(member: &Member, error: ClientWriteError<Config>, retry: impl Fn(String) -> Status) -> Status {
    match error {
        ClientWriteError::ForwardToLeader(ForwardToLeader { leader_node, .. }) => {
            not_leader(member, leader_node.map(|node| node.pool))
        }
        ClientWriteError::LogEntryDiscarded(_) => retry("the leader changed during the request".to_owned()),
        ClientWriteError::PreconditionFailed(_)
        | ClientWriteError::ChangeMembershipError(ChangeMembershipError::InProgress(_)) => {
            retry("another membership change is in progress".to_owned())
        }
        ClientWriteError::ChangeMembershipError(other) => Status::failed_precondition(other.to_string()),
    }
}
