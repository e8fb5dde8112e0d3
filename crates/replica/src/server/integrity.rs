//! `ballast.replica.v1.Integrity` and `MapRepair`: routes each call to its member.

use std::sync::Arc;

use ballast_api::control::Verification;
use ballast_api::replica::integrity_server::Integrity;
use ballast_api::replica::map_repair_server::MapRepair;
use ballast_api::replica::{
    Accepted, DigestReply, DigestRequest, HandOverRequest, LeafReply, LeafRequest, MemberRef, OwnerReply, SurveyReply,
    SurveyRequest, VersionReply, VersionRequest,
};
use ballast_api::{Lba, ReplicaId, SnapshotId, VolumeId};
use ballast_pool::{BlockVersion, PoolError};
use openraft::async_runtime::watch::WatchReceiver;
use tonic::{Request, Response, Status};

use super::change::{not_leader, transfer_leadership};
use super::open;
use super::peer::{Refusal, member};
use super::rebuild::detached;
use crate::group::handover::Reason;
use crate::group::member::Member;
use crate::group::members::Members;
use crate::group::salvage::generation;
use crate::group::{recovery, verify};
use crate::storage::digests::Digest;
use crate::transport::leaf_repair;

pub(crate) struct IntegrityService(pub(crate) Arc<Members>);

impl IntegrityService {
    fn member(&self, volume: &[u8], to: u64) -> Result<Arc<Member>, Status> {
        member(&self.0, volume, ReplicaId(to)).map_err(|refusal| Status::not_found(refusal.to_string()))
    }
}

/// Verifies a volume that `member` leads. It continues if the caller hangs up.
pub(super) async fn verify(member: Arc<Member>) -> Result<Verification, Status> {
    if !member.confirm_leadership().await {
        return Err(not_leader(&member, member.leader_pool()));
    }
    let run = async move { verify::verify(&member).await.map_err(|error| Status::unavailable(error.to_string())) };
    detached(run).await.map(Response::into_inner)
}

#[tonic::async_trait]
impl MapRepair for IntegrityService {
    async fn read_leaf(&self, request: Request<LeafRequest>) -> Result<Response<LeafReply>, Status> {
        let request = request.into_inner();
        let volume =
            VolumeId::from_slice(&request.volume).map_err(|error| Status::invalid_argument(error.to_string()))?;
        let snapshot = (!request.snapshot.is_empty()).then(|| SnapshotId::from_slice(&request.snapshot));
        let snapshot = snapshot.transpose().map_err(|error| Status::invalid_argument(error.to_string()))?;
        let copy = async { self.0.pool().replica(volume)?.copy_of_leaf(Lba(request.lba), snapshot).await };
        match copy.await.map_err(|error| Status::not_found(error.to_string()))? {
            Some(copy) => Ok(Response::new(leaf_repair::to_wire(&copy))),
            None => Err(Status::not_found("no intact copy of this leaf")),
        }
    }
}

#[tonic::async_trait]
impl Integrity for IntegrityService {
    async fn read_version(&self, request: Request<VersionRequest>) -> Result<Response<VersionReply>, Status> {
        let VersionRequest { volume, version } = request.into_inner();
        let version = BlockVersion::decode(&version).ok_or_else(|| Status::invalid_argument("malformed version"))?;
        let volume = VolumeId::from_slice(&volume).map_err(|error| Status::invalid_argument(error.to_string()))?;
        // From the pool, because a replica whose member has failed may still have the block.
        let failed = |error: PoolError| match error {
            PoolError::UnknownReplica { .. } | PoolError::OutOfRange { .. } => Status::not_found(error.to_string()),
            _ => Status::data_loss(error.to_string()),
        };
        let store = self.0.pool().replica(volume).map_err(failed)?;
        match store.copy_of_version(version.clone()).await.map_err(failed)? {
            Some(payload) => Ok(Response::new(VersionReply { payload })),
            None if store.lacks_version(version).await.map_err(failed)? => {
                Err(Status::not_found("no intact copy of this version"))
            }
            None => Err(Status::unavailable("a possible copy of this version cannot be read or identified")),
        }
    }

    async fn survey(&self, request: Request<SurveyRequest>) -> Result<Response<SurveyReply>, Status> {
        let (request, pool) = (request.into_inner(), self.0.pool());
        let volume =
            VolumeId::from_slice(&request.volume).map_err(|error| Status::invalid_argument(error.to_string()))?;
        if request.pool[..] != pool.id().as_bytes()[..] {
            return Err(Status::failed_precondition("another pool listens at this address"));
        }
        let unknown_loss = Ok(Response::new(SurveyReply { lost_unknown: true, ..SurveyReply::default() }));
        let member = match member(&self.0, &request.volume, ReplicaId(request.to)) {
            Ok(member) => member,
            Err(Refusal::OtherReplica { .. }) => return unknown_loss,
            Err(_) if matches!(pool.replica(volume), Err(PoolError::UnknownReplica { .. })) => return unknown_loss,
            Err(refusal) => return Err(Status::unavailable(refusal.to_string())),
        };
        let is_member =
            member.raft().metrics().borrow_watched().membership_config.nodes().any(|(id, _)| *id == request.from);
        if !is_member && generation(request.vote.map_or(0, |vote| vote.term)) < member.generation() {
            return Err(Status::failed_precondition(Refusal::Salvaged.to_string()));
        }
        Ok(recovery::respond(&member))
    }

    async fn request_verification(&self, request: Request<MemberRef>) -> Result<Response<Accepted>, Status> {
        let member = self.member(&request.get_ref().volume, request.get_ref().to)?;
        if !member.verifier().is_running() {
            verify(member).await?;
        }
        Ok(Response::new(Accepted {}))
    }

    async fn digest(&self, request: Request<DigestRequest>) -> Result<Response<DigestReply>, Status> {
        let DigestRequest { volume, to, index } = request.into_inner();
        let member = self.member(&volume, to)?;
        Ok(Response::new(match member.digest(index) {
            // It will never reach the entry.
            _ if member.store().is_forked() => DigestReply::default(),
            Digest::Pending => DigestReply { pending: true, digest: None },
            Digest::Done(digest) => DigestReply { pending: false, digest: Some(digest) },
            Digest::Missing => DigestReply::default(),
        }))
    }

    async fn mark_diverged(&self, request: Request<DigestRequest>) -> Result<Response<Accepted>, Status> {
        let DigestRequest { volume, to, index } = request.into_inner();
        let marked = verify::mark_outvoted(&*self.member(&volume, to)?, index).await;
        marked.map(|()| Response::new(Accepted {})).map_err(|error| Status::unavailable(error.to_string()))
    }

    async fn hand_over(&self, request: Request<HandOverRequest>) -> Result<Response<Accepted>, Status> {
        let HandOverRequest { volume, to, successor } = request.into_inner();
        let member = self.member(&volume, to)?;
        detached(async move {
            transfer_leadership(&member, ReplicaId(successor), Reason::NoProgress).await.map(|()| Accepted {})
        })
        .await
    }

    async fn relay_owner(&self, request: Request<MemberRef>) -> Result<Response<OwnerReply>, Status> {
        Ok(Response::new(open::owner(&self.0, &request.get_ref().volume).await))
    }
}
