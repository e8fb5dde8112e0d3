//! The verdict on a pool that responds.

use ballast_api::control::PoolStatus;
use ballast_api::{ReplicaRole, findings};

/// The result of [`judge_pool`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PoolVerdict {
    /// Whether a device or a replica has failed, or another pool has its id. A lack of space is reported apart.
    pub is_degraded: bool,
    /// Everything that is wrong, for a status.
    pub notes: Vec<String>,
}

/// Judges a pool by its status.
pub fn judge_pool(status: &PoolStatus) -> PoolVerdict {
    let troubled = status.devices.iter().filter(|device| !device.healthy || !device.detail.is_empty());
    let mut notes: Vec<String> = troubled.map(|device| format!("{}: {}", device.path, device.detail)).collect();
    let failed = status.replicas.iter().filter(|replica| replica.role() == ReplicaRole::Failed).count();
    if failed > 0 {
        notes.push(format!("{failed} replicas have failed; see the pool's log"));
    }
    let is_degraded = status.devices.iter().any(|device| !device.healthy) || failed > 0 || status.duplicate;
    notes.extend(findings::of_pool(status).map(str::to_owned));
    PoolVerdict { is_degraded, notes }
}
