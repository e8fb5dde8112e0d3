//! Surveys the other voters for a replica that may have lost part of its log (`model/recovery.rs`), or whose
//! log ends in doubtful entries (`model/doubt.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ballast_api::replica::integrity_client::IntegrityClient;
use ballast_api::replica::peer_request::Op;
use ballast_api::replica::{self as wire, SurveyReply, SurveyRequest};
use ballast_api::{PoolId, ReplicaId};
use ballast_pool::{LostTail, PoolError, Replica};
use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::VoteRequest;
use tokio::time::timeout;
use tonic::metadata::MetadataValue;
use tonic::{Code, Response};

use super::doubt::Resolution;
use super::member::Member;
use crate::model::codec::{
    decode_state, decode_vote, encode_state, log_id_from_wire, log_id_of, log_id_to_wire, vote_from_wire, vote_to_wire,
};
use crate::model::doubt::{Findings, Silent, Verdict, Voter};
use crate::model::recovery::{Loss, Report, narrow};
use crate::model::types::{LeaderId, LogId, StoredMembership, Vote};
use crate::model::volume::VolumeState;
use crate::storage::loss::{self, loss_of};
use crate::transport::repair::repair_entry;
use crate::transport::response;

/// The metadata of a response that holds its [`Evidence`].
const EVIDENCE: &str = "ballast-evidence-bin";
const TIMEOUT: Duration = Duration::from_secs(2);
/// How often a survey starts again because it has learned of a newer membership.
const MAX_MEMBERSHIPS: usize = 8;
/// Addresses whichever replica of the volume a pool holds.
const ANY_REPLICA: u64 = 0;

fn stored_vote(store: &Replica) -> Option<Vote> {
    decode_vote(&store.hard_state()?).ok()
}

fn last_log(store: &Replica) -> Option<LogId> {
    store.log_state().last.as_ref().map(log_id_of)
}

/// What a response adds to its frozen message. An older pool sends none, and has no doubtful entries.
#[derive(Clone, Copy)]
struct Evidence {
    sound: Option<LogId>,
    acknowledged: Option<LogId>,
    /// Whether its pool has provably lost flushed writes, and no other voter has bounded that loss.
    has_lost_flushed: bool,
}

impl Evidence {
    fn encode(self) -> Vec<u8> {
        let fields = |id: LogId| (id.leader_id.term, id.leader_id.node_id, id.index);
        // Plain fields into a Vec cannot fail.
        postcard::to_stdvec(&([self.sound.map(fields), self.acknowledged.map(fields)], self.has_lost_flushed))
            .unwrap_or_default()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let id = |(term, node_id, index)| LogId { leader_id: LeaderId { term, node_id }, index };
        let ([sound, acknowledged], has_lost_flushed): ([Option<_>; 2], bool) = postcard::from_bytes(bytes).ok()?;
        Some(Self { sound: sound.map(id), acknowledged: acknowledged.map(id), has_lost_flushed })
    }

    fn of(member: &Member) -> Self {
        let store = member.store();
        let sound = match store.doubtful_from() {
            Some(index) => index.checked_sub(1).and_then(|index| store.log_mark(index)).as_ref().map(log_id_of),
            None => last_log(store),
        };
        let acknowledged = store.committed().as_ref().map(log_id_of).max(member.acknowledged().entry());
        Self { sound, acknowledged, has_lost_flushed: store.lost_tail() == Some(LostTail::Flushed) }
    }
}

/// The responses to one survey.
struct Survey {
    /// The voters of the newest membership that any of them knows.
    voters: BTreeMap<u64, PoolId>,
    /// The same, as the two sets of a joint membership.
    sets: Vec<BTreeSet<u64>>,
    replies: BTreeMap<u64, (SurveyReply, Evidence)>,
}

/// This member's response to another member's survey. Its last entry may be a doubtful one, which the other member
/// must then wait for.
pub(crate) fn respond(member: &Member) -> Response<SurveyReply> {
    let (store, membership) = (member.store(), member.raft().metrics().borrow_watched().membership_config.clone());
    // The loss is read first, because new entries may end it.
    let loss = match store.lost_tail() {
        Some(LostTail::Upto(mark)) if store.doubtful_from().is_some() => Some(Loss::Upto(log_id_of(&mark))),
        _ => loss_of(store),
    };
    let mut response = Response::new(SurveyReply {
        vote: stored_vote(store).as_ref().map(vote_to_wire),
        last_log: last_log(store).as_ref().map(log_id_to_wire),
        lost_upto: if let Some(Loss::Upto(id)) = &loss { Some(log_id_to_wire(id)) } else { None },
        lost_unknown: loss == Some(Loss::Unknown),
        membership: encode_state(&VolumeState::default(), &membership),
    });
    response.metadata_mut().insert_bin(EVIDENCE, MetadataValue::from_bytes(&Evidence::of(member).encode()));
    response
}

