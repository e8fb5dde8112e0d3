//! The server side of a peer connection: dispatches each Raft message to its group's member.
//!
//! One task on the volume's shard handles the appends of a sequence in order. Every other message gets its own
//! task, so that a vote never waits behind a flush. Payload checksums are verified before an entry reaches
//! the log: a block corrupted in transit is refused, and the leader resends it.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use ballast_api::replica::peer_request::Op;
use ballast_api::replica::peer_response::Answer;
use ballast_api::replica::{Append, PeerRequest, PeerResponse, RaftVote};
use ballast_api::{BLOCK_SIZE, ReplicaId, VolumeId};
use ballast_pool::{Admission, Pool, Replica, is_lost_block};
use ballast_rpc::busy_poll::{self, Next};
use futures_util::future::{OptionFuture, maybe_done};
use futures_util::{FutureExt, Stream, StreamExt};
use openraft::EntryPayload;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, StreamAppendResult, TransferLeaderRequest, VoteRequest};
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, sleep_until};

use super::fork;
use crate::group::member::Member;
use crate::group::members::Members;
use crate::group::salvage::generation;
use crate::model::codec::{DecodeError, entry_from_wire, log_id_from_wire, mark_of, vote_from_wire, vote_to_wire};
use crate::model::held_commit::HeldCommit;
use crate::model::recovery::Loss;
use crate::model::types::{Config, LogId};
use crate::model::volume::Command;
use crate::replication::pipeline::IN_FLIGHT;
use crate::replication::witness;
use crate::storage::loss::loss_of;
use crate::transport::outgoing::Outgoing;
use crate::transport::probe::{self, Probe};
use crate::transport::response;

/// Appends of one sequence waiting for the Raft core. It holds a leader's whole window.
const QUEUE: usize = IN_FLIGHT;

/// Appends of one sequence that the Raft core has received and not acknowledged.
const IN_CORE: usize = 4 * IN_FLIGHT;

/// How long a heartbeat waits for the appends before it to be flushed.
const FLUSH_WAIT: Duration = Duration::from_millis(100);

/// Why a message gets an error response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("this pool holds no replica of the volume")]
    UnknownVolume,
    #[error("this pool holds replica {here} of the volume, not {to}")]
    OtherReplica { to: ReplicaId, here: ReplicaId },
    #[error("this replica cannot vote until it is added to the group")]
    Waiting,
    #[error("this replica has just restarted and cannot vote until the previous leader's lease expires")]
    Bound,
    #[error("the volume was salvaged, and the sender is no longer a member")]
    Salvaged,
    #[error("the replica is not keeping up: {QUEUE} appends are already queued")]
    Overrun,
    #[error("the replica accepts no entries until its rebuild finishes")]
    Rebuilding,
    #[error("this replica may have lost acknowledged writes, and waits for the other replicas")]
    Recovering,
    #[error("this replica has applied entries that the leader lacks")]
    Forked,
    #[error("the candidate lacks a write that was acknowledged to the target")]
    LacksAcknowledged,
    #[error("malformed probe")]
    Probe,
    #[error("a witness cannot lead")]
    Witness,
    #[error(transparent)]
    Decode(#[from] DecodeError),
    #[error("entry {index}: block {block} does not match its checksum; it was corrupted in transit")]
    Damaged { index: u64, block: usize },
    #[error("entry {index}: {blocks} checksums for {bytes} bytes")]
    Lengths { index: u64, blocks: usize, bytes: usize },
    #[error("cannot reserve space: {0}")]
    NoSpace(ballast_pool::PoolError),
    #[error("the replica has stopped: {0}")]
    Stopped(String),
}

/// Serves one peer connection until it ends.
pub async fn serve<S>(members: Arc<Members>, requests: S, out: mpsc::Sender<Result<PeerResponse, tonic::Status>>)
where
    S: Stream<Item = Result<PeerRequest, tonic::Status>> + Unpin,
{
    serve_connection(members, requests, Outgoing::Grpc(out)).await;
}

