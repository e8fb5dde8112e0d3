//! `ballast.replica.v1.Rebuild`: routes each call to its member.

use std::sync::Arc;

use ballast_api::ReplicaId;
use ballast_api::replica::rebuild_server::Rebuild;
use ballast_api::replica::{
    BeginPassReply, BeginPassRequest, PositionReply, PositionRequest, WritePieceReply, WritePieceRequest,
};
use tonic::{Request, Response, Status};

use super::fork;
use super::peer::{Refusal, check_generation, member};
use crate::group::member::Member;
use crate::group::members::Members;
use crate::group::reversion;
use crate::model::codec::vote_from_wire;
use crate::rebuild::delta::receive::with_features;

pub(crate) struct RebuildService(pub(crate) Arc<Members>);

impl RebuildService {
    fn member(&self, volume: &[u8], to: u64) -> Result<Arc<Member>, Status> {
        member(&self.0, volume, ReplicaId(to)).map_err(|refusal| Status::not_found(refusal.to_string()))
    }
}

/// Completes a step even if the leader hangs up, so that steps never overlap.
pub(super) async fn detached<T: Send + 'static>(
    step: impl Future<Output = Result<T, Status>> + Send + 'static,
) -> Result<Response<T>, Status> {
    tokio::spawn(step).await.map_err(|error| Status::internal(error.to_string()))?.map(Response::new)
}

#[tonic::async_trait]
impl Rebuild for RebuildService {
    async fn position(&self, request: Request<PositionRequest>) -> Result<Response<PositionReply>, Status> {
        let member = self.member(&request.get_ref().volume, request.get_ref().to)?;
        let store = member.store();
        // Copied first: the pool publishes checkpoints under the lock that the calls below take.
        let checkpointed = *store.checkpointed().borrow();
        Ok(Response::new(PositionReply {
            checkpointed: checkpointed.map_or(0, |mark| mark.index),
            last: store.log_state().last.map_or(0, |mark| mark.index),
            rebuilding: store.is_rebuilding(),
            newest: store.rebuilt_upto(),
        }))
    }

    async fn begin_pass(&self, request: Request<BeginPassRequest>) -> Result<Response<BeginPassReply>, Status> {
        let header = request.get_ref().source.as_ref().ok_or_else(|| Status::invalid_argument("source is missing"))?;
        let member = self.member(&header.volume, header.to)?;
        check_generation(&member, header.vote).map_err(|refusal| Status::failed_precondition(refusal.to_string()))?;
        if !member.store().is_rebuilding() && !reversion::has_probed_voters(&member) {
            return Err(Status::aborted(fork::NOT_PROBED));
        }
        if let Ok(vote) = vote_from_wire(header.vote)
            && fork::refuses_rebuild(&member, vote.leader_id, &header.state).await
        {
            return Err(Status::failed_precondition(Refusal::Forked.to_string()));
        }
        detached(async move { member.incoming().begin(member.raft(), member.store(), request).await })
            .await
            .map(with_features)
    }

    async fn write_piece(&self, request: Request<WritePieceRequest>) -> Result<Response<WritePieceReply>, Status> {
        let member = self.member(&request.get_ref().volume, request.get_ref().to)?;
        detached(async move { member.incoming().write(member.raft(), request).await }).await
    }
}
