//! Surveys the other voters for a replica that may have lost part of its log (`model/recovery.rs`).

use std::collections::BTreeMap;
use std::time::Duration;

use ballast_api::replica::integrity_client::IntegrityClient;
use ballast_api::replica::peer_request::Op;
use ballast_api::replica::{self as wire, SurveyReply, SurveyRequest};
use ballast_api::{PoolId, ReplicaId};
use ballast_pool::{LostTail, Replica};
use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::VoteRequest;
use tokio::time::timeout;
use tonic::Code;

use super::member::Member;
use crate::model::codec::{
    decode_state, decode_vote, encode_state, log_id_from_wire, log_id_of, log_id_to_wire, vote_from_wire, vote_to_wire,
};
use crate::model::recovery::{Loss, Report, narrow};
use crate::model::types::{LeaderId, LogId, StoredMembership, Vote};
use crate::model::volume::VolumeState;
use crate::storage::loss::{self, loss_of};
use crate::transport::response;

const TIMEOUT: Duration = Duration::from_secs(2);
/// How often a survey starts again because it has learned of a newer membership.
const MAX_MEMBERSHIPS: usize = 8;

fn stored_vote(store: &Replica) -> Option<Vote> {
    decode_vote(&store.hard_state()?).ok()
}

fn last_log(store: &Replica) -> Option<LogId> {
    store.log_state().last.as_ref().map(log_id_of)
}

/// This member's response to another member's survey.
pub(crate) fn respond(member: &Member) -> SurveyReply {
    let (store, membership) = (member.store(), member.raft().metrics().borrow_watched().membership_config.clone());
    // The loss is read first, because new entries may end it.
    let loss = loss_of(store);
    SurveyReply {
        vote: stored_vote(store).as_ref().map(vote_to_wire),
        last_log: last_log(store).as_ref().map(log_id_to_wire),
        lost_upto: if let Some(Loss::Upto(id)) = &loss { Some(log_id_to_wire(id)) } else { None },
        lost_unknown: loss == Some(Loss::Unknown),
        membership: encode_state(&VolumeState::default(), &membership),
    }
}

/// Whether the group's only voter has lost flushed writes, or this leader lacks acknowledged ones. Raft
/// cannot repair that, so the volume stays closed until a salvage.
pub(crate) fn needs_salvage(member: &Member) -> bool {
    let own = member.config().replica.0;
    let is_alone = || member.raft().metrics().borrow_watched().membership_config.voter_ids().eq([own]);
    (member.store().lost_tail() == Some(LostTail::Flushed) && is_alone())
        || member.acknowledged().has_refused(member.leader_id())
}

/// Runs one survey, and records what it shows.
pub(super) async fn survey(member: &Member) {
    let (store, own) = (member.store(), member.config().replica.0);
    let (Some(stored), Some(known)) = (store.lost_tail(), loss_of(store)) else { return };
    let metrics = member.raft().metrics().borrow_watched().clone();
    let mut membership = StoredMembership::clone(&metrics.membership_config);
    if metrics.state.is_leader() && membership.voter_ids().any(|id| id != own) {
        // The member was elected before the loss was detected. `Members::keep_running` restarts it
        // as a follower.
        _ = member.raft().shutdown().await;
        return;
    }
    for _ in 0..MAX_MEMBERSHIPS {
        let voters = voters(member, &membership);
        let surveys = voters.iter().filter(|(id, _)| **id != own).map(|(id, pool)| async move {
            Some((*id, timeout(TIMEOUT, survey_peer(member, *id, *pool)).await.ok()??))
        });
        let replies: Vec<(u64, SurveyReply)> = join_all(surveys).await.into_iter().flatten().collect();
        let memberships = replies.iter().filter_map(|(_, reply)| Some(decode_state(&reply.membership).ok()?.1));
        if let Some(newer) =
            memberships.filter(|other| other.log_id() > membership.log_id()).max_by_key(|other| *other.log_id())
        {
            membership = newer;
            continue;
        }
        let sets = match membership.log_id() {
            Some(_) => membership.membership().get_joint_config().clone(),
            None => vec![voters.into_keys().collect()],
        };
        if stored == LostTail::Flushed && sets.iter().flatten().all(|id| *id == own) {
            member.note_final_loss();
            return;
        }
        let reports = replies.iter().map(|(id, reply)| (*id, report(reply))).collect();
        let remaining = narrow(known, (own, last_log(store)), &sets, &reports);
        if remaining != Some(known) && (known != Loss::Unknown || adopt_highest_vote(member, &replies).await) {
            tracing::info!(volume = %member.volume(), ?known, ?remaining, "the other voters have bounded this replica's loss");
            loss::narrow(store, stored, remaining);
        }
        return;
    }
}

