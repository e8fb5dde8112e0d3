//! Keeps a status update from triggering the next reconciliation.
//!
//! S3 errors contain request ids and durations. Without this, each failure would write a new
//! message and cause another request at once.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// An object's uid and generation. A change of its spec is never delayed.
type Version = (Option<String>, Option<i64>);

#[derive(Default)]
pub(super) struct Pacer(Mutex<HashMap<Version, Instant>>);

impl Pacer {
    pub(super) fn remaining(&self, version: &Version) -> Option<Duration> {
        let due = *self.0.lock().unwrap_or_else(PoisonError::into_inner).get(version)?;
        Some(due.saturating_duration_since(Instant::now())).filter(|rest| !rest.is_zero())
    }

    pub(super) fn wait(&self, version: Version, delay: Duration) {
        let (mut all, now) = (self.0.lock().unwrap_or_else(PoisonError::into_inner), Instant::now());
        all.retain(|_, due| *due > now);
        all.insert(version, now + delay);
    }
}
