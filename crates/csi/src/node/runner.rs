//! Runs blocking volume operations for the async parts of the plugin.

use std::sync::Arc;
use std::time::Instant;

use tracing::{info, warn};

use super::catalog::Catalog;
use super::error::Result;
use super::host::Host;
use super::locks::Locks;
use super::request::VolumeId;

pub(super) struct Runner {
    host: Arc<dyn Host>,
    catalog: Arc<dyn Catalog>,
    changes: Locks,
    /// Separate, so that a statfs that hangs cannot block the logout that would release it.
    inspections: Locks,
}

impl Runner {
    pub(super) fn new(host: Arc<dyn Host>, catalog: Arc<dyn Catalog>) -> Self {
        Self { host, catalog, changes: Locks::default(), inspections: Locks::default() }
    }

    /// Holds the volume's lock, and logs the outcome even if the caller has gone.
    pub(super) async fn change<T, F>(&self, operation: &'static str, volume: VolumeId, work: F) -> Result<T>
    where
        T: Send + 'static,
        F: FnOnce(&dyn Host, &dyn Catalog, &VolumeId) -> Result<T> + Send + 'static,
    {
        let (host, catalog, key) = (self.host.clone(), self.catalog.clone(), volume.clone());
        let logged = move || {
            let started = Instant::now();
            work(&*host, &*catalog, &volume)
                .inspect(|_| info!(volume = volume.as_str(), elapsed = ?started.elapsed(), "{operation} finished"))
                .inspect_err(|error| warn!(volume = volume.as_str(), %error, "{operation} failed"))
        };
        self.changes.run(key.as_str(), logged).await
    }

    /// For read-only work. A hung disk ties up at most one thread per key.
    pub(super) async fn inspect<T, F>(&self, key: &str, work: F) -> Result<T>
    where
        T: Send + 'static,
        F: FnOnce(&dyn Host) -> Result<T> + Send + 'static,
    {
        let host = self.host.clone();
        self.inspections.run(key, move || work(&*host)).await
    }
}
