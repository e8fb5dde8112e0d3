//! What the eviction of a pool's pod would do to each volume.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

/// A volume counts as in use for this long afterwards. A drain evicts the application and the pool
/// together, and the volume is detached until the application has started elsewhere.
const LINGER: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
struct Entry {
    is_redundant: bool,
    is_attached: bool,
    used_at: Option<Instant>,
    first_seen: Option<Instant>,
    /// The pools that must not be evicted.
    needed: Vec<String>,
}

/// The state of each volume when this process last reconciled it. The status in the objects may
/// have been written by a previous operator.
#[derive(Debug)]
pub(crate) struct Exposure {
    started: Instant,
    volumes: Mutex<HashMap<String, Entry>>,
    /// Notified when a pool becomes needed.
    pub(crate) changed: Notify,
}

impl Default for Exposure {
    fn default() -> Self {
        Self { started: Instant::now(), volumes: Mutex::default(), changed: Notify::new() }
    }
}

impl Exposure {
    /// Whether a volume may still count as in use although only a previous operator saw it attached.
    pub(crate) fn is_incomplete(&self) -> bool {
        self.started.elapsed() < LINGER
    }

    /// Records whether the volume is attached. Returns whether it is in use.
    pub(crate) fn record_use(&self, volume: &str, is_attached: bool) -> bool {
        let mut volumes = self.lock();
        let entry = volumes.entry(volume.to_owned()).or_default();
        // The previous call for a dormant volume was long before the detach.
        if is_attached || entry.is_attached {
            entry.used_at = Some(Instant::now());
        }
        entry.is_attached = is_attached;
        entry.first_seen.get_or_insert_with(Instant::now);
        entry.used_at.is_some_and(|at| at.elapsed() < LINGER)
    }

    /// How long this process has seen the volume detached.
    pub(crate) fn unused_for(&self, volume: &str) -> Duration {
        self.lock()
            .get(volume)
            .and_then(|entry| entry.used_at.or(entry.first_seen))
            .map_or(Duration::ZERO, |at| at.elapsed())
    }

    /// Records whether all replicas are healthy, and the pools without which an application would stop.
    pub(crate) fn record(&self, volume: &str, is_redundant: bool, needed: Vec<String>) {
        let mut volumes = self.lock();
        let entry = volumes.entry(volume.to_owned()).or_default();
        if needed.iter().any(|pool| !entry.needed.contains(pool)) {
            self.changed.notify_one();
        }
        (entry.is_redundant, entry.needed) = (is_redundant, needed);
    }

    /// Holds until the volume's next reconciliation.
    pub(crate) fn record_degraded(&self, volume: &str) {
        if let Some(entry) = self.lock().get_mut(volume) {
            entry.is_redundant = false;
        }
    }

    pub(crate) fn forget(&self, volume: &str) {
        self.lock().remove(volume);
    }

    /// Whether all of the volume's replicas are healthy. Its target does not matter.
    pub(crate) fn is_redundant(&self, volume: &str) -> bool {
        self.lock().get(volume).is_some_and(|entry| entry.is_redundant)
    }

    /// The pools that must not be evicted, each with the first volume that needs it.
    pub(crate) fn needed_pools(&self) -> BTreeMap<String, String> {
        let mut pools = BTreeMap::<String, String>::new();
        for (volume, entry) in self.lock().iter() {
            for pool in &entry.needed {
                let first = pools.entry(pool.clone()).or_insert_with(|| volume.clone());
                *first = volume.min(first).clone();
            }
        }
        pools
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<String, Entry>> {
        self.volumes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