pub(super) async fn serve_connection<S>(members: Arc<Members>, mut requests: S, out: Outgoing<PeerResponse>)
where
    S: Stream<Item = Result<PeerRequest, tonic::Status>> + Unpin,
{
    let out = Arc::new(out);
    let mut sequences: HashMap<u64, mpsc::Sender<Append>> = HashMap::new();
    while let Some(Ok(request)) = requests.next().await {
        let (to, stream) = (ReplicaId(request.to), request.stream);
        let reply =
            || Reply { volume: request.volume.clone(), to, stream, out: out.clone(), pool: members.pool().clone() };
        match request.op {
            Some(Op::Append(append)) => {
                busy_poll::message(Next::Answer);
                let sequence = sequences.entry(stream).or_insert_with(|| start_sequence(&members, reply()));
                // If the sequence's task has ended, the peer was sent the reason and opens a new sequence.
                if let Err(TrySendError::Full(_)) = sequence.try_send(append) {
                    // Waiting here would stall every volume on this connection. The closed channel discards the rest.
                    *sequence = mpsc::channel(1).0;
                    let reply = reply();
                    tokio::spawn(async move { reply.send(request.seq, Err(Refusal::Overrun)).await });
                }
            }
            Some(Op::CloseStream(stream)) => _ = sequences.remove(&stream),
            Some(other) => {
                let (members, reply) = (members.clone(), reply());
                tokio::spawn(async move {
                    let result = serve_single(&members, &reply, other).await;
                    reply.send(request.seq, result).await;
                });
            }
            None => {}
        }
        if out.is_closed() {
            break;
        }
    }
}

struct Reply {
    volume: bytes::Bytes,
    to: ReplicaId,
    stream: u64,
    out: Arc<Outgoing<PeerResponse>>,
    pool: Pool,
}

impl Reply {
    async fn send(&self, seq: u64, result: Result<Vec<u8>, Refusal>) {
        self.respond(seq, result, !self.pool.takes_writes()).await;
    }

    /// The append's admission or batch has just found out whether the pool is full.
    async fn acknowledge(&self, seq: u64, result: StreamAppendResult<Config>) {
        self.respond(seq, Ok(response::encode_append(result)), !self.pool.took_writes()).await;
    }

    /// All earlier appends must be acknowledged. The peer then ends the sequence.
    async fn refuse(&self, seq: u64, refusal: Refusal) {
        tracing::warn!(stream = self.stream, %refusal, "append refused");
        self.send(seq, Err(refusal)).await;
    }

    async fn respond(&self, seq: u64, result: Result<Vec<u8>, Refusal>, full: bool) {
        let answer = match result {
            Ok(bytes) => Answer::Result(bytes.into()),
            Err(refusal) => Answer::Error(refusal.to_string()),
        };
        let volume = self.volume.clone();
        let response = PeerResponse { volume, stream: self.stream, seq, answer: Some(answer), full };
        _ = self.out.send(response).await;
    }
}

/// The member that a message addresses. The pool may hold a successor of a removed replica, and the
/// successor must not respond in its place.
pub(crate) fn member(members: &Members, volume: &[u8], to: ReplicaId) -> Result<Arc<Member>, Refusal> {
    let volume = VolumeId::from_slice(volume).map_err(|_| Refusal::UnknownVolume)?;
    let member = members.get(volume).ok_or(Refusal::UnknownVolume)?;
    match member.config().replica {
        here if to != ReplicaId(0) && to != here => Err(Refusal::OtherReplica { to, here }),
        _ => Ok(member),
    }
}

/// Refuses a sender from before the latest salvage. Refuses all senders while the member is forked,
/// or its loss is unknown.
pub(crate) fn check_generation(member: &Member, sender: Option<RaftVote>) -> Result<(), Refusal> {
    match sender {
        Some(vote) if generation(vote.term) < member.generation() => Err(Refusal::Salvaged),
        _ if member.store().is_forked() => Err(Refusal::Forked),
        _ if loss_of(member.store()) == Some(Loss::Unknown) => Err(Refusal::Recovering),
        _ => Ok(()),
    }
}

fn start_sequence(members: &Members, reply: Reply) -> mpsc::Sender<Append> {
    let (sender, appends) = mpsc::channel(QUEUE);
    match member(members, &reply.volume, reply.to) {
        Ok(member) => member.shard().clone().spawn(serve_sequence(member, reply, appends)),
        Err(refusal) => _ = tokio::spawn(async move { reply.refuse(0, refusal).await }),
    }
    sender
}

