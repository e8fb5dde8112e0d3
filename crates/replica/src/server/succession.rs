//! `ballast.replica.v1.Succession`: passes notices between the targets of a volume.

use std::sync::Arc;

use ballast_api::replica::succession_server::Succession;
use ballast_api::replica::{LeaveReply, LeaveRequest, WatchReply, WatchRequest};
use ballast_api::{Epoch, ReplicaId};
use ballast_rpc::tls::Caller;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use super::data::check_target;
use super::peer;
use crate::group::member::Member;
use crate::group::members::Members;

/// Fits the longest host names of a target's 64 sessions.
pub(super) const MAX_REQUEST: usize = 16 << 10;

pub(super) struct SuccessionService(pub(super) Arc<Members>);

impl SuccessionService {
    fn member(&self, caller: &Caller, volume: &[u8]) -> Result<Arc<Member>, Status> {
        check_target(caller, volume)?;
        peer::member(&self.0, volume, ReplicaId(0)).map_err(|refusal| Status::not_found(refusal.to_string()))
    }
}

#[tonic::async_trait]
impl Succession for SuccessionService {
    /// The state holds the attachments' secrets. The caller could also read them by opening the volume.
    async fn watch(&self, request: Request<WatchRequest>) -> Result<Response<WatchReply>, Status> {
        let member = self.member(&Caller::of(&request), &request.get_ref().volume)?;
        let mut reply = WatchReply::default();
        reply.blocks = member.blocks().0;
        if !request.get_ref().is_owner {
            let hosts = member.owner().notices().watch(Instant::now(), member.view().epoch());
            reply.state = member.view().target_state();
            reply.is_leaving = hosts.is_some();
            reply.hosts = hosts.unwrap_or_default();
        }
        Ok(Response::new(reply))
    }

    async fn leave(&self, request: Request<LeaveRequest>) -> Result<Response<LeaveReply>, Status> {
        let member = self.member(&Caller::of(&request), &request.get_ref().volume)?;
        let LeaveRequest { epoch, hosts, .. } = request.into_inner();
        let mut reply = LeaveReply::default();
        reply.has_successor = member.owner().notices().leave(Instant::now(), Epoch(epoch), hosts);
        Ok(Response::new(reply))
    }
}
