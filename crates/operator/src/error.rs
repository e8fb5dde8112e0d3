//! Errors that end a reconciliation early. The object is then requeued.

use ballast_api::k8s::config::ConfigError;
use ballast_api::k8s::records::RecordError;
use ballast_planner::placement;

use crate::ids::NoId;
use crate::processes::CallError;

/// Answers of the API server that say no, and will again.
const REFUSALS: [u16; 3] = [400, 403, 422];

/// A step that could not be taken now.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The API server.
    #[error("API request failed: {0}")]
    Api(#[source] Box<kube::Error>),
    /// A pool or target.
    #[error(transparent)]
    Call(#[from] CallError),
    /// A setting.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A claim that cannot be served.
    #[error(transparent)]
    Select(#[from] SelectError),
    /// Too few pools.
    #[error(transparent)]
    Place(#[from] TooFewPools),
    /// A volume without identity.
    #[error(transparent)]
    NoId(#[from] NoId),
    /// Something else that must be right first.
    #[error("{0}")]
    NotYet(String),
}

/// A claim that cannot be served as it is.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SelectError {
    /// A layout that does not exist.
    #[error("spec.poolSpec.poolType '{0}' is not supported; use striped or mirrored (raidz is not implemented)")]
    PoolType(String),
    /// Neither kind of device.
    #[error("spec.type '{0}' is not supported; use sparse or disk")]
    Type(String),
}

/// There are too few pools.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "not enough pools available to create replicas: {wanted} needed, {found} available. Check `kubectl get \
     cstorpools`, raise maxPools in the StoragePoolClaim, or lower ReplicaCount"
)]
pub struct TooFewPools {
    /// Pools that are needed.
    pub wanted: usize,
    /// Pools that can take a replica.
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
    /// What the API server has against it, when that is a quota, a policy or a wrong value: it does not go away by itself.
    pub(crate) fn refusal(&self) -> Option<String> {
        let Self::Api(error) = self else { return None };
        let kube::Error::Api(status) = &**error else { return None };
        let is_one = REFUSALS.contains(&status.code);
        is_one.then(|| format!("the API server rejected a required change: {}", status.message))
    }
}