/// Passes appends to the Raft core and acknowledges them, in order.
///
/// The peer waits for each append, so each must get a response even if the core stops. A new member
/// replaces this one shortly, and the peer must open a new sequence to reach it.
async fn serve_sequence(member: Arc<Member>, reply: Reply, mut appends: mpsc::Receiver<Append>) {
    let mut checks = Checks { vote: None, protected: fork::protected(&member) };
    let mut in_core = VecDeque::new();
    let mut acknowledged = 0;
    let (mut refused, mut is_open) = (None, true);
    let mut commit = HeldCommit::default();
    let mut commit_timer = std::pin::pin!(sleep_until(Instant::now()));
    loop {
        if let Some(due) = commit.due().filter(|due| *due != commit_timer.deadline()) {
            commit_timer.as_mut().reset(due);
        }
        let is_accepting = is_open && in_core.len() < IN_CORE;
        tokio::select! {
            biased;
            append = appends.recv(), if is_accepting => {
                match OptionFuture::from(append.map(|append| checks.admit(&member, append))).await {
                    Some(Ok((mut request, admission))) => {
                        commit.filter(&mut request, Instant::now());
                        // The first poll queues the request, and must not yield to a later one.
                        let mut call = Box::pin(maybe_done(append_entries(&member, request, Some(admission))));
                        unconstrained(&mut call).now_or_never();
                        in_core.push_back(call);
                    }
                    end => {
                        (refused, is_open) = (end.and_then(Result::err), false);
                        release_commit(&member, &mut commit);
                    }
                }
            }
            Some(()) = OptionFuture::from(in_core.front_mut()) => {
                let result = match in_core.pop_front().and_then(|mut call| call.as_mut().take_output()) {
                    Some(Ok(result)) => result,
                    Some(Err(refusal)) => return reply.refuse(acknowledged, refusal).await,
                    None => unreachable!("the oldest call has completed"),
                };
                let is_rejected = result.is_err();
                busy_poll::message(Next::Request);
                reply.acknowledge(acknowledged, result).await;
                acknowledged += 1;
                if is_rejected {
                    // The peer abandons the sequence.
                    return release_commit(&member, &mut commit);
                }
            }
            () = &mut commit_timer, if commit.due().is_some() => release_commit(&member, &mut commit),
            else => break,
        }
    }
    if let Some(refusal) = refused {
        reply.refuse(acknowledged, refusal).await;
    }
}

fn release_commit(member: &Arc<Member>, commit: &mut HeldCommit) {
    if let Some(notice) = commit.release() {
        member.shard().spawn(pass_commit(member.clone(), notice).map(drop));
    }
}

/// Gives the core a commit index that was held back. The member's state may have changed since it arrived.
async fn pass_commit(member: Arc<Member>, notice: AppendEntriesRequest<Config>) -> Result<(), Refusal> {
    check_generation(&member, Some(vote_to_wire(&notice.vote)))?;
    append_entries(&member, restrict(&member, notice)?, None).await.map(drop)
}

/// What the appends of one sequence are checked against.
struct Checks {
    /// The last sender that passed [`check_generation`].
    vote: Option<RaftVote>,
    protected: Option<LogId>,
}

impl Checks {
    /// Verifies an append, and reserves its space.
    async fn admit(
        &mut self,
        member: &Member,
        append: Append,
    ) -> Result<(AppendEntriesRequest<Config>, Admission), Refusal> {
        if append.vote != self.vote {
            check_generation(member, append.vote)?;
            self.vote = append.vote;
        }
        let request = restrict(member, decode_append(append)?)?;
        if fork::is_forked(member, &request, self.protected).await {
            return Err(Refusal::Forked);
        }
        let admission = member.admit(new_blocks(&request, member.store())).map_err(|error| {
            // Blocks that only the log holds are released after the next checkpoint.
            member.store().request_checkpoint();
            member.directory().prober().note_no_space();
            Refusal::NoSpace(error)
        })?;
        Ok((request, admission))
    }
}

/// Returns when the entries are durable or rejected, and holds their space until then.
async fn append_entries(
    member: &Member,
    request: AppendEntriesRequest<Config>,
    _admission: Option<Admission>,
) -> Result<StreamAppendResult<Config>, Refusal> {
    let result = member.raft().append_entries(request).await.map_err(|fatal| Refusal::Stopped(fatal.to_string()))?;
    Ok(result.map_err(Into::into))
}

