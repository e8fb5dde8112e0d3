//! Pipelined log replication to one follower: several appends in flight, acknowledged in order.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use ballast_api::{ReplicaId, VolumeId, replica as wire};
use futures_util::stream::{self, BoxStream, Stream, StreamExt};
use openraft::entry::RaftEntry;
use openraft::errors::{NetworkError, RPCError, Unreachable};
use openraft::raft::{AppendEntriesRequest, StreamAppendError, StreamAppendResult};
use tokio::sync::watch;
use tokio::time::{Instant, Sleep};

use super::acks::{Acks, Message};
use super::pacer::Pacer;
use crate::model::codec::{DecodeError, entry_to_wire, log_id_to_wire, vote_to_wire};
use crate::model::lag::ReplicationErrors;
use crate::model::settings::COMMIT_DELAY;
use crate::model::types::Config;
use crate::transport::link::{LinkError, StreamReceiver, StreamSender};
use crate::transport::response;

/// The most unacknowledged appends for one follower of one group. With the size of an append, this
/// bounds the memory that an unresponsive follower can pin.
pub(crate) const IN_FLIGHT: usize = 16;

/// A follower that acknowledges nothing for this long has stopped reading. Longer than a target's
/// timeout for a slow disk.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a stream waits for entries while one is unreadable, and the interval between checks
/// that it has been purged.
const UNREADABLE_POLL: Duration = Duration::from_millis(100);

/// A pending log purge.
///
/// openraft purges nothing that a follower is still reading, so a hung or persistently slow
/// follower would retain the log until the pool is full. The pipeline drops such a follower, which
/// is then rebuilt.
#[derive(Clone, Copy, Debug, Default)]
pub struct Purge {
    /// The last index to purge.
    pub upto: u64,
    /// The pool needs the space now and cannot wait for slow followers.
    pub is_urgent: bool,
}

#[derive(Debug, thiserror::Error)]
#[error("replica {0} is too far behind to catch up from the log and will be rebuilt")]
pub(super) struct TooFarBehind(pub(super) ReplicaId);

/// An append's result in openraft's form.
pub(super) type AppendResult = Result<openraft::raft::AppendResult<Config>, RPCError<Config>>;

/// The inputs of a pipeline.
pub(super) struct Parts<S> {
    pub volume: VolumeId,
    pub to: ReplicaId,
    /// The request that was taken from `input` before the stream was opened.
    pub first: AppendEntriesRequest<Config>,
    pub input: S,
    pub sender: StreamSender,
    pub receiver: StreamReceiver,
    pub acks: Acks,
    pub pacer: Arc<Pacer>,
    pub errors: ReplicationErrors,
    /// The last index of the leader's log.
    pub appended: watch::Receiver<u64>,
    pub purging: watch::Receiver<Purge>,
    /// See `LogStore::unreadable`.
    pub unreadable: watch::Receiver<u64>,
}

/// Keeps up to [`IN_FLIGHT`] appends in flight and yields their responses in order. Ends with the
/// input, or at the first refusal or failure.
struct Pipeline<S> {
    volume: VolumeId,
    to: ReplicaId,
    first: Option<AppendEntriesRequest<Config>>,
    input: Option<S>,
    sender: Option<StreamSender>,
    receiver: StreamReceiver,
    /// The unacknowledged appends, each with its number of payload blocks.
    in_flight: VecDeque<(Message, u64)>,
    pacer: Arc<Pacer>,
    /// When the last response arrived.
    last_response: Instant,
    acks: Acks,
    errors: ReplicationErrors,
    /// The last index of the previous request, if it had entries. Until the log grows, the input
    /// can only yield commit notices, so it is not polled for up to [`COMMIT_DELAY`].
    sent: Option<u64>,
    appended: watch::Receiver<u64>,
    delay: Pin<Box<Sleep>>,
    /// The follower's last entry, once entries have been sent. Without entries it only receives the
    /// commit index, as it does during a rebuild.
    matched: Option<u64>,
    purging: watch::Receiver<Purge>,
    unreadable: watch::Receiver<u64>,
}

