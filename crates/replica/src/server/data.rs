//! `ballast.replica.v1.Replica`: target streams, peer streams, read repair and full rebuilds.

use std::pin::Pin;
use std::sync::Arc;

use ballast_api::replica::replica_server::Replica as ReplicaService;
use ballast_api::replica::snapshot_chunk::Part;
use ballast_api::replica::volume_request::Op;
use ballast_api::replica::{
    CopyRequest, OwnerReply, OwnerRequest, PeerRequest, PeerResponse, ReadData, SnapshotChunk, SnapshotResult,
    VolumeRequest, VolumeResponse,
};
use ballast_api::{BlockCount, Lba, PoolId, ReplicaId, VolumeId};
use ballast_rpc::framed::{Call, Service};
use ballast_rpc::tls::{Caller, Role};
use futures_util::{Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::{departure, open, peer, session};
use crate::group::members::Members;
use crate::model::codec::mark_of;
use crate::rebuild::full::receive::receive;
use crate::transport::link::{PROTOCOL, SENDER};
use crate::transport::outgoing::Outgoing;
use crate::transport::response;

/// Responses queued for a gRPC stream.
const QUEUE: usize = 64;

/// The service over the members of this process.
pub struct DataService {
    members: Arc<Members>,
    stopped: watch::Receiver<bool>,
}

impl DataService {
    /// Creates the service. Target and peer streams end when `stopped` turns true. They would never
    /// end by themselves, and closing them lets the clients fail over sooner.
    pub fn new(members: Arc<Members>, stopped: watch::Receiver<bool>) -> Self {
        Self { members, stopped }
    }

    /// Serves a framed stream, if its caller is authorized.
    pub(super) fn accept(&self, call: Call) {
        match call.service() {
            Service::Volume if call.caller().require(Role::Target).is_ok() => {
                let caller = call.caller().clone();
                let (out, requests) = call.split();
                self.serve_volume(caller, requests, Outgoing::Framed(out));
            }
            Service::Peer(sender) if call.caller().require(Role::Pool).is_ok() => {
                let (out, requests) = call.split();
                self.serve_peer(Some(sender), requests, Outgoing::Framed(out));
            }
            // The client retries with gRPC, which reports the reason.
            _ => {}
        }
    }

    fn serve_volume(&self, caller: Caller, requests: impl Requests<VolumeRequest>, out: Outgoing<VolumeResponse>) {
        let out = Arc::new(out);
        let refusals = out.clone();
        let requests = self.until_stopped(requests).map(move |request| {
            let request = request?;
            if let Some(Op::Open(open)) = &request.op {
                check_target(&caller, &open.volume).inspect_err(|status| refusals.fail(status))?;
            }
            Ok(request)
        });
        tokio::spawn(session::serve(self.members.clone(), requests, out));
    }

    fn serve_peer(&self, sender: Option<PoolId>, requests: impl Requests<PeerRequest>, out: Outgoing<PeerResponse>) {
        let (members, requests) = (self.members.clone(), self.until_stopped(requests));
        self.members.directory().assign_shard().spawn(async move {
            peer::serve_connection(members.clone(), requests, out).await;
            if let Some(sender) = sender {
                departure::follow_up(&members, sender).await;
            }
        });
    }

    /// Boxed, so that the code that serves a stream is compiled once for both transports.
    fn until_stopped<T>(&self, requests: impl Requests<T>) -> Messages<T> {
        let mut stopped = self.stopped.clone();
        Box::pin(requests.take_until(async move { _ = stopped.wait_for(|stop| *stop).await }))
    }
}

trait Requests<T>: Stream<Item = Result<T, Status>> + Send + 'static {}

impl<T, S: Stream<Item = Result<T, Status>> + Send + 'static> Requests<T> for S {}

/// A target may open and query only its own volume. A malformed ID matches no certificate.
pub(super) fn check_target(caller: &Caller, volume: &[u8]) -> Result<(), Status> {
    caller
        .require_target_of(&VolumeId::from_slice(volume).map_or_else(|_| String::from("invalid"), |id| id.to_string()))
}

type Messages<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl ReplicaService for DataService {
    type VolumeStream = Messages<VolumeResponse>;
    type PeerStream = Messages<PeerResponse>;

    async fn volume(&self, request: Request<Streaming<VolumeRequest>>) -> Result<Response<Self::VolumeStream>, Status> {
        let caller = Caller::of(&request);
        caller.require(Role::Target)?;
        let (out, responses) = mpsc::channel(QUEUE);
        self.serve_volume(caller, request.into_inner(), Outgoing::Grpc(out));
        Ok(Response::new(Box::pin(ReceiverStream::new(responses))))
    }

    async fn peer(&self, request: Request<Streaming<PeerRequest>>) -> Result<Response<Self::PeerStream>, Status> {
        Caller::of(&request).require(Role::Pool)?;
        let (out, responses) = mpsc::channel(QUEUE);
        let sender = request.metadata().get_bin(SENDER).and_then(|value| value.to_bytes().ok());
        let sender = sender.and_then(|bytes| PoolId::from_slice(&bytes).ok());
        self.serve_peer(sender, request.into_inner(), Outgoing::Grpc(out));
        let mut response: Response<Self::PeerStream> = Response::new(Box::pin(ReceiverStream::new(responses)));
        response.metadata_mut().insert(PROTOCOL, ballast_api::protocol::CURRENT.into());
        Ok(response)
    }

    async fn owner(&self, request: Request<OwnerRequest>) -> Result<Response<OwnerReply>, Status> {
        check_target(&Caller::of(&request), &request.get_ref().volume)?;
        Ok(Response::new(open::owner(&self.members, &request.into_inner().volume).await))
    }

    async fn read_copy(&self, request: Request<CopyRequest>) -> Result<Response<ReadData>, Status> {
        Caller::of(&request).require(Role::Pool)?;
        let CopyRequest { volume, lba, blocks, crc } = request.into_inner();
        let volume = VolumeId::from_slice(&volume).map_err(|error| Status::invalid_argument(error.to_string()))?;
        let member = self.members.get(volume).ok_or_else(|| Status::not_found("no replica of this volume"))?;
        if u64::from(blocks) > session::MAX_BLOCKS {
            return Err(Status::invalid_argument(format!(
                "cannot read {blocks} blocks; the limit is {}",
                session::MAX_BLOCKS
            )));
        }
        if let Some(crc) = crc {
            let copy = member.store().copy_of(Lba(lba), crc).await;
            let copy = copy.map_err(|error| Status::data_loss(error.to_string()))?;
            let payload = copy.ok_or_else(|| Status::not_found("no block with this checksum"))?;
            return Ok(Response::new(ReadData { crcs: vec![crc], payload }));
        }
        let data = member.store().read(Lba(lba), BlockCount(u64::from(blocks))).await;
        let data = data.map_err(|error| Status::data_loss(error.to_string()))?;
        Ok(Response::new(ReadData { crcs: data.crcs, payload: data.payload }))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<SnapshotChunk>>,
    ) -> Result<Response<SnapshotResult>, Status> {
        Caller::of(&request).require(Role::Pool)?;
        let mut chunks = request.into_inner();
        let header = match chunks.next().await.transpose()?.and_then(|chunk| chunk.part) {
            Some(Part::Header(header)) => header,
            _ => return Err(Status::invalid_argument("a full rebuild must start with its header")),
        };
        let member = peer::member(&self.members, &header.volume, ReplicaId(header.to))
            .map_err(|refusal| Status::not_found(refusal.to_string()))?;
        peer::check_generation(&member, header.vote)
            .map_err(|refusal| Status::failed_precondition(refusal.to_string()))?;
        let received = receive(member.store(), header, chunks, member.kept()).await;
        let Some((vote, snapshot)) = received.map_err(|error| Status::aborted(error.to_string()))? else {
            return Ok(Response::new(SnapshotResult::default()));
        };
        // Late appends may have taken a witness's log past the Raft snapshot, which openraft does
        // not expect. Once that snapshot's entry is committed here, it skips the install.
        let at = snapshot.meta.last_log_id;
        if member.config().replica.is_witness()
            && at.is_some_and(|at| member.store().log_mark(at.index) == Some(mark_of(&at)))
        {
            let commit = AppendEntriesRequest { vote, prev_log_id: at, entries: Vec::new(), leader_commit: at };
            let committed = member.raft().append_entries(commit).await;
            // If Raft rejects the sender here, it rejects the Raft snapshot too.
            _ = committed.map_err(|error| Status::unavailable(error.to_string()))?;
        }
        let response = member
            .raft()
            .install_full_snapshot(vote, snapshot)
            .await
            .map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(Response::new(SnapshotResult { result: response::encode_snapshot(response.vote).into() }))
    }
}