/// Keeps data away from a witness, and new entries and commits from a half-rebuilt replica.
fn restrict(
    member: &Member,
    mut request: AppendEntriesRequest<Config>,
) -> Result<AppendEntriesRequest<Config>, Refusal> {
    let store = member.store();
    if member.config().replica.is_witness() {
        witness::strip(&mut request.entries);
    } else if store.is_rebuilding() {
        // A conflict must still reach the leader: that is what starts the next pass.
        let conflicts = request.prev_log_id.is_some_and(|prev| {
            store.applied().is_none_or(|applied| applied.index < prev.index)
                && store.log_mark(prev.index) != Some(mark_of(&prev))
        });
        if !conflicts && !request.entries.is_empty() {
            return Err(Refusal::Rebuilding);
        }
        request.entries.clear();
        request.leader_commit = None;
    }
    Ok(request)
}

fn decode_append(append: Append) -> Result<AppendEntriesRequest<Config>, Refusal> {
    let mut entries = Vec::with_capacity(append.entries.len());
    for entry in append.entries {
        let index = entry.index;
        if entry.payload.len() != entry.crcs.len() * BLOCK_SIZE {
            return Err(Refusal::Lengths { index, blocks: entry.crcs.len(), bytes: entry.payload.len() });
        }
        for (block, (data, expected)) in entry.payload.as_chunks::<BLOCK_SIZE>().0.iter().zip(&entry.crcs).enumerate() {
            if crc32fast::hash(data) != *expected && !is_lost_block(data, *expected) {
                return Err(Refusal::Damaged { index, block });
            }
        }
        entries.push(entry_from_wire(entry)?);
    }
    Ok(AppendEntriesRequest {
        vote: vote_from_wire(append.vote)?,
        prev_log_id: append.prev.map(log_id_from_wire),
        leader_commit: append.committed.map(log_id_from_wire),
        entries,
    })
}

/// The blocks that a request adds to the log. A full pool refuses the request, so that the log
/// never meets an error that would stop the member. Entries that are already present need no space:
/// a new leader uses them to find the end of a log, and needs a response even from a full pool.
fn new_blocks(request: &AppendEntriesRequest<Config>, log: &Replica) -> u64 {
    let blocks = request.entries.iter().map(|entry| match &entry.payload {
        EntryPayload::Normal(Command::Write { crcs, .. })
            if log.log_mark(entry.log_id.index) != Some(mark_of(&entry.log_id)) =>
        {
            crcs.len() as u64
        }
        _ => 0,
    });
    blocks.sum()
}

async fn serve_single(members: &Members, reply: &Reply, op: Op) -> Result<Vec<u8>, Refusal> {
    if let Op::IdleCheck(checks) = &op {
        if reply.volume[..] == probe::ADDRESS.as_bytes()[..] {
            let response = members.respond_to_probe(&Probe::decode(checks).ok_or(Refusal::Probe)?).await;
            return response.map(|probe| probe.encode()).map_err(|error| Refusal::Stopped(error.to_string()));
        }
        return Ok(members.confirm_idle(checks)?);
    }
    let member = member(members, &reply.volume, reply.to)?;
    let sender = match &op {
        Op::Append(append) | Op::Heartbeat(append) => append.vote,
        Op::Vote(vote) | Op::PreVote(vote) => vote.vote,
        Op::TransferLeader(request) => request.from,
        Op::CloseStream(_) | Op::IdleCheck(_) => None,
    };
    check_generation(&member, sender)?;
    // A new replica receives the membership with its first entries. Before that, its empty log
    // would let it vote for a member that was removed long ago, and the two could form a false
    // majority.
    if matches!(op, Op::Vote(_) | Op::PreVote(_) | Op::TransferLeader(_)) && member.is_waiting() {
        return Err(Refusal::Waiting);
    }
    if matches!(&op, Op::Vote(vote) | Op::PreVote(vote) if !vote.leadership_transfer) && member.is_bound() {
        return Err(Refusal::Bound);
    }
    let is_allowed = |loss: Loss| match &op {
        Op::Vote(vote) | Op::PreVote(vote) => loss.allows_vote(vote.last_log.map(log_id_from_wire)),
        _ => !matches!(op, Op::TransferLeader(_)),
    };
    if !loss_of(member.store()).is_none_or(is_allowed) {
        return Err(Refusal::Recovering);
    }
    if let Op::Vote(vote) | Op::PreVote(vote) = &op
        && member.acknowledged().withholds_vote(member.store(), vote.last_log.map(log_id_from_wire))
    {
        return Err(Refusal::LacksAcknowledged);
    }
    let raft = member.raft();
    let stopped = |error: String| Refusal::Stopped(error);
    match op {
        Op::Heartbeat(append) => {
            heartbeat(&member, restrict(&member, decode_append(append)?)?).await.map(response::encode_append)
        }
        Op::Vote(vote) => {
            let response = raft.vote(vote_request(&member, vote).await?).await.map_err(|e| stopped(e.to_string()))?;
            Ok(response::encode_vote(&response))
        }
        Op::PreVote(vote) => {
            let response =
                raft.pre_vote(vote_request(&member, vote).await?).await.map_err(|e| stopped(e.to_string()))?;
            Ok(response::encode_vote(&response))
        }
        Op::TransferLeader(request) if ReplicaId(request.to).is_witness() => Err(Refusal::Witness),
        Op::TransferLeader(request) => {
            let last = request.last_log.map(log_id_from_wire);
            let request = TransferLeaderRequest::new(vote_from_wire(request.from)?, request.to, last);
            raft.handle_transfer_leader(request)
                .await
                .map_err(|e| stopped(e.to_string()))?
                .map_err(|e| stopped(e.to_string()))?;
            Ok(Vec::new())
        }
        Op::Append(_) | Op::CloseStream(_) | Op::IdleCheck(_) => Ok(Vec::new()),
    }
}