/// Sends the requests and yields the responses.
pub(super) fn responses<S>(parts: Parts<S>) -> BoxStream<'static, AppendResult>
where
    S: Stream<Item = AppendEntriesRequest<Config>> + Unpin + Send + 'static,
{
    let Parts { volume, to, first, input, sender, receiver, acks, pacer, errors, appended, purging, unreadable } =
        parts;
    let pipeline = Pipeline {
        volume,
        to,
        matched: None,
        first: Some(first),
        input: Some(input),
        sender: Some(sender),
        receiver,
        in_flight: VecDeque::with_capacity(IN_FLIGHT),
        pacer,
        last_response: Instant::now(),
        acks,
        errors,
        sent: None,
        appended,
        delay: Box::pin(tokio::time::sleep(COMMIT_DELAY)),
        purging,
        unreadable,
    };
    stream::unfold(pipeline, |mut pipeline| async move {
        let response = pipeline.next().await?;
        if !matches!(response, Ok(Ok(_))) {
            pipeline.stop();
        }
        Some((response, pipeline))
    })
    .boxed()
}

impl<S: Stream<Item = AppendEntriesRequest<Config>> + Unpin + Send> Pipeline<S> {
    async fn next(&mut self) -> Option<AppendResult> {
        if let Some(first) = self.first.take()
            && let Err(error) = self.send(first).await
        {
            return Some(Err(error));
        }
        loop {
            let (matched, silent) = (self.matched, silent_since(&self.in_flight, self.last_response));
            let can_send = self.input.is_some() && self.in_flight.len() < IN_FLIGHT;
            let held = can_send && self.sent.is_some_and(|sent| *self.appended.borrow_and_update() <= sent);
            tokio::select! {
                biased;
                response = self.receiver.next(), if !self.in_flight.is_empty() => {
                    let (message, blocks) = self.in_flight.pop_front().unzip();
                    self.last_response = Instant::now();
                    if let Err(LinkError::Peer(refusal)) = &response {
                        self.errors.record(self.to, refusal.clone());
                    }
                    let response = response.map_err(rpc_error);
                    let response = response.and_then(|bytes| response::decode_append(&bytes).map_err(bad_response));
                    if let (Some(message), Ok(response)) = (message, &response)
                        && accepts_leader(response)
                    {
                        self.acks.note(self.to, message);
                    }
                    if let (Some(matched), Ok(Ok(Some(last)))) = (self.matched.as_mut(), &response) {
                        *matched = last.index;
                        let is_current = last.index >= *self.appended.borrow();
                        self.pacer.delivered(self.to, blocks.unwrap_or(0), is_current);
                    }
                    return Some(response.map(|result| result.map_err(Into::into)));
                }
                request = next_of(&mut self.input), if can_send && !held => match request {
                    Some(request) => {
                        if let Err(error) = self.send(request).await {
                            return Some(Err(error));
                        }
                    }
                    None => self.input = None,
                },
                () = blocked_by_unreadable(&mut self.unreadable, matched), if can_send && !held => return Some(Err(self.too_far_behind())),
                // An error means that the log store was dropped and this stream is ending, so stop
                // delaying the input.
                changed = self.appended.changed(), if held => {
                    if changed.is_err() {
                        self.sent = None;
                    }
                }
                () = self.delay.as_mut(), if held => self.sent = None,
                () = overtaken_by_purge(&mut self.purging, matched, silent), if !self.in_flight.is_empty() => return Some(Err(self.too_far_behind())),
                // The input has ended and everything is acknowledged. openraft's probing relies on
                // this clean end.
                else => return None,
            }
        }
    }

    fn too_far_behind(&self) -> RPCError<Config> {
        let (volume, replica, matched) = (self.volume, self.to, self.matched.unwrap_or(0));
        tracing::warn!(%volume, %replica, matched, "replica too far behind to catch up from the log; it will be rebuilt");
        RPCError::Unreachable(Unreachable::new(&TooFarBehind(self.to)))
    }

