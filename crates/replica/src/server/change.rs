//! Membership changes: requested from the leader, validated by `model/membership.rs`, and committed
//! by the group. Also leadership transfers.
//!
//! A change runs in its own task, so that it continues if the caller disconnects. Abandoned between
//! the two steps of joint consensus, it would leave the group with two sets of voters until the
//! next request.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ballast_api::replica::PositionRequest;
use ballast_api::replica::rebuild_client::RebuildClient;
use ballast_api::{PoolId, ReplicaId};
use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, ForwardToLeader, RaftError};
use openraft::raft::Precondition;
use openraft::{ChangeMembers, RaftMetrics, ServerState};
use tokio::time::{Instant, timeout_at};
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

use crate::group::handover::{self, Reason};
use crate::group::member::{CONTACT, Member};
use crate::group::metrics::{group_view, has_settled};
use crate::group::removal::Removal;
use crate::model::codec::log_id_of;
use crate::model::membership::{GroupView, Plan, Refusal, check_voters};
use crate::model::types::{Config, LogId, MemberNode};

/// The trailer that names the leader's pool: its 16 bytes.
pub const LEADER: &str = "ballast-leader-bin";

/// The caller gets a response within this time, even if the majority is lost meanwhile.
const TIMEOUT: Duration = Duration::from_secs(10);

type Change = ChangeMembers<u64, MemberNode>;

/// Adds a learner and starts replicating to it.
pub(super) async fn add_learner(member: &Member, replica: ReplicaId, pool: PoolId) -> Result<(), Status> {
    let (view, at) = leaders_view(member, Instant::now())?;
    if decide(view.add_learner(replica, pool))? == Plan::Nothing {
        return Ok(());
    }
    check_witness_support(member, &view, replica, pool).await?;
    check_rewind_support(member, pool).await?;
    if !member.can_fill().await.map_err(|error| Status::unavailable(error.to_string()))? {
        return Err(Status::unavailable("the start of the clone's log has not been purged yet; retry"));
    }
    let nodes = BTreeMap::from([(replica.0, MemberNode { pool })]);
    propose(member, Change::AddNodes(nodes), true, at).await
}

/// Refuses to mix witnesses with older pools, because an older leader would count a witness as a
/// copy of the data.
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

/// An older pool would take the window's log entries for snapshots, and would record nothing as a leader.
async fn check_rewind_support(member: &Member, pool: PoolId) -> Result<(), Status> {
    if member.view().policy().is_none() {
        return Ok(());
    }
    let version = member.protocol_of(pool).await.map_err(|error| Status::unavailable(error.to_string()))?;
    if version < ballast_api::protocol::REWIND {
        let text = format!("pool {pool} must be upgraded to join a volume that has had a rewind window");
        return Err(Status::failed_precondition(text));
    }
    Ok(())
}

/// Replaces the set of voters.
pub(super) async fn change_voters(member: &Member, voters: BTreeSet<ReplicaId>) -> Result<(), Status> {
    check_voters(&voters).map_err(|error| Status::invalid_argument(error.to_string()))?;
    let Some((mut view, at)) = validate_voters(member, &voters).await? else { return Ok(()) };
    // A replica that is unreachable or has failed leaves at once, so that its successor can vote. It is deleted only
    // after an audit.
    let directory = member.directory();
    let pools =
        |ids: &BTreeSet<ReplicaId>| ids.iter().filter_map(|id| Some((*id, view.members.get(id)?.pool))).collect();
    let mut leaving: Vec<_> = pools(&(&view.voters - &voters));
    leaving.retain(|(id, pool)| !id.is_witness() && !directory.is_silent(*pool));
    let running = join_all(leaving.iter().map(|(id, pool)| may_be_running(member, *id, *pool))).await;
    let leaving = Vec::from_iter(leaving.into_iter().zip(running).filter_map(|(it, runs)| runs.then_some(it)));
    if !leaving.is_empty() && !view.joint {
        let (store, keepers) = (member.store(), pools(&voters));
        let entry = store.applied().as_ref().map(log_id_of);
        Removal { store, member: Some(member), directory, is_suspected: false, entry, leaving, keepers }
            .prove()
            .await?;
        // A member may have failed meanwhile. The precondition `at` covers a change of membership.
        let Some((current, _)) = validate_voters(member, &voters).await? else { return Ok(()) };
        view = current;
    }
    // A new joint configuration would leave this leader out before it could finish that. So it finishes
    // the interrupted change instead, and its successor makes the new one.
    let own = member.config().replica;
    let hands_over = view.joint && voters != view.voters && !view.voters.contains(&own) && !voters.contains(&own);
    let voters = if hands_over { view.voters } else { voters };
    // Outgoing voters leave the group. As learners they would receive the log indefinitely.
    propose(member, Change::ReplaceAllVoters(voters.into_iter().map(|id| id.0).collect()), false, at).await?;
    if hands_over { Err(not_leader(member, None)) } else { Ok(()) }
}

