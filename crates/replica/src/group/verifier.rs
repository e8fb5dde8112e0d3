//! The state that a member keeps for verifications, which `verify.rs` performs.

use std::sync::{Mutex, PoisonError};

use ballast_api::control::Verification;

/// Serializes the verifications that one member leads, and stores the last result.
#[derive(Default)]
pub(crate) struct Verifier {
    running: tokio::sync::Mutex<()>,
    last: Mutex<Option<Verification>>,
}

impl Verifier {
    /// Waits for the verification in flight, if any. Hold the guard during the next one.
    pub(super) async fn begin(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.running.lock().await
    }

    pub(super) fn record(&self, result: Verification) {
        *self.last.lock().unwrap_or_else(PoisonError::into_inner) = Some(result);
    }

    pub(crate) fn last(&self) -> Option<Verification> {
        self.last.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn is_running(&self) -> bool {
        self.running.try_lock().is_err()
    }
}