    async fn send(&mut self, request: AppendEntriesRequest<Config>) -> Result<(), RPCError<Config>> {
        let Some(sender) = self.sender.as_mut() else { return Ok(()) };
        self.sent = request.entries.last().map(RaftEntry::index);
        if self.sent.is_some() {
            self.matched.get_or_insert(request.prev_log_id.map_or(0, |prev| prev.index));
            self.delay.as_mut().reset(Instant::now() + COMMIT_DELAY);
        }
        let (message, append) = (message(&request), append_to_wire(request));
        self.in_flight.push_back((message, append.entries.iter().map(|entry| entry.crcs.len() as u64).sum()));
        let silent = silent_since(&self.in_flight, self.last_response);
        // A hung follower stops reading, which blocks the send.
        tokio::select! {
            biased;
            sent = sender.send(append) => sent.map_err(rpc_error),
            () = overtaken_by_purge(&mut self.purging, self.matched, silent) => Err(self.too_far_behind()),
        }
    }

    fn stop(&mut self) {
        (self.input, self.sender) = (None, None);
        self.in_flight.clear();
    }
}

async fn next_of<S: Stream + Unpin>(input: &mut Option<S>) -> Option<S::Item> {
    match input {
        Some(input) => input.next().await,
        None => None,
    }
}

/// Returns when a follower at `matched` may be waiting for an unreadable entry. A follower that
/// receives other entries meanwhile cancels the wait.
pub(super) async fn blocked_by_unreadable(unreadable: &mut watch::Receiver<u64>, matched: Option<u64>) {
    let needs = |entry: &u64| *entry > 0 && matched.is_none_or(|matched| matched < *entry);
    loop {
        if unreadable.wait_for(needs).await.is_err() {
            std::future::pending::<()>().await;
        }
        tokio::time::sleep(UNREADABLE_POLL).await;
        if needs(&unreadable.borrow()) {
            return;
        }
    }
}

/// The time since which a response has been outstanding.
fn silent_since(in_flight: &VecDeque<(Message, u64)>, last_response: Instant) -> Instant {
    in_flight.front().map_or(last_response, |(oldest, _)| oldest.sent.max(last_response))
}

/// Returns when the log must be purged before a follower at `matched` can read it. A response has
/// been due since `silent`.
async fn overtaken_by_purge(purging: &mut watch::Receiver<Purge>, matched: Option<u64>, silent: Instant) {
    loop {
        let Purge { upto, is_urgent } = *purging.borrow_and_update();
        let needs_purged = matched.is_some_and(|matched| matched < upto);
        if needs_purged && (is_urgent || silent.elapsed() > STALL_TIMEOUT) {
            return;
        }
        tokio::select! {
            changed = purging.changed() => if changed.is_err() {
                std::future::pending::<()>().await;
            },
            () = tokio::time::sleep_until(silent + STALL_TIMEOUT), if needs_purged => return,
        }
    }
}

pub(super) fn rpc_error(error: LinkError) -> RPCError<Config> {
    match error {
        // The peer is unreachable, so back off before the next attempt.
        LinkError::Unknown(_) | LinkError::Connect { .. } | LinkError::Refused { .. } => {
            RPCError::Unreachable(Unreachable::new(&error))
        }
        // The peer is reachable but is starting or full, so back off too.
        LinkError::Peer(_) => RPCError::Unreachable(Unreachable::new(&error)),
        LinkError::Lost => RPCError::Network(NetworkError::new(&error)),
    }
}

pub(super) fn bad_response(error: DecodeError) -> RPCError<Config> {
    RPCError::Network(NetworkError::new(&error))
}

pub(super) fn append_to_wire(request: AppendEntriesRequest<Config>) -> wire::Append {
    wire::Append {
        vote: Some(vote_to_wire(&request.vote)),
        prev: request.prev_log_id.as_ref().map(log_id_to_wire),
        committed: request.leader_commit.as_ref().map(log_id_to_wire),
        entries: request.entries.into_iter().map(entry_to_wire).collect(),
    }
}

/// Timestamps a request. Call this before sending it.
pub(super) fn message(request: &AppendEntriesRequest<Config>) -> Message {
    Message { term: request.vote.leader_id.term, sent: Instant::now() }
}

/// Whether the follower accepts the sender as its leader. A log conflict counts as acceptance.
pub(super) fn accepts_leader(response: &StreamAppendResult<Config>) -> bool {
    !matches!(response, Err(StreamAppendError::HigherVote(_)))
}
