//! openraft's network over the peer links. Appends go through `pipeline.rs`; other messages are
//! single calls.

mod catch_up;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ballast_api::replica::peer_request::Op;
use ballast_api::{Lba, PoolId, ReplicaId, VolumeId, replica as wire};
use ballast_pool::Replica;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, Stream, StreamExt};
use openraft::OptionalSend;
use openraft::errors::{NetworkError, RPCError, Unreachable};
use openraft::network::{
    Backoff, NetBackoff, NetStreamAppend, NetTransferLeader, NetVote, RPCOption, RaftNetworkFactory,
};
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse};
use tokio::sync::{Notify, watch};

use super::acks::Acks;
use super::closing::Closing;
use super::pacer::Pacer;
use super::pipeline::{
    self, AppendResult, Parts, Purge, accepts_leader, append_to_wire, bad_response, message, rpc_error,
};
use super::witness::Feed;
use crate::model::codec::{log_id_to_wire, vote_to_wire};
use crate::model::lag::ReplicationErrors;
use crate::model::recovery::Loss;
use crate::model::types::{Config, MemberNode};
use crate::rebuild::transfers::Transfers;
use crate::storage::log_store::LogStore;
use crate::storage::loss::loss_of;
use crate::storage::state_machine::VolumeView;
use crate::transport::directory::Directory;
use crate::transport::link::{Link, LinkError};
use crate::transport::response;
use crate::transport::throttle::Escalation;

type Request = AppendEntriesRequest<Config>;
type Responses = BoxStream<'static, AppendResult>;

/// Creates the clients of one group.
#[derive(Clone)]
pub struct Network {
    volume: VolumeId,
    directory: Directory,
    transfers: Transfers,
    appended: watch::Receiver<u64>,
    acks: Acks,
    errors: ReplicationErrors,
    witness: Arc<Feed>,
    closing: Closing,
    escalation: Arc<Escalation>,
    cloned: Option<Cloned>,
    /// See [`Network::rebuilding_after_growth`].
    growth: Option<(Cloned, Arc<VolumeView>)>,
    purging: watch::Sender<Purge>,
    unreadable: watch::Receiver<u64>,
    store: Replica,
    pacer: Arc<Pacer>,
    is_muted: Arc<AtomicBool>,
}

/// Replication state for a cloned volume. Its log lacks the initial contents, so new members need a
/// rebuild, which openraft starts only after the first entries are purged.
#[derive(Clone)]
pub struct Cloned {
    /// The initial members, which were created as clones.
    pub first: Arc<[ReplicaId]>,
    /// Wakes log compaction (`group/compaction.rs`).
    pub purge: Arc<Notify>,
}

impl Network {
    /// Creates the network for `volume`, whose entries come from `log`. `transfers` delays log
    /// purges during a rebuild.
    pub fn new(
        volume: VolumeId,
        directory: Directory,
        transfers: Transfers,
        log: &LogStore,
        cloned: Option<Cloned>,
    ) -> Self {
        let (acks, purging) = (Acks::default(), watch::Sender::default());
        let (appended, unreadable) = (log.appended(), log.unreadable().subscribe());
        Self {
            volume,
            directory,
            transfers,
            appended,
            acks,
            errors: ReplicationErrors::default(),
            witness: Arc::default(),
            closing: Closing::default(),
            escalation: Arc::default(),
            cloned,
            growth: None,
            purging,
            unreadable,
            store: log.replica().clone(),
            pacer: Arc::default(),
            is_muted: Arc::default(),
        }
    }

    /// Treats a volume that has grown like a clone. Its log lacks the initial size, so a new member that
    /// replayed it would give the early snapshots the current size.
    pub(crate) fn rebuilding_after_growth(self, start: Cloned, view: Arc<VolumeView>) -> Self {
        Self { growth: Some((start, view)), ..self }
    }

    /// `Some` if member `to` cannot be filled from the start of the log.
    fn incomplete_log(&self, to: ReplicaId) -> Option<&Cloned> {
        let grown = self.growth.as_ref().filter(|(_, view)| view.has_grown() && !to.is_witness());
        self.cloned.as_ref().or(grown.map(|(start, _)| start)).filter(|start| !start.first.contains(&to))
    }

    pub(crate) fn pacer(&self) -> Arc<Pacer> {
        self.pacer.clone()
    }

    pub(crate) fn escalation(&self) -> Arc<Escalation> {
        self.escalation.clone()
    }

    /// While this is set, the leader sends no heartbeats and opens no streams.
    pub(crate) fn mute_switch(&self) -> Arc<AtomicBool> {
        self.is_muted.clone()
    }

