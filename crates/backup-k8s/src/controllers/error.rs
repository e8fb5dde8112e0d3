//! Why a reconciliation stopped.

use crate::model::claim::Mismatch;
use crate::services::CallError;

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    /// Retried without a change of status.
    #[error("Kubernetes API: {0}")]
    Api(Box<kube::Error>),
    /// Normal progress depends on something else.
    #[error("{0}")]
    Waiting(String),
    /// Somebody may have to act. It is retried, with a warning event.
    #[error("{0}")]
    Blocked(String),
    /// The backup, restore or revert has failed for good.
    #[error("{0}")]
    Failed(String),
}

impl From<kube::Error> for Error {
    fn from(error: kube::Error) -> Self {
        match error {
            // Quotas, admission policies and invalid fields belong in the status.
            kube::Error::Api(status) if matches!(status.code, 400 | 403 | 422) => Self::Blocked(status.message.clone()),
            error => Self::Api(Box::new(error)),
        }
    }
}

impl From<CallError> for Error {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Unavailable(message) => Self::Blocked(message),
            CallError::Permanent(message) => Self::Failed(message),
        }
    }
}

impl From<Mismatch> for Error {
    fn from(mismatch: Mismatch) -> Self {
        Self::Failed(mismatch.to_string())
    }
}