/// Whether every voter has lost flushed writes, or this leader lacks acknowledged ones. Raft
/// cannot repair that, so the volume stays closed until a salvage.
pub(crate) fn needs_salvage(member: &Member) -> bool {
    let own = member.config().replica.0;
    let is_alone = || member.raft().metrics().borrow_watched().membership_config.voter_ids().eq([own]);
    (member.store().lost_tail() == Some(LostTail::Flushed) && (member.has_final_loss() || is_alone()))
        || member.acknowledged().has_refused(member.leader_id())
}

/// Runs one survey, and records what it shows.
pub(super) async fn survey(member: &Member) {
    let (store, own) = (member.store(), member.config().replica.0);
    let (Some(stored), Some(known)) = (store.lost_tail(), loss_of(store)) else { return };
    let metrics = member.raft().metrics().borrow_watched().clone();
    if metrics.state.is_leader() && metrics.membership_config.voter_ids().any(|id| id != own) {
        // The member was elected before the loss was detected. `Members::keep_running` restarts it
        // as a follower.
        _ = member.raft().shutdown().await;
        return;
    }
    let doubtful_from = store.doubtful_from();
    if member.doubt().resolution().is_some() {
        return;
    }
    let membership = if member.is_waiting() {
        find_group(member).await
    } else {
        Some(StoredMembership::clone(&metrics.membership_config))
    };
    let Some(membership) = membership else { return };
    let Some(found) = ask_voters(member, membership).await else { return };
    if let Some(first) = doubtful_from {
        match resolve_doubt(member, first, &found).await {
            Ok(resolution) => resolution.into_iter().for_each(|resolution| member.doubt().resolve(resolution)),
            Err(error) => tracing::warn!(volume = %member.volume(), %error, "cannot check the end of the log"),
        }
        return;
    }
    // If every voter has lost flushed writes, the volume has lost them. Only a salvage may accept that.
    let has_lost_flushed = |id: &u64| found.replies.get(id).is_some_and(|(_, evidence)| evidence.has_lost_flushed);
    if stored == LostTail::Flushed && found.voters.keys().all(|id| *id == own || has_lost_flushed(id)) {
        member.note_final_loss();
        return;
    }
    let reports = found.replies.iter().map(|(id, (reply, _))| (*id, report(reply))).collect();
    let remaining = narrow(known, (own, last_log(store)), &found.sets, &reports);
    if remaining != Some(known) && (known != Loss::Unknown || adopt_highest_vote(member, &found).await) {
        tracing::info!(volume = %member.volume(), ?known, ?remaining, "the other voters have bounded this replica's loss");
        loss::narrow(store, stored, remaining);
    }
}

/// The newest membership in any other pool, for a member that has received none. An empty log does not show that
/// the member has acknowledged nothing, because the disks may be from the moment of its creation.
async fn find_group(member: &Member) -> Option<StoredMembership> {
    let own = member.store().pool().id();
    let others = member.directory().table().into_iter().map(|(pool, _)| pool).filter(|pool| *pool != own);
    let surveys =
        others.map(|pool| async move { timeout(TIMEOUT, survey_peer(member, ANY_REPLICA, pool)).await.ok()? });
    newest_membership(join_all(surveys).await.iter().flatten())
}

fn newest_membership<'a>(replies: impl Iterator<Item = &'a (SurveyReply, Evidence)>) -> Option<StoredMembership> {
    let memberships = replies.filter_map(|(reply, _)| Some(decode_state(&reply.membership).ok()?.1));
    memberships.filter(|membership| membership.log_id().is_some()).max_by_key(|membership| *membership.log_id())
}

async fn ask_voters(member: &Member, mut membership: StoredMembership) -> Option<Survey> {
    let own = member.config().replica.0;
    for _ in 0..MAX_MEMBERSHIPS {
        let voters = voters(member, &membership);
        let surveys = voters.iter().filter(|(id, _)| **id != own).map(|(id, pool)| async move {
            Some((*id, timeout(TIMEOUT, survey_peer(member, *id, *pool)).await.ok()??))
        });
        let replies: BTreeMap<_, _> = join_all(surveys).await.into_iter().flatten().collect();
        if let Some(newer) = newest_membership(replies.values()).filter(|other| other.log_id() > membership.log_id()) {
            membership = newer;
            continue;
        }
        let sets = match membership.log_id() {
            Some(_) => membership.membership().get_joint_config().clone(),
            None => vec![voters.keys().copied().collect()],
        };
        return Some(Survey { voters, sets, replies });
    }
    None
}