    pub(crate) fn witness(&self) -> Arc<Feed> {
        self.witness.clone()
    }

    pub(crate) fn closing(&self) -> Closing {
        self.closing.clone()
    }

    pub(crate) fn errors(&self) -> ReplicationErrors {
        self.errors.clone()
    }

    /// The channel on which purges are announced.
    pub fn purging(&self) -> watch::Sender<Purge> {
        self.purging.clone()
    }

    /// The followers' acknowledgements, updated as they arrive.
    pub fn answered(&self) -> Acks {
        self.acks.clone()
    }
}

/// The connection timeout, after which openraft retries with backoff.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
#[error("connecting to the pool of replica {0} timed out after {OPEN_TIMEOUT:?}")]
struct NoConnection(ReplicaId);

#[derive(Debug, thiserror::Error)]
#[error("replica {0} did not respond within {1:?}")]
struct NoResponse(ReplicaId, Duration);

#[derive(Debug, thiserror::Error)]
#[error("the volume is a clone or has grown; replica {0} will be rebuilt once the first log entries are purged")]
struct NeedsRebuild(ReplicaId);

#[derive(Debug, thiserror::Error)]
enum Withheld {
    #[error("this replica does not campaign until it is repaired")]
    Campaign,
    #[error("this leader is giving way to another")]
    Muted,
    #[error("this replica no longer leads that member")]
    Closed,
    #[error("this leader has lost part of its log, and is about to step down")]
    Reverted,
}

impl From<Withheld> for RPCError<Config> {
    fn from(reason: Withheld) -> Self {
        Self::Unreachable(Unreachable::new(&reason))
    }
}

impl RaftNetworkFactory<Config> for Network {
    type Network = Client;

    async fn new_client(&mut self, target: u64, node: &MemberNode) -> Client {
        Client {
            network: self.clone(),
            to: ReplicaId(target),
            pool: node.pool,
            heartbeat: false,
            has_checkpointed: false,
            obstacle: None,
            attempts_beside: 0,
        }
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &MemberNode) -> Client {
        Client {
            network: self.clone(),
            to: ReplicaId(target),
            pool: node.pool,
            heartbeat: true,
            has_checkpointed: false,
            obstacle: None,
            attempts_beside: 0,
        }
    }
}

/// The client for one member of a group.
pub struct Client {
    network: Network,
    to: ReplicaId,
    pool: PoolId,
    heartbeat: bool,
    /// The last attempt to rebuild only made a checkpoint.
    has_checkpointed: bool,
    /// The address and CRC of the block that stopped the last attempt to rebuild.
    obstacle: Option<(Lba, u32)>,
    /// The failed attempts to rebuild the member beside its old contents.
    attempts_beside: u8,
}

impl Client {
    fn link(&self) -> Result<Arc<Link>, LinkError> {
        self.network.directory.link(self.pool)
    }

    fn check_not_muted(&self) -> Result<(), Withheld> {
        if self.network.is_muted.load(Ordering::Relaxed) { Err(Withheld::Muted) } else { Ok(()) }
    }

    /// Call this after connecting, because the probe of a new connection may reveal the loss.
    fn check_not_reverted(&self) -> Result<(), Withheld> {
        if loss_of(&self.network.store) == Some(Loss::Unknown) { Err(Withheld::Reverted) } else { Ok(()) }
    }

    async fn request_vote(&self, op: Op) -> Result<VoteResponse<Config>, RPCError<Config>> {
        // A new connection's probe may reveal a loss, so it comes first.
        self.link().map_err(rpc_error)?.reach().await.map_err(rpc_error)?;
        // A replica with lost leaves may be the last one that can serve the other blocks.
        let store = &self.network.store;
        if loss_of(store).is_some() || (store.has_diverged() && !store.has_lost_leaves()) {
            return Err(Withheld::Campaign.into());
        }
        response::decode_vote(&self.call(op).await?).map_err(bad_response)
    }

    async fn call(&self, op: Op) -> Result<bytes::Bytes, RPCError<Config>> {
        #[cfg(feature = "sim")]
        let op = crate::model::planted::hide_stale_log(op, self.to);
        let link = self.link().map_err(rpc_error)?;
        link.call(self.network.volume, self.to, op).await.map_err(rpc_error)
    }

    /// openraft waits for each call until it ends, and sends no other heartbeat meanwhile.
    async fn in_time<T>(
        &self,
        option: &RPCOption,
        call: impl Future<Output = Result<T, RPCError<Config>>>,
    ) -> Result<T, RPCError<Config>> {
        let late = |_| RPCError::Network(NetworkError::new(&NoResponse(self.to, option.hard_ttl())));
        tokio::time::timeout(option.hard_ttl(), call).await.map_err(late)?
    }

