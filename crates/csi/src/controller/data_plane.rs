//! Calls to pools and targets.

use std::collections::HashMap;
use std::time::Duration;

use ballast_api::attachment::target_attachments_client::TargetAttachmentsClient;
use ballast_api::attachment::{ReplaceRequest, VersionRequest};
use ballast_api::control::pool_control_client::PoolControlClient;
use ballast_api::control::{Empty, PoolStatus, SnapshotRequest};
use ballast_rpc::Endpoint;
use ballast_rpc::tls::Role;
use tonic::transport::Channel;
use tonic::{Response, Status};

const READ_TIMEOUT: Duration = Duration::from_secs(3);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(25);

/// Every failure is UNAVAILABLE: the outcome is unknown, and the call can be repeated.
#[tonic::async_trait]
pub(super) trait DataPlane: Send + Sync {
    async fn pool_status(&self, endpoint: &str) -> Result<PoolStatus, Status>;
    async fn change_snapshot(&self, endpoint: &str, request: SnapshotRequest) -> Result<(), Status>;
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

#[tonic::async_trait]
impl DataPlane for Grpc {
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
