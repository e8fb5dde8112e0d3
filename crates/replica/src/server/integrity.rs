//! `ballast.replica.v1.Integrity`: routes each call to its member.

use std::sync::Arc;

use ballast_api::ReplicaId;
use ballast_api::replica::integrity_server::Integrity;
use ballast_api::replica::{VersionReply, VersionRequest};
use ballast_pool::BlockVersion;
use tonic::{Request, Response, Status};

use super::peer::member;
use crate::group::member::Member;
use crate::group::members::Members;

pub(crate) struct IntegrityService(pub(crate) Arc<Members>);

impl IntegrityService {
    fn member(&self, volume: &[u8], to: u64) -> Result<Arc<Member>, Status> {
        member(&self.0, volume, ReplicaId(to)).map_err(|refusal| Status::not_found(refusal.to_string()))
    }
}

#[tonic::async_trait]
impl Integrity for IntegrityService {
    async fn read_version(&self, request: Request<VersionRequest>) -> Result<Response<VersionReply>, Status> {
        let VersionRequest { volume, version } = request.into_inner();
        let version = BlockVersion::decode(&version).ok_or_else(|| Status::invalid_argument("malformed version"))?;
        let copy = self.member(&volume, 0)?.store().copy_of_version(version).await;
        let copy = copy.map_err(|error| Status::data_loss(error.to_string()))?;
        let payload = copy.ok_or_else(|| Status::not_found("no intact copy of this version"))?;
        Ok(Response::new(VersionReply { payload }))
    }
}