    /// A heartbeat is a single message, so that it never waits behind a pipeline of payloads.
    async fn send_heartbeat(&self, request: Request) -> AppendResult {
        self.check_not_muted()?;
        let message = message(&request);
        let bytes = self.call(Op::Heartbeat(append_to_wire(request))).await?;
        let response = response::decode_append(&bytes).map_err(bad_response)?;
        if accepts_leader(&response) {
            self.network.acks.note(self.to, message);
        }
        Ok(response.map_err(Into::into))
    }

    async fn open_pipeline(&self, input: BoxStream<'static, Request>) -> Result<Responses, RPCError<Config>> {
        let mut input = if self.to.is_witness() { self.network.witness.clone().filter(input) } else { input };
        let mut unreadable = self.network.unreadable.clone();
        let first = tokio::select! {
            biased;
            first = input.next() => first,
            () = pipeline::blocked_by_unreadable(&mut unreadable, None) => {
                return Err(RPCError::Unreachable(Unreachable::new(&pipeline::TooFarBehind(self.to))));
            }
        };
        let Some(first) = first else { return Ok(stream::empty().boxed()) };
        self.check_not_muted()?;
        let is_first = first.prev_log_id.is_none() && !first.entries.is_empty();
        if is_first && let Some(cloned) = self.network.incomplete_log(self.to) {
            cloned.purge.notify_one();
            return Err(RPCError::Unreachable(Unreachable::new(&NeedsRebuild(self.to))));
        }
        let link = self.link().map_err(rpc_error)?;
        // The wait is bounded because openraft purges no entry that this stream may read, and
        // all volumes queue for the same connection.
        let opened = tokio::time::timeout(OPEN_TIMEOUT, link.open_stream(self.network.volume, self.to)).await;
        let opened = opened.map_err(|_| RPCError::Unreachable(Unreachable::new(&NoConnection(self.to))))?;
        let (sender, receiver) = opened.map_err(rpc_error)?;
        self.check_not_reverted()?;
        let network = &self.network;
        Ok(pipeline::responses(Parts {
            volume: network.volume,
            to: self.to,
            first,
            input,
            sender,
            receiver,
            acks: network.acks.clone(),
            pacer: network.pacer.clone(),
            errors: network.errors.clone(),
            appended: network.appended.clone(),
            purging: network.purging.subscribe(),
            unreadable,
        }))
    }
}

impl NetStreamAppend<Config> for Client {
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, AppendResult>, RPCError<Config>>>
    where
        S: Stream<Item = Request> + OptionalSend + Unpin + 'static,
    {
        let mut input = input.boxed();
        Box::pin(async move {
            if self.heartbeat {
                let Some(request) = input.next().await else { return Ok(stream::empty().boxed()) };
                let response = self.in_time(&option, self.send_heartbeat(request)).await?;
                return Ok(stream::iter([Ok(response)]).boxed());
            }
            let mut closed = Box::pin(self.network.closing.clone().closed(self.to));
            let responses = tokio::select! {
                biased;
                () = &mut closed => return Err(Withheld::Closed.into()),
                opened = self.open_pipeline(input) => opened?,
            };
            Ok(responses.take_until(closed).boxed())
        })
    }
}

impl NetVote<Config> for Client {
    async fn vote(
        &mut self,
        rpc: VoteRequest<Config>,
        option: RPCOption,
    ) -> Result<VoteResponse<Config>, RPCError<Config>> {
        self.in_time(&option, self.request_vote(Op::Vote(vote_request_to_wire(&rpc)))).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Config>,
        option: RPCOption,
    ) -> Result<VoteResponse<Config>, RPCError<Config>> {
        self.in_time(&option, self.request_vote(Op::PreVote(vote_request_to_wire(&rpc)))).await
    }
}

fn vote_request_to_wire(rpc: &VoteRequest<Config>) -> wire::Vote {
    wire::Vote {
        vote: Some(vote_to_wire(&rpc.vote)),
        last_log: rpc.last_log_id.as_ref().map(log_id_to_wire),
        leadership_transfer: rpc.leadership_transfer_from.is_some(),
    }
}

impl NetTransferLeader<Config> for Client {
    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<Config>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Config>, RPCError<Config>> {
        let request = wire::TransferLeader {
            from: Some(vote_to_wire(req.from_leader())),
            to: *req.to_node_id(),
            last_log: req.last_log_id().map(log_id_to_wire),
        };
        self.in_time(&option, self.call(Op::TransferLeader(request))).await?;
        Ok(Ok(()))
    }
}

impl NetBackoff<Config> for Client {
    fn backoff(&self) -> Option<Backoff> {
        None
    }
}
