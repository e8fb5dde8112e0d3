//! Calls to pools and targets.

use std::collections::HashMap;
use std::time::Duration;

use ballast_api::attachment::target_attachments_client::TargetAttachmentsClient;
use ballast_api::attachment::{ReplaceRequest, VersionRequest};
use ballast_api::control::{Empty, PoolStatus, SnapshotAtRequest, SnapshotRequest};
use ballast_rpc::Endpoint;
use ballast_rpc::control::{self, CHANGE_TIMEOUT, STATUS_TIMEOUT};
use ballast_rpc::group_snapshot::{self, Member};
use ballast_rpc::tls::Role;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

/// A failure is UNAVAILABLE unless a method names others: the outcome is unknown, and the call can be repeated.
#[tonic::async_trait]
pub(super) trait DataPlane: Send + Sync {
    async fn pool_status(&self, endpoint: &str) -> Result<PoolStatus, Status>;
    async fn change_snapshot(&self, endpoint: &str, request: SnapshotRequest) -> Result<(), Status>;
    /// OUT_OF_RANGE if the history lacks the second, and FAILED_PRECONDITION if the pool is too old.
    async fn snapshot_at(&self, endpoint: &str, request: SnapshotAtRequest) -> Result<(), Status>;
    /// One attempt, which must not be repeated with the same ids. FAILED_PRECONDITION if a pool is too old.
    async fn take_group(&self, members: &[Member]) -> Result<(), Status>;
    async fn attachments_version(&self, endpoint: &str, request: VersionRequest) -> Result<u64, Status>;
    /// Returns the CHAP secrets by user.
    async fn replace_attachments(
        &self,
        endpoint: &str,
        request: ReplaceRequest,
    ) -> Result<HashMap<String, String>, Status>;
}

pub(super) struct Grpc;

async fn call<T>(
    (role, endpoint): (Role, &str),
    limit: Duration,
    rpc: impl AsyncFnOnce(Channel) -> Result<Response<T>, Status>,
) -> Result<T, Status> {
    let failed = |problem: String| Status::unavailable(format!("{endpoint}: {problem}"));
    let address = endpoint.parse::<Endpoint>().map_err(|error| failed(error.to_string()))?;
    control::call(role, &address, limit, rpc).await.map_err(|error| failed(error.to_string()))
}

fn too_old(feature: &str) -> Status {
    Status::failed_precondition(format!("{feature} need a newer pool; wait until all pools are upgraded"))
}

#[tonic::async_trait]
impl DataPlane for Grpc {
    async fn snapshot_at(&self, endpoint: &str, request: SnapshotAtRequest) -> Result<(), Status> {
        let time = ballast_input::time::format(request.time_s);
        let rpc = async |channel| match control::pool(channel).snapshot_at(request).await {
            Err(status) if status.code() == Code::OutOfRange => {
                Ok(Response::new(Err(Status::out_of_range(format!("no snapshot of {time}: {}", status.message())))))
            }
            Err(status) if status.code() == Code::Unimplemented => {
                Ok(Response::new(Err(too_old("snapshots of a past second"))))
            }
            result => result.map(|_| Response::new(Ok(()))),
        };
        call((Role::Pool, endpoint), CHANGE_TIMEOUT, rpc).await?
    }

    async fn take_group(&self, members: &[Member]) -> Result<(), Status> {
        group_snapshot::take(members).await.map(drop).map_err(|error| match &error {
            group_snapshot::Error::Member { status, .. } if status.code() == Code::Unimplemented => {
                too_old("group snapshots and freezes")
            }
            _ => Status::unavailable(error.to_string()),
        })
    }

    async fn pool_status(&self, endpoint: &str) -> Result<PoolStatus, Status> {
        call((Role::Pool, endpoint), STATUS_TIMEOUT, async |channel| control::pool(channel).status(Empty {}).await)
            .await
    }

    async fn change_snapshot(&self, endpoint: &str, request: SnapshotRequest) -> Result<(), Status> {
        let rpc = async |channel| control::pool(channel).change_snapshot(request).await;
        call((Role::Pool, endpoint), CHANGE_TIMEOUT, rpc).await.map(drop)
    }

    async fn attachments_version(&self, endpoint: &str, request: VersionRequest) -> Result<u64, Status> {
        let rpc = async |channel| TargetAttachmentsClient::new(channel).get_version(request).await;
        Ok(call((Role::Target, endpoint), STATUS_TIMEOUT, rpc).await?.version)
    }

    async fn replace_attachments(
        &self,
        endpoint: &str,
        request: ReplaceRequest,
    ) -> Result<HashMap<String, String>, Status> {
        let rpc = async |channel| TargetAttachmentsClient::new(channel).replace(request).await;
        Ok(call((Role::Target, endpoint), CHANGE_TIMEOUT, rpc).await?.secrets)
    }
}
