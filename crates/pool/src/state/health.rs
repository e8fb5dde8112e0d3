//! Whether a pool is running, closing or faulted.

use crate::error::{PoolError, Result};
use crate::invariant::{Invariant, Monitor};

/// Why a pool has stopped itself.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Fault {
    /// A device, the metadata store or a thread failed.
    #[error("{0}")]
    Failure(String),
    #[error("an internal invariant was violated ({0}), please report this")]
    Violation(Invariant),
}

#[derive(Debug, Default)]
pub(crate) struct Health {
    /// Set once the queued operations have been failed. A violation faults the pool even before that.
    fault: Option<Fault>,
    monitor: Monitor,
    /// New operations are refused, and queued ones are still written.
    draining: bool,
    /// The threads must exit.
    closed: bool,
    /// A message for each replica that recovery gave up.
    lost_replicas: Vec<String>,
    /// Recovery has replaced a damaged leaf with lost blocks.
    has_lost_leaf: bool,
}

impl Health {
    pub(crate) fn check(&self) -> Result<()> {
        self.check_not_faulted()?;
        if self.is_closing() { Err(PoolError::Closed) } else { Ok(()) }
    }

    pub(crate) fn check_not_faulted(&self) -> Result<()> {
        self.check_invariants()?;
        self.fault.as_ref().map_or(Ok(()), |fault| Err(PoolError::faulted(fault)))
    }

    /// Fails if an invariant was violated. Nothing derived from the state may be written or acknowledged
    /// then, whereas work in flight may complete after another kind of fault.
    pub(crate) fn check_invariants(&self) -> Result<()> {
        self.violation().map_or(Ok(()), |invariant| Err(PoolError::faulted(Fault::Violation(invariant))))
    }

    pub(crate) fn violation(&self) -> Option<Invariant> {
        self.monitor.violation()
    }

    /// Like [`Self::check`], but succeeds while the pool drains.
    pub(crate) fn check_running(&self) -> Result<()> {
        self.check_not_faulted()?;
        if self.closed { Err(PoolError::Closed) } else { Ok(()) }
    }

    pub(crate) fn is_faulted(&self) -> bool {
        self.fault.is_some() || self.violation().is_some()
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.draining || self.closed
    }

    /// Whether the pool's threads must exit.
    pub(crate) fn is_stopped(&self) -> bool {
        self.closed || self.is_faulted()
    }

    pub(super) fn attach(&mut self, monitor: &Monitor) {
        self.monitor = monitor.clone();
    }

    /// Stops checking invariants.
    pub(super) fn stop_monitor(&self) {
        self.monitor.stop();
    }

    /// Records the first fault, and returns it. A violation takes precedence over the failures that it causes.
    pub(super) fn enter_fault(&mut self, fault: Fault) -> Option<Fault> {
        if self.fault.is_some() {
            return None;
        }
        self.stop_monitor();
        self.fault = Some(self.violation().map_or(fault, Fault::Violation));
        self.fault.clone()
    }

    pub(crate) fn lost_replicas(&self) -> &[String] {
        &self.lost_replicas
    }

    pub(super) fn add_lost_replica(&mut self, message: String) {
        self.lost_replicas.push(message);
    }

    pub(super) fn note_lost_leaf(&mut self) {
        self.has_lost_leaf = true;
    }

    /// Whether recovery could not read a part of a map, and so does not know all blocks that were freed.
    pub(crate) fn has_unknown_frees(&self) -> bool {
        self.has_lost_leaf || !self.lost_replicas.is_empty()
    }

    pub(super) fn drain(&mut self) {
        self.draining = true;
    }

    pub(super) fn close(&mut self) {
        self.closed = true;
    }
}
