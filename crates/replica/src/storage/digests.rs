//! Hashes a replica's maps in the background, when it applies a verification entry.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ballast_pool::{PoolError, Replica};
use tokio::task::AbortHandle;

/// The state of the hash for one entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Digest {
    Pending,
    Done(u64),
    /// The replica was being rebuilt, has restarted since, or cannot read its map.
    Missing,
}

/// The hash for the newest verification entry. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Digests(Arc<Mutex<Option<(u64, Digest)>>>);

/// Stops the hashing when it is dropped, so that it does not keep the pool open.
pub(super) struct Job(AbortHandle);

impl Drop for Job {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Digests {
    fn newest(&self) -> MutexGuard<'_, Option<(u64, Digest)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// `applied` must have been read before this call.
    pub(crate) fn get(&self, index: u64, applied: u64) -> Digest {
        match *self.newest() {
            Some((at, digest)) if at == index => digest,
            _ if applied < index => Digest::Pending,
            _ => Digest::Missing,
        }
    }

    /// Call this when exactly the entries up to `index` are applied.
    pub(super) async fn start(&self, replica: &Replica, index: u64) -> Result<Option<Job>, PoolError> {
        let Some(maps) = replica.begin_digest().await? else { return Ok(None) };
        *self.newest() = Some((index, Digest::Pending));
        let (digests, volume) = (self.clone(), replica.volume());
        let task = tokio::spawn(async move {
            let result =
                maps.compute().await.inspect_err(|error| tracing::warn!(%volume, %error, "cannot hash the map"));
            if let Some((_, digest)) = digests.newest().as_mut().filter(|(at, _)| *at == index) {
                *digest = result.map_or(Digest::Missing, Digest::Done);
            }
        });
        Ok(Some(Job(task.abort_handle())))
    }
}