/// openraft responds to a heartbeat only when all earlier appends are durable. A slow disk would then
/// look like a dead member, and cost its leader the lease. A heartbeat claims only entries that were
/// acknowledged before, so it is enough that the core has seen it and that the vote is durable.
async fn heartbeat(
    member: &Member,
    request: AppendEntriesRequest<Config>,
) -> Result<StreamAppendResult<Config>, Refusal> {
    if fork::is_forked(member, &request, fork::protected(member)).await {
        return Err(Refusal::Forked);
    }
    let (raft, vote, prev) = (member.raft(), request.vote, request.prev_log_id);
    let is_empty = request.entries.is_empty();
    let follows = async {
        tokio::time::sleep(FLUSH_WAIT).await;
        let is_stored = raft.metrics().borrow_watched().vote == vote;
        let has_prev = prev.is_none_or(|prev| member.store().log_mark(prev.index) == Some(mark_of(&prev)));
        // The core takes its messages in order.
        is_empty
            && is_stored
            && has_prev
            && raft.with_raft_state(move |state| *state.vote_ref() == vote).await.unwrap_or(false)
    };
    tokio::select! {
        biased;
        result = append_entries(member, request, None) => result,
        true = follows => Ok(Ok(prev)),
    }
}

/// A transfer overrides the lease of the leader that asked for it. The message does not name that leader, but its
/// successor campaigns in the next term. So a delayed request cannot override the lease of a later leader.
async fn vote_request(member: &Member, vote: ballast_api::replica::Vote) -> Result<VoteRequest<Config>, DecodeError> {
    let mut request = VoteRequest::<Config>::new(vote_from_wire(vote.vote)?, vote.last_log.map(log_id_from_wire));
    if vote.leadership_transfer {
        let (own, term) = (member.raft().with_raft_state(|state| *state.vote_ref()).await, request.vote.leader_id.term);
        request.leadership_transfer_from = own.ok().filter(|own| own.leader_id.term.checked_add(1) == Some(term));
    }
    Ok(request)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ballast_api::replica::{Entry, RaftVote};

    fn append(crc: u32, payload: Vec<u8>) -> Append {
        let entry = Entry {
            term: 1,
            node: 1,
            index: 1,
            command: [&[1u8][..], &[0; 16]].concat().into(),
            crcs: vec![crc],
            payload: payload.into(),
        };
        let vote = RaftVote { term: 1, node: 1, committed: true };
        Append { vote: Some(vote), prev: None, committed: None, entries: vec![entry] }
    }

    #[test]
    fn damaged_payload_never_reaches_the_log() {
        let payload = vec![3; BLOCK_SIZE];
        let crc = crc32fast::hash(&payload);
        assert!(decode_append(append(crc, payload.clone())).is_ok());
        let mut flipped = payload.clone();
        flipped[100] ^= 1;
        assert!(matches!(decode_append(append(crc, flipped)), Err(Refusal::Damaged { index: 1, block: 0 })));
        assert!(matches!(decode_append(append(crc, payload[1..].to_vec())), Err(Refusal::Lengths { .. })));
    }
}
