//! Calls to pools and targets.

use std::collections::HashMap;

use ballast_api::attachment::{ReplaceRequest, VersionRequest};
use ballast_api::control::{PoolStatus, SnapshotAtRequest, SnapshotRequest};
use ballast_api::snapshot::{ChangesReply, ChangesRequest};
use ballast_rpc::control::Error;
use ballast_rpc::group_snapshot::{self, Member};
use ballast_rpc::internal::Client;
use tonic::{Code, Status};

/// A failure is UNAVAILABLE unless a method names others: the outcome is unknown, and the call can be repeated.
#[tonic::async_trait]
pub(super) trait DataPlane: Send + Sync {
    async fn pool_status(&self, endpoint: &str) -> Result<PoolStatus, Status>;
    async fn change_snapshot(&self, endpoint: &str, request: SnapshotRequest) -> Result<(), Status>;
    /// OUT_OF_RANGE if the history lacks the second, and FAILED_PRECONDITION if the pool is too old.
    async fn snapshot_at(&self, endpoint: &str, request: SnapshotAtRequest) -> Result<(), Status>;
    /// NOT_FOUND if this pool lacks a snapshot, INVALID_ARGUMENT if the base is the newer one, DATA_LOSS if the map is
    /// damaged, and FAILED_PRECONDITION if the pool is too old.
    async fn changes(&self, endpoint: &str, request: ChangesRequest) -> Result<ChangesReply, Status>;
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

fn client(endpoint: &str, failure: fn(&str, Error) -> Status) -> Result<Client<Status>, Status> {
    Ok(Client::new(endpoint, endpoint.parse().map_err(|error| unavailable(endpoint, error))?, failure))
}

fn unavailable(endpoint: &str, error: impl std::fmt::Display) -> Status {
    Status::unavailable(format!("{endpoint}: {error}"))
}

fn too_old(feature: &str) -> Status {
    Status::failed_precondition(format!("{feature} need a newer pool; wait until all pools are upgraded"))
}

#[tonic::async_trait]
impl DataPlane for Grpc {
    async fn snapshot_at(&self, endpoint: &str, request: SnapshotAtRequest) -> Result<(), Status> {
        let time = ballast_input::time::format(request.time_s);
        let failure = |endpoint: &str, error| match error {
            Error::Status(status) if status.code() == Code::OutOfRange => *status,
            Error::Status(status) if status.code() == Code::Unimplemented => too_old("snapshots of a past second"),
            error => unavailable(endpoint, error),
        };
        client(endpoint, failure)?.snapshot_at(request).await.map_err(|status| match status.code() {
            Code::OutOfRange => Status::out_of_range(format!("no snapshot of {time}: {}", status.message())),
            _ => status,
        })
    }

    async fn changes(&self, endpoint: &str, request: ChangesRequest) -> Result<ChangesReply, Status> {
        let failure = |endpoint: &str, error| match error {
            Error::Status(status) => match status.code() {
                Code::NotFound | Code::InvalidArgument | Code::DataLoss => *status,
                Code::Unimplemented | Code::PermissionDenied => too_old("lists of changed blocks"),
                _ => unavailable(endpoint, status.message()),
            },
            error => unavailable(endpoint, error),
        };
        client(endpoint, failure)?.snapshot_changes(request).await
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
        client(endpoint, unavailable)?.pool_status().await
    }

    async fn change_snapshot(&self, endpoint: &str, request: SnapshotRequest) -> Result<(), Status> {
        client(endpoint, unavailable)?.change_snapshot(request).await
    }

    async fn attachments_version(&self, endpoint: &str, request: VersionRequest) -> Result<u64, Status> {
        Ok(client(endpoint, unavailable)?.attachments_version(request).await?.version)
    }

    async fn replace_attachments(
        &self,
        endpoint: &str,
        request: ReplaceRequest,
    ) -> Result<HashMap<String, String>, Status> {
        Ok(client(endpoint, unavailable)?.replace_attachments(request).await?.secrets)
    }
}
