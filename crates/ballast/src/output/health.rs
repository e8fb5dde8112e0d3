//! The overall health of a local cluster.

use ballast_local::report::{DetailedStatus, PoolState, ProcessState, VolumeState};
use serde::Serialize;

/// The values are the exit statuses of `status --check`, and those of a monitoring plugin.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) enum Health {
    Healthy = 0,
    /// Every volume is served, but something needs attention.
    Degraded = 1,
    /// A volume is not served, or is not known to be.
    Offline = 2,
}

impl Health {
    /// The health, and a phrase for each thing that lowers it.
    pub(crate) fn of(status: &DetailedStatus) -> (Self, Vec<String>) {
        let report = &status.report;
        let volumes = report.volumes.iter().filter(|volume| volume.state != VolumeState::Healthy);
        let mut problems: Vec<_> =
            volumes.clone().map(|volume| format!("volume {} is {}", volume.name, volume.state)).collect();
        for pool in &report.pools {
            if pool.state != PoolState::Online {
                problems.push(format!("{} is {}", pool.name, pool.state));
            } else if pool.read_only == Some(true) {
                problems.push(format!("{} is full", pool.name));
            }
        }
        let stopped = report.processes.iter().filter(|process| process.state != ProcessState::Running);
        problems.extend(stopped.map(|process| format!("{} is not running", process.name)));
        problems.extend(status.unresponsive_targets.iter().map(|name| format!("{name} does not respond")));
        let health = if volumes.clone().any(|volume| volume.state != VolumeState::Degraded) {
            Self::Offline
        } else if problems.is_empty() {
            Self::Healthy
        } else {
            Self::Degraded
        };
        (health, problems)
    }
}
