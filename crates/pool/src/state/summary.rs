//! A copy of the facts about a replica that every write asks for, behind the replica's own lock.
//!
//! The table of replicas withdraws the copy before it hands out mutable access, so a copy that is
//! published is current. The transitions of the write path publish it again. After any other transition,
//! the next reader does so, under the pool's lock.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;

use crate::format::batch::StoredEntry;
use crate::types::{LogMark, LogState};

#[derive(Debug, Default)]
pub(crate) struct Summary {
    pub(crate) slot: u32,
    pub(crate) log: LogState,
    pub(crate) log_capacity: u64,
    pub(crate) applied: Option<LogMark>,
    /// A birth is a log index plus this.
    pub(crate) base: u64,
    pub(crate) is_rebuilding: bool,
    pub(crate) is_installing: bool,
    /// The last entry, and its payload if that is in memory.
    pub(super) last: Option<(StoredEntry, Option<Bytes>)>,
}

impl Summary {
    /// Entry `index` and its payload, if it is the last one.
    pub(crate) fn last_entry(&self, index: u64) -> Option<(&StoredEntry, Option<&Bytes>)> {
        let (stored, payload) = self.last.as_ref().filter(|(stored, _)| stored.mark.index == index)?;
        Some((stored, payload.as_ref()))
    }
}

/// The summary of a volume's live replica. All slots and handles of the volume share it.
#[derive(Debug, Default)]
pub(crate) struct Published {
    is_current: AtomicBool,
    summary: Mutex<Summary>,
}

impl Published {
    /// `None` if the caller must ask the pool.
    pub(crate) fn read<T>(&self, read: impl FnOnce(&Summary) -> T) -> Option<T> {
        let is_current = self.is_current.load(Ordering::Acquire);
        is_current.then(|| read(&self.summary.lock().unwrap_or_else(PoisonError::into_inner)))
    }

    pub(super) fn set(&self, summary: Summary) {
        *self.summary.lock().unwrap_or_else(PoisonError::into_inner) = summary;
        self.is_current.store(true, Ordering::Release);
    }

    pub(super) fn withdraw(&self) {
        self.is_current.store(false, Ordering::Release);
    }
}
