//! Calls to pools and targets.

use std::collections::HashMap;
use std::time::Duration;

use ballast_api::attachment::target_attachments_client::TargetAttachmentsClient;
use ballast_api::attachment::{ReplaceRequest, VersionRequest};
use ballast_api::control::pool_control_client::PoolControlClient;
use ballast_api::control::{Empty, PoolStatus, SnapshotAtRequest, SnapshotRequest};
use ballast_rpc::Endpoint;
use ballast_rpc::group_snapshot::{self, Member};
use ballast_rpc::tls::Role;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

const READ_TIMEOUT: Duration = Duration::from_secs(3);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(25);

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

/// Connects for each call, so a retry through a Service can reach the other of two targets.
pub(super) struct Grpc;

async fn call<T>(
    (role, endpoint): (Role, &str),
    limit: Duration,
    rpc: impl AsyncFnOnce(Channel) -> Result<Response<T>, Status>,
) -> Result<T, Status> {
    let exchange = async {
        let address = endpoint.parse::<Endpoint>().map_err(|error| error.to_string())?;
        let channel = address.connect_to(role).await.map_err(|error| format!("cannot connect ({error})"))?;
        rpc(channel).await.map(Response::into_inner).map_err(|status| status.message().to_owned())
    };
    let result =
        tokio::time::timeout(limit, exchange).await.unwrap_or_else(|_| Err(format!("no response in {limit:?}")));
    result.map_err(|problem| Status::unavailable(format!("{endpoint}: {problem}")))
}

fn too_old(feature: &str) -> Status {
    Status::failed_precondition(format!("{feature} need a newer pool; wait until all pools are upgraded"))
}

#[tonic::async_trait]
impl DataPlane for Grpc {
    async fn snapshot_at(&self, endpoint: &str, request: SnapshotAtRequest) -> Result<(), Status> {
        let time = ballast_input::time::format(request.time_s);
        let rpc = async |channel| match PoolControlClient::new(channel).snapshot_at(request).await {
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
        let client = |channel| PoolControlClient::new(channel).max_decoding_message_size(ballast_rpc::MAX_MESSAGE);
        call((Role::Pool, endpoint), READ_TIMEOUT, async |channel| client(channel).status(Empty {}).await).await
    }

    async fn change_snapshot(&self, endpoint: &str, request: SnapshotRequest) -> Result<(), Status> {
        let rpc = async |channel| PoolControlClient::new(channel).change_snapshot(request).await;
        call((Role::Pool, endpoint), CHANGE_TIMEOUT, rpc).await.map(drop)
    }

    async fn attachments_version(&self, endpoint: &str, request: VersionRequest) -> Result<u64, Status> {
        let rpc = async |channel| TargetAttachmentsClient::new(channel).get_version(request).await;
        Ok(call((Role::Target, endpoint), READ_TIMEOUT, rpc).await?.version)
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
