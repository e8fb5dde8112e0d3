//! `ballast.replica.v1.Detour`: a follower helps a target that makes no progress through the leader.

use std::sync::Arc;
use std::time::Duration;

use ballast_api::replica::detour_server::Detour;
use ballast_api::replica::integrity_client::IntegrityClient;
use ballast_api::replica::{Accepted, HandOverRequest, MemberRef, OwnerReply, OwnerRequest, TakeLeadRequest};
use ballast_api::{PoolId, ReplicaId};
use ballast_rpc::tls::Caller;
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::data::check_target;
use super::peer;
use crate::group::member::{CONTACT, Member};
use crate::group::members::Members;
use crate::model::types::Config;
use crate::storage::loss::loss_of;

/// Enough for a leader to try a transfer, and then to abdicate.
const LEAD_TIMEOUT: Duration = Duration::from_secs(5);
const OWNER_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct DetourService(pub(crate) Arc<Members>);

impl DetourService {
    fn member(&self, caller: &Caller, volume: &[u8]) -> Result<Arc<Member>, Status> {
        check_target(caller, volume)?;
        peer::member(&self.0, volume, ReplicaId(0)).map_err(|refusal| Status::not_found(refusal.to_string()))
    }
}

async fn connect(member: &Member, pool: PoolId) -> Result<IntegrityClient<Channel>, Status> {
    let channel = async { member.directory().link(pool)?.call_channel().await };
    channel.await.map(IntegrityClient::new).map_err(|error| Status::unavailable(error.to_string()))
}

#[tonic::async_trait]
impl Detour for DetourService {
    async fn take_lead(&self, request: Request<TakeLeadRequest>) -> Result<Response<Accepted>, Status> {
        let member = self.member(&Caller::of(&request), &request.get_ref().volume)?;
        let TakeLeadRequest { volume, leader_pool, target } = request.into_inner();
        let (own, store) = (member.config().replica, member.store());
        let Some(leader) = member.leader_pool().filter(|pool| pool.as_bytes()[..] == leader_pool[..]) else {
            return Ok(Response::new(Accepted {}));
        };
        if !target.is_empty() && member.view().owner().is_some_and(|owner| owner.as_bytes()[..] != target[..]) {
            return Err(Status::failed_precondition("another target owns the volume"));
        }
        if own.is_witness() || store.is_rebuilding() || store.corrupt_map().is_some() || loss_of(store).is_some() {
            return Err(Status::failed_precondition("this replica cannot lead"));
        }
        let hand_over = async {
            let request = HandOverRequest { volume, to: 0, successor: own.0 };
            connect(&member, leader).await?.hand_over(request).await.map(drop)
        };
        let has_moved = |metrics: &openraft::RaftMetrics<Config>| {
            let node = metrics.current_leader.and_then(|id| metrics.membership_config.membership().get_node(&id));
            node.is_some_and(|node| node.pool != leader)
        };
        let wait = member.raft().wait(Some(LEAD_TIMEOUT));
        tokio::select! {
            result = hand_over => result.map_err(|status| Status::failed_precondition(status.message()))?,
            // A leader that hangs does not respond, and is replaced by an election.
            moved = wait.metrics(has_moved, "another pool leads") => {
                moved.map_err(|_| Status::failed_precondition("the leader did not hand over"))?;
            }
        }
        // A leader that has failed altogether may lead again as soon as it is back.
        if member.directory().link(leader).is_ok_and(|link| link.health().has_responded_within(CONTACT)) {
            tracing::warn!(volume = %member.volume(), pool = %leader, "the leader moved because the target made no progress through it");
            member.handover().shun(leader);
        }
        Ok(Response::new(Accepted {}))
    }

    async fn find_owner(&self, request: Request<OwnerRequest>) -> Result<Response<OwnerReply>, Status> {
        let member = self.member(&Caller::of(&request), &request.get_ref().volume)?;
        let leader = member.leader_pool().ok_or_else(|| Status::unavailable("the volume has no leader"))?;
        let request = MemberRef { volume: request.into_inner().volume, to: 0 };
        let relayed =
            timeout(OWNER_TIMEOUT, async { connect(&member, leader).await?.relay_owner(request).await }).await;
        let reply = relayed.map_err(|_| Status::unavailable("the leader did not respond"))??;
        Ok(Response::new(reply.into_inner()))
    }
}
