//! Tracks how long each replica has had no CStorVolume.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use ballast_api::VolumeId;
use tokio::time::Instant;

/// When each replica was first seen without a volume, by pool name and volume id.
#[derive(Debug, Default)]
pub(crate) struct Orphans(Mutex<HashMap<(String, VolumeId), Instant>>);

impl Orphans {
    /// A replica counts as orphaned after this long. While a volume is created or deleted, its
    /// objects and its replicas are observed at different times.
    pub(crate) const GRACE: Duration = Duration::from_secs(20);

    /// The volumes in `unknown` that have been unknown for at least [`Self::GRACE`].
    pub(crate) fn past_grace_period(&self, pool: &str, unknown: &BTreeSet<VolumeId>) -> Vec<VolumeId> {
        let mut since = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        since.retain(|(owner, volume), _| owner != pool || unknown.contains(volume));
        let mut past_grace_period = Vec::new();
        for volume in unknown {
            let first = since.entry((pool.to_owned(), *volume)).or_insert_with(Instant::now);
            if first.elapsed() >= Self::GRACE {
                past_grace_period.push(*volume);
            }
        }
        past_grace_period
    }
}
