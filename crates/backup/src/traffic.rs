//! Counts the requests and bytes for which a store may charge.

use std::sync::{Mutex, PoisonError};

use serde::{Deserialize, Serialize};

/// Requests, including those that failed, and the bytes of the objects that were transferred.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[allow(missing_docs)]
#[non_exhaustive]
pub struct Traffic {
    pub puts: u64,
    pub gets: u64,
    pub lists: u64,
    pub deletes: u64,
    pub uploaded_bytes: u64,
    pub downloaded_bytes: u64,
}

impl Traffic {
    /// All requests.
    pub fn requests(&self) -> u64 {
        self.puts + self.gets + self.lists + self.deletes
    }
}

#[derive(Default)]
pub(crate) struct Meter(Mutex<Traffic>);

impl Meter {
    pub(crate) fn count(&self, add: impl FnOnce(&mut Traffic)) {
        add(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner));
    }

    pub(crate) fn read(&self) -> Traffic {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
