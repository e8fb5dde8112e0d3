//! What keeps a standby from advancing.

use ballast_standby::{Cause, Problem};

use crate::controllers::error::Error;

pub(super) const INVALID_TIME: &str = "InvalidTime";
pub(super) const CLAIM_LOST: &str = "ClaimLost";
pub(super) const WORKER_NOT_RUNNING: &str = "WorkerNotRunning";

#[derive(Debug)]
pub(super) enum Obstacle {
    /// `status.reason` and `status.message`. It is retried.
    Named(String, String),
    Other(Error),
}

impl Obstacle {
    pub(super) fn new(reason: &str, message: String) -> Self {
        Self::Named(reason.to_owned(), message)
    }

    /// Gives a reason to an error, unless the API server has failed.
    pub(super) fn caused(cause: Cause, error: Error) -> Self {
        match error {
            Error::Api(_) => Self::Other(error),
            error => Self::Named(format!("{cause:?}"), error.to_string()),
        }
    }
}

impl From<Error> for Obstacle {
    fn from(error: Error) -> Self {
        Self::Other(error)
    }
}

impl From<Problem> for Obstacle {
    fn from(problem: Problem) -> Self {
        Self::Named(format!("{:?}", problem.cause), problem.message)
    }
}
