//! What the health log reports about a volume, from the outcomes of its commands.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use super::command::Status;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Health {
    /// The last write was refused for lack of space.
    pub(crate) is_full: bool,
    /// The reads that met a lost block, since this process began to serve the volume.
    pub(crate) media_errors: u64,
}

#[derive(Default)]
pub(crate) struct HealthCounters {
    is_full: AtomicBool,
    media_errors: AtomicU64,
}

impl HealthCounters {
    #[inline]
    pub(crate) fn count(&self, is_write: bool, status: Status) {
        let is_full = status == Status::CAPACITY_EXCEEDED;
        if is_write && self.is_full.load(Ordering::Relaxed) != is_full {
            self.is_full.store(is_full, Ordering::Relaxed);
        }
        if status == Status::UNRECOVERED_READ {
            self.media_errors.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(crate) fn get(&self) -> Health {
        Health {
            is_full: self.is_full.load(Ordering::Relaxed),
            media_errors: self.media_errors.load(Ordering::Relaxed),
        }
    }
}
