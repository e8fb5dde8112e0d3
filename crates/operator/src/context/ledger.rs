//! Placement decisions that the watch caches do not show yet, and the state of rebalancing.
//!
//! Volumes are reconciled concurrently. Each decision is made and reserved under one lock, so two
//! cannot both take the last place that a rule allows.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use ballast_api::k8s::CStorVolume;
use ballast_planner::balance::Reason;
use ballast_planner::layout::Violation;
use ballast_planner::moves::History;
use tokio::time::Instant;

use super::stay::Stay;

/// A reconciliation is cancelled by then, so its decision has been carried out or never will be.
const LIFETIME: Duration = Duration::from_secs(130);

/// Pools that are set aside for a volume.
#[derive(Clone, Debug)]
pub(crate) struct Reservation {
    /// The watch cache may not have the volume yet.
    pub(crate) volume: Arc<CStorVolume>,
    /// The pools of its new replicas.
    pub(crate) pools: Vec<String>,
    /// Its size, including an expansion that has been granted.
    pub(crate) size_bytes: u64,
    /// A move to the first of `pools` that the volume's controller has yet to start: its source and goal.
    pub(crate) proposal: Option<(String, Reason)>,
    at: Instant,
}

impl Reservation {
    pub(crate) fn new(volume: Arc<CStorVolume>, pools: Vec<String>, size_bytes: u64) -> Self {
        Self { volume, pools, size_bytes, proposal: None, at: Instant::now() }
    }

    pub(crate) fn has_expired(&self) -> bool {
        self.at.elapsed() > LIFETIME
    }
}

/// All maps are keyed by the name of the volume.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    pub(crate) reservations: HashMap<String, Reservation>,
    pub(crate) histories: HashMap<String, (History, Stay)>,
    pub(crate) violations: HashMap<String, Violation>,
    /// Since when each clone has waited for the repair of its origin to begin.
    pub(crate) awaiting_origin: HashMap<String, Instant>,
    /// Since when each pool has been fit for rebalancing, by the name of the pool.
    pub(crate) pools_fit_since: HashMap<String, Instant>,
}

impl Ledger {
    pub(crate) fn history(&mut self, volume: &str) -> &mut History {
        &mut self.histories.entry(volume.to_owned()).or_default().0
    }

    pub(crate) fn stay(&mut self, volume: &str) -> &mut Stay {
        &mut self.histories.entry(volume.to_owned()).or_default().1
    }

    pub(crate) fn forget(&mut self, volume: &str) {
        self.reservations.remove(volume);
        self.histories.remove(volume);
        self.violations.remove(volume);
        self.awaiting_origin.remove(volume);
    }
}