/// The voters of `membership`. Without a membership, the initial members from the replica's
/// configuration.
fn voters(member: &Member, membership: &StoredMembership) -> BTreeMap<u64, PoolId> {
    if membership.log_id().is_none() {
        return member.config().members.iter().map(|(id, pool)| (id.0, *pool)).collect();
    }
    membership.voter_ids().filter_map(|id| Some((id, membership.membership().get_node(&id)?.pool))).collect()
}

fn report(reply: &SurveyReply) -> Report {
    let known = reply.lost_upto.map(|id| Loss::Upto(log_id_from_wire(id)));
    Report { last: reply.last_log.map(log_id_from_wire), loss: reply.lost_unknown.then_some(Loss::Unknown).or(known) }
}

async fn survey_peer(member: &Member, to: u64, pool: PoolId) -> Option<SurveyReply> {
    let (link, vote) = (member.directory().link(pool).ok()?, stored_vote(member.store()).as_ref().map(vote_to_wire));
    // Connect first, because the probe of a new connection reveals the peer's own loss to it.
    link.reach().await.ok()?;
    let (volume, from) = (member.volume().to_bytes(), member.config().replica.0);
    let request = SurveyRequest { volume, to, pool: pool.to_bytes(), from, vote };
    match IntegrityClient::new(link.call_channel().await.ok()?).survey(request).await {
        Ok(reply) => Some(reply.into_inner()),
        // An older pool returns the same information for a pre-vote, which changes no state.
        Err(status) if status.code() == Code::Unimplemented => {
            let request = wire::Vote { vote: Some(vote.unwrap_or_default()), ..wire::Vote::default() };
            let reply =
                response::decode_vote(&link.call(member.volume(), ReplicaId(to), Op::PreVote(request)).await.ok()?)
                    .ok()?;
            let last_log = reply.last_log_id.as_ref().map(log_id_to_wire);
            Some(SurveyReply { vote: Some(vote_to_wire(&reply.vote)), last_log, ..SurveyReply::default() })
        }
        Err(_) => None,
    }
}

/// Compensates for lost votes: the replica will follow no leader that it may have helped to depose,
/// and will not campaign in a term that it has used. Returns whether the adopted vote is durable.
async fn adopt_highest_vote(member: &Member, replies: &[(u64, SurveyReply)]) -> bool {
    let leaders = replies.iter().filter_map(|(_, reply)| Some(vote_from_wire(reply.vote).ok()?.leader_id));
    let Some(highest) = leaders.max() else { return true };
    if has_adopted(member, highest).await {
        return true;
    }
    // A vote for itself would make it a candidate.
    let node = if highest.node_id == member.config().replica.0 { u64::MAX } else { highest.node_id };
    let mut request = VoteRequest::new(Vote::new(highest.term, node), last_log(member.store()));
    // Naming the current vote overrides its lease.
    request.leadership_transfer_from = member.raft().with_raft_state(|state| *state.vote_ref()).await.ok();
    member.raft().vote(request).await.is_ok() && has_adopted(member, highest).await
}

/// Both votes count, because the stored one may be a reservation that the running member has not reached.
async fn has_adopted(member: &Member, leader: LeaderId) -> bool {
    stored_vote(member.store()).is_some_and(|vote| vote.leader_id >= leader)
        && member.raft().with_raft_state(move |state| state.vote_ref().leader_id >= leader).await.unwrap_or(false)
}
