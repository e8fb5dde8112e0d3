//! Whether a pool is running, closing or faulted.

use crate::error::{PoolError, Result};

#[derive(Debug, Default)]
pub(crate) struct Health {
    fault: Option<String>,
    /// New operations are refused, and queued ones are still written.
    draining: bool,
    /// The threads must exit.
    closed: bool,
    /// A message for each replica that recovery gave up.
    lost_replicas: Vec<String>,
}

impl Health {
    pub(crate) fn check(&self) -> Result<()> {
        self.check_not_faulted()?;
        if self.is_closing() { Err(PoolError::Closed) } else { Ok(()) }
    }

    pub(crate) fn check_not_faulted(&self) -> Result<()> {
        self.fault.as_ref().map_or(Ok(()), |reason| Err(PoolError::faulted(reason)))
    }

    /// Like [`Self::check`], but succeeds while the pool drains.
    pub(crate) fn check_running(&self) -> Result<()> {
        self.check_not_faulted()?;
        if self.closed { Err(PoolError::Closed) } else { Ok(()) }
    }

    pub(crate) fn is_faulted(&self) -> bool {
        self.fault.is_some()
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.draining || self.closed
    }

    /// Whether the pool's threads must exit.
    pub(crate) fn is_stopped(&self) -> bool {
        self.closed || self.is_faulted()
    }

    pub(crate) fn set_faulted(&mut self, reason: &str) {
        self.fault = Some(reason.to_owned());
    }

    pub(crate) fn lost_replicas(&self) -> &[String] {
        &self.lost_replicas
    }

    pub(crate) fn add_lost_replica(&mut self, message: String) {
        self.lost_replicas.push(message);
    }

    pub(crate) fn drain(&mut self) {
        self.draining = true;
    }

    pub(crate) fn close(&mut self) {
        self.closed = true;
    }
}