/// `false` if the replica's pool responds that it does not run it.
async fn may_be_running(member: &Member, replica: ReplicaId, pool: PoolId) -> bool {
    let query = async {
        let channel = member.directory().link(pool).ok()?.call_channel().await.ok()?;
        let request = PositionRequest { volume: member.volume().to_bytes(), to: replica.0 };
        RebuildClient::new(channel).position(request).await.err()
    };
    replica == member.config().replica
        || !matches!(timeout_at(Instant::now() + CONTACT, query).await, Ok(Some(status)) if status.code() == Code::NotFound)
}

/// The view in which the group can change to `voters`; `None` if it has them already.
async fn validate_voters(
    member: &Member,
    voters: &BTreeSet<ReplicaId>,
) -> Result<Option<(GroupView, Option<LogId>)>, Status> {
    // A member that just died still has a recent acknowledgement, so send a new heartbeat to all.
    let since = Instant::now();
    _ = member.raft().trigger().heartbeat().await;
    let mut metrics = member.raft().metrics();
    loop {
        let (view, at) = leaders_view(member, since)?;
        match view.change_voters(voters) {
            Err(Refusal::Silent(_) | Refusal::NoMajority { .. }) if since.elapsed() < CONTACT => {
                if let Ok(Err(_)) = timeout_at(since + CONTACT, metrics.changed()).await {
                    return Err(stopped());
                }
            }
            plan => return Ok((decide(plan)? == Plan::Propose).then_some((view, at))),
        }
    }
}

/// Removes a learner.
pub(super) async fn remove_learner(member: &Member, replica: ReplicaId) -> Result<(), Status> {
    let (view, at) = leaders_view(member, Instant::now())?;
    if decide(view.remove_learner(replica))? == Plan::Nothing {
        return Ok(());
    }
    propose(member, Change::RemoveNodes(BTreeSet::from([replica.0])), false, at).await
}

/// Makes `to` the leader.
pub(super) async fn transfer_leadership(member: &Member, to: ReplicaId, reason: Reason) -> Result<(), Status> {
    handover::transfer(member, to, reason).await.map_err(|error| match error {
        handover::Error::NotLeader => not_leader(member, member.leader_pool()),
        handover::Error::Behind(_) | handover::Error::Busy => Status::aborted(error.to_string()),
        handover::Error::Stopped | handover::Error::NotTakenOver(_) => Status::unavailable(error.to_string()),
        _ => Status::failed_precondition(error.to_string()),
    })
}

/// This leader's view of the group, and the membership entry it is based on. A member is in contact
/// if it has responded since `since`.
fn leaders_view(member: &Member, since: Instant) -> Result<(GroupView, Option<LogId>), Status> {
    let metrics = member.raft().metrics();
    let metrics = metrics.borrow_watched();
    match group_view(&metrics, since) {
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

/// Proposes a change to the membership of entry `at`, and waits until it is committed.
async fn propose(member: &Member, change: Change, retain: bool, at: Option<LogId>) -> Result<(), Status> {
    member.wake().await;
    // A leader that has removed itself still leads briefly, but openraft refuses its changes.
    let own = member.config().replica.0;
    if member.raft().metrics().borrow_watched().membership_config.membership().get_node(&own).is_none() {
        return Err(not_leader(member, None));
    }
    // openraft refuses a change until the leader has committed an entry of its own term. Two leaders could
    // otherwise end one joint configuration on opposite sides.
    let is_decided = |metrics: &RaftMetrics<Config>| has_settled(metrics) || !metrics.state.is_leader();
    _ = member.raft().wait(Some(CONTACT)).metrics(is_decided, "the leader has committed an entry").await;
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
        ClientWriteError::ChangeMembershipError(ChangeMembershipError::UncommittedLeaderLog(_)) => {
            retry("the new leader has not yet committed an entry".to_owned())
        }
        ClientWriteError::ChangeMembershipError(other) => Status::failed_precondition(other.to_string()),
    }
}
