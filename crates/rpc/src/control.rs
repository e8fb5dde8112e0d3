//! The client for control calls to pools and targets.
//!
//! Each call opens its own connection. Calls are rare, a kept connection would need health checks, and a
//! retry through a Service can then reach the other of two targets.

use std::time::Duration;

use ballast_api::VolumeId;
use ballast_api::control::pool_control_client::PoolControlClient;
use ballast_api::control::target_control_client::TargetControlClient;
use ballast_api::control::{Empty, PoolReport};
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use crate::tls::Role;
use crate::{Endpoint, MAX_MESSAGE};

/// The usual timeout for a call that only reads.
pub const STATUS_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for a change. It is acknowledged only when durable, which is slow on a busy disk.
pub const CHANGE_TIMEOUT: Duration = Duration::from_secs(25);

/// The header that [`brief_report`] sets.
pub const SNAPSHOTS_OF: &str = "ballast-snapshots-of-bin";

/// The stage at which a call failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The request was not sent.
    #[error("cannot connect ({})", root_cause(.0))]
    Connect(tonic::transport::Error),
    /// The request may have taken effect.
    #[error("no response within {} s", .0.as_secs())]
    Timeout(Duration),
    /// The server returned an error, or the connection broke during the call.
    #[error("{}", .0.message())]
    Status(Box<Status>),
}

/// The innermost error of the chain. tonic's own text is only "transport error".
pub fn root_cause(error: &tonic::transport::Error) -> String {
    let mut cause: &dyn std::error::Error = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}

/// A pool's control service. With many volumes, responses exceed tonic's default limit.
pub fn pool(channel: Channel) -> PoolControlClient<Channel> {
    PoolControlClient::new(channel).max_decoding_message_size(MAX_MESSAGE)
}

/// A pool's report. That of an older pool has only the status.
pub async fn report(pool: PoolControlClient<Channel>) -> Result<Response<PoolReport>, Status> {
    request_report(pool, Request::new(Empty {})).await
}

/// Like [`report`], but volumes other than `snapshots_of` may list only their newest snapshot.
pub async fn brief_report(
    pool: PoolControlClient<Channel>,
    snapshots_of: Option<VolumeId>,
) -> Result<Response<PoolReport>, Status> {
    let mut request = Request::new(Empty {});
    let volume = snapshots_of.map(|volume| volume.to_bytes()).unwrap_or_default();
    request.metadata_mut().insert_bin(SNAPSHOTS_OF, MetadataValue::from_bytes(&volume));
    request_report(pool, request).await
}

async fn request_report(
    mut pool: PoolControlClient<Channel>,
    request: Request<Empty>,
) -> Result<Response<PoolReport>, Status> {
    match pool.report(request).await {
        Err(status) if status.code() == Code::Unimplemented => {
            let mut report = PoolReport::default();
            report.status = Some(pool.status(Empty {}).await?.into_inner());
            Ok(Response::new(report))
        }
        result => result,
    }
}

/// A target's control service, with the same limit as [`pool`].
pub fn target(channel: Channel) -> TargetControlClient<Channel> {
    TargetControlClient::new(channel).max_decoding_message_size(MAX_MESSAGE)
}

/// Connects to a `server` and runs `rpc`, all within `limit`.
pub async fn call<T>(
    server: Role,
    endpoint: &Endpoint,
    limit: Duration,
    rpc: impl AsyncFnOnce(Channel) -> Result<Response<T>, Status>,
) -> Result<T, Error> {
    let exchange = async {
        let channel = endpoint.connect_to(server).await.map_err(Error::Connect)?;
        rpc(channel).await.map(Response::into_inner).map_err(|status| Error::Status(Box::new(status)))
    };
    tokio::time::timeout(limit, exchange).await.map_err(|_| Error::Timeout(limit))?
}
