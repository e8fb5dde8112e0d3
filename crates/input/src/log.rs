//! Logs the warnings about a file that is read repeatedly.

use std::path::Path;
use std::sync::{Mutex, PoisonError};

use crate::Warnings;

/// Logs only what the previous read did not log.
#[derive(Debug, Default)]
pub struct WarningLog(Mutex<Vec<String>>);

impl WarningLog {
    /// A log that has seen no warning.
    pub const fn new() -> Self {
        Self(Mutex::new(Vec::new()))
    }

    /// Reports the result of one read.
    pub fn report(&self, file: &Path, warnings: Warnings) {
        let (mut previous, warnings) = (self.0.lock().unwrap_or_else(PoisonError::into_inner), warnings.into_vec());
        for warning in warnings.iter().filter(|warning| !previous.contains(warning)) {
            tracing::warn!(file = %file.display(), "{warning}");
        }
        *previous = warnings;
    }
}
