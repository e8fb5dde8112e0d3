//! gRPC clients for the control services of pool and target processes.

use std::path::{Path, PathBuf};
use std::time::Duration;

use ballast_api::control::{
    AddDevicesRequest, LatencyReport, LatencyRequest, PoolReport, PoolStatus, RepairBlocksReply, RepairBlocksRequest,
};
use ballast_rpc::Endpoint;
use ballast_rpc::control::{self, root_cause};

/// After this time a status is unknown. On a busy machine a process may stall for seconds.
pub(crate) const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) type Client = ballast_rpc::internal::Client<RpcError>;

/// A call to a pool or target failed.
#[derive(Debug, thiserror::Error)]
pub enum RpcError {
    /// The connection failed.
    #[error("{process} cannot be reached: {}; check its log and `ballast status`", root_cause(source))]
    Connect {
        /// The name of the process.
        process: String,
        /// The underlying error.
        source: tonic::transport::Error,
    },
    /// The call timed out.
    #[error("{process} did not respond within {} s; check its log and `ballast status`", after.as_secs())]
    Timeout {
        /// The name of the process.
        process: String,
        /// The timeout that expired.
        after: Duration,
    },
    /// The process returned an error.
    #[error("{process}: {}", status.message())]
    Refused {
        /// The name of the process.
        process: String,
        /// The gRPC status that it returned.
        status: Box<tonic::Status>,
    },
}

impl RpcError {
    fn of(process: &str, error: control::Error) -> Self {
        let process = process.to_owned();
        match error {
            control::Error::Connect(source) => Self::Connect { process, source },
            control::Error::Timeout(after) => Self::Timeout { process, after },
            control::Error::Status(status) => Self::Refused { process, status },
        }
    }

    /// Whether the process returned this status code.
    pub(crate) fn is(&self, code: tonic::Code) -> bool {
        matches!(self, Self::Refused { status, .. } if status.code() == code)
    }
}

/// A client for the control service of one process.
#[derive(Clone, Debug)]
pub struct Rpc(pub(crate) Client);

/// Formats a unix socket for peer tables and `--listen`.
pub(crate) fn unix_endpoint(socket: &Path) -> String {
    format!("unix:{}", socket.display())
}

impl Rpc {
    /// A client for `process`, which listens on the unix socket `socket`.
    pub fn new(process: &str, socket: PathBuf) -> Self {
        Self::at(process, &Endpoint::Unix(socket))
    }

    /// A client for `process`, which listens on `endpoint`.
    pub fn at(process: &str, endpoint: &Endpoint) -> Self {
        Self(Client::new(process, endpoint.clone(), RpcError::of).with_status_timeout(STATUS_TIMEOUT))
    }

    /// Fetches the pool's status.
    pub async fn pool_status(&self) -> Result<PoolStatus, RpcError> {
        self.0.pool_status().await
    }

    /// Fetches the pool's status, with its clock and the state of its histories.
    pub async fn pool_report(&self) -> Result<PoolReport, RpcError> {
        self.0.pool_report().await
    }

    /// Lists or repairs the lost blocks that a snapshot shows. `None` if the pool does not have that snapshot.
    #[doc(hidden)]
    pub async fn repair_blocks(&self, request: RepairBlocksRequest) -> Result<Option<RepairBlocksReply>, RpcError> {
        match self.0.repair_blocks(request).await {
            Err(error) if error.is(tonic::Code::NotFound) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Adds devices to a running pool.
    pub async fn add_devices(&self, request: AddDevicesRequest) -> Result<(), RpcError> {
        self.0.add_devices(request).await
    }

    /// Fetches the target's command latencies for all volumes.
    pub async fn latencies(&self) -> Result<LatencyReport, RpcError> {
        self.0.latencies(LatencyRequest::default()).await
    }
}
