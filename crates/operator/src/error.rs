//! Errors that end a reconciliation early. The object is then requeued.

use ballast_api::k8s::config::ConfigError;
use ballast_api::k8s::records::RecordError;
use ballast_planner::placement;

use crate::ids::NoId;
use crate::processes::CallError;

/// HTTP status codes of rejections that a retry will not fix.
const REJECTION_CODES: [u16; 3] = [400, 403, 422];

/// The reason that a reconciliation could not complete.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A request to the API server failed.
    #[error("API request failed: {0}")]
    Api(#[source] Box<kube::Error>),
    /// An RPC to a pool or target failed.
    #[error(transparent)]
    Call(#[from] CallError),
    /// A setting is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A StoragePoolClaim is invalid.
    #[error(transparent)]
    Select(#[from] SelectError),
    /// Too few pools are available for a volume's replicas.
    #[error(transparent)]
    Place(#[from] TooFewPools),
    /// A volume has no valid id.
    #[error(transparent)]
    NoId(#[from] NoId),
    /// Another precondition is not met; the text describes it.
    #[error("{0}")]
    NotYet(String),
}

/// An invalid StoragePoolClaim.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SelectError {
    /// The pool type is not supported.
    #[error("spec.poolSpec.poolType '{0}' is not supported; use striped or mirrored (raidz is not implemented)")]
    PoolType(String),
    /// The device type is neither `sparse` nor `disk`.
    #[error("spec.type '{0}' is not supported; use sparse or disk")]
    Type(String),
}

/// Too few pools are available for the requested replicas.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "not enough pools available to create replicas: {wanted} needed, {found} available. Check `kubectl get \
     cstorpools`, raise maxPools in the StoragePoolClaim, or lower ReplicaCount"
)]
pub struct TooFewPools {
    /// The number of pools needed.
    pub wanted: usize,
    /// The number of pools that can take a replica.
    pub found: usize,
}

impl From<placement::TooFewPools> for TooFewPools {
    fn from(error: placement::TooFewPools) -> Self {
        Self { wanted: error.wanted, found: error.found }
    }
}

impl From<kube::Error> for Error {
    fn from(error: kube::Error) -> Self {
        Self::Api(Box::new(error))
    }
}

impl From<RecordError> for Error {
    fn from(error: RecordError) -> Self {
        Self::NotYet(error.to_string())
    }
}

impl Error {
    /// The message for a rejection by the API server that persists across retries, such as a quota,
    /// an admission policy or an invalid value. `None` for other errors.
    pub(crate) fn rejection(&self) -> Option<String> {
        let Self::Api(error) = self else { return None };
        let kube::Error::Api(status) = &**error else { return None };
        let is_rejection = REJECTION_CODES.contains(&status.code);
        is_rejection.then(|| format!("the API server rejected a required change: {}", status.message))
    }
}