/// Repairs the doubtful entries from `first` on, in order, and decides about those that stay damaged. `None`: it is too
/// early for that.
async fn resolve_doubt(member: &Member, first: u64, found: &Survey) -> Result<Option<Resolution>, PoolError> {
    let (store, doubt, own) = (member.store(), member.doubt(), member.config().replica.0);
    assert!(store.applied().is_none_or(|mark| mark.index < first), "a doubtful entry is never applied");
    let others = || found.voters.iter().filter(|(id, _)| **id != own);
    let voter = |id: &u64| {
        let is_witness = ReplicaId(*id).is_witness();
        let (_, Evidence { sound, acknowledged, .. }) = *found.replies.get(id).ok_or(Silent { is_witness })?;
        Ok(Voter { is_witness, sound, acknowledged })
    };
    let voters = Vec::from_iter(others().map(|(id, _)| voter(id)));
    let holders = others().filter(|(id, _)| found.replies.contains_key(id) && !ReplicaId(**id).is_witness());
    let holders = Vec::from_iter(holders.filter_map(|(_, pool)| member.directory().link(*pool).ok()));
    let waited = doubt.waited_with(found.replies.keys().copied().collect());
    let marks = (first.max(doubt.undecided_from())..).map_while(|index| store.log_mark(index));
    let undecided = Vec::from_iter(marks.map(|mark| log_id_of(&mark)));
    for (at, &LogId { index, .. }) in undecided.iter().enumerate() {
        let (missing, is_absent) = repair_entry(store, &holders, index).await?;
        let (acknowledged, has_met_target) = (Evidence::of(member).acknowledged, doubt.has_met_target());
        let findings =
            Findings { tail: &undecided[at..], acknowledged, voters: &voters, is_absent, has_met_target, waited };
        match if missing.is_empty() { Verdict::Keep } else { findings.verdict() } {
            Verdict::Keep => doubt.keep(index),
            Verdict::Replace => return Ok(Some(Resolution::Replaced(index))),
            Verdict::Drop => return Ok(Some(Resolution::Dropped(index))),
            Verdict::Wait => return Ok(None),
        }
        for version in missing {
            tracing::error!(volume = %member.volume(), lba = version.lba().0, "no replica has a good copy of a written block");
            store.note_damage(version.lba(), version.crc());
        }
    }
    Ok(Some(Resolution::Kept))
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

async fn survey_peer(member: &Member, to: u64, pool: PoolId) -> Option<(SurveyReply, Evidence)> {
    let (link, vote) = (member.directory().link(pool).ok()?, stored_vote(member.store()).as_ref().map(vote_to_wire));
    // Connect first, because the probe of a new connection reveals the peer's own loss to it.
    link.reach().await.ok()?;
    let (volume, from) = (member.volume().to_bytes(), member.config().replica.0);
    let request = SurveyRequest { volume, to, pool: pool.to_bytes(), from, vote };
    let with_evidence = |reply: SurveyReply, sent: Option<Evidence>| {
        let sound = reply.last_log.map(log_id_from_wire);
        Some((reply, sent.unwrap_or(Evidence { sound, acknowledged: None, has_lost_flushed: false })))
    };
    match IntegrityClient::new(link.call_channel().await.ok()?).survey(request).await {
        Ok(reply) => {
            let sent = reply.metadata().get_bin(EVIDENCE).and_then(|it| Evidence::decode(&it.to_bytes().ok()?));
            with_evidence(reply.into_inner(), sent)
        }
        // An older pool returns the same information for a pre-vote, which changes no state.
        Err(status) if status.code() == Code::Unimplemented => {
            let request = wire::Vote { vote: Some(vote.unwrap_or_default()), ..wire::Vote::default() };
            let reply =
                response::decode_vote(&link.call(member.volume(), ReplicaId(to), Op::PreVote(request)).await.ok()?)
                    .ok()?;
            let last_log = reply.last_log_id.as_ref().map(log_id_to_wire);
            with_evidence(
                SurveyReply { vote: Some(vote_to_wire(&reply.vote)), last_log, ..SurveyReply::default() },
                None,
            )
        }
        Err(_) => None,
    }
}

/// Compensates for lost votes: the replica will follow no leader that it may have helped to depose,
/// and will not campaign in a term that it has used. Returns whether the adopted vote is durable.
async fn adopt_highest_vote(member: &Member, found: &Survey) -> bool {
    let leaders = found.replies.values().filter_map(|(reply, _)| Some(vote_from_wire(reply.vote).ok()?.leader_id));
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
