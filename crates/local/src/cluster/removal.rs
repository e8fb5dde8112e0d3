//! Deletes single replicas: strays after an audit, and kept ones on an administrator's request.

use ballast_api::control::VolumeRef;
use ballast_planner::internal::removal::{Needed, check_discard, retirement};

use super::Cluster;
use super::error::{RepairError, VolumeError};
use super::repair_plan::Observed;
use crate::names::VolumeName;

/// Why a replica was not discarded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DiscardError {
    #[error(transparent)]
    Volume(#[from] VolumeError),
    #[error(transparent)]
    Repair(#[from] RepairError),
    #[error(
        "{pool} runs no forked, failed, recovering or former replica of volume {volume}; to remove a working one, use \
         `ballast pool drain` or `ballast volume scale`"
    )]
    NotKept { pool: String, volume: VolumeName },
}

impl Cluster {
    /// Deletes the first stray that the volume does not need. `None` if it has no stray.
    pub(super) async fn retire_strays(&self, observed: &Observed<'_>) -> Option<Result<String, VolumeError>> {
        let mut refusal = None;
        for stray in observed.strays() {
            let Ok(node) = self.node_of(stray.pool) else { continue };
            let (volume, pool) = (observed.volume.id.to_bytes(), stray.pool.to_bytes());
            let replica = VolumeRef { volume, pool, replica: stray.replica.0, unused: false };
            let Ok(request) = retirement(replica, observed.statuses()) else { continue };
            match node.rpc.retire_replica(request).await {
                Ok(()) => return Some(Ok(format!("deleted the former replica in {}", node.name))),
                Err(error) => refusal = Some(Err(error.into())),
            }
        }
        refusal
    }

    /// Deletes the replica in pool `from` without an audit.
    pub(crate) async fn discard_replica(&self, name: &VolumeName, from: &str) -> Result<(), DiscardError> {
        let _change = self.changes.lock().await;
        let (volume, scans) = (self.ready_volume(name)?, self.scan().await);
        let pool = self.table().pool_named(from).ok_or_else(|| RepairError::NoSuchPool(from.to_owned()))?.id;
        let observed = Observed::new(&volume, &scans).ok_or_else(|| RepairError::NoQuorum(name.clone()))?;
        let not_kept = || DiscardError::NotKept { pool: from.to_owned(), volume: name.clone() };
        let (_, kept) = observed.replicas.iter().find(|(held_by, _)| *held_by == pool).ok_or_else(not_kept)?;
        check_discard(kept, pool.as_bytes(), Some(&observed.group)).map_err(|needed| match needed {
            Needed::Working => not_kept(),
            Needed::NoQuorum => RepairError::NoQuorum(name.clone()).into(),
        })?;
        let replica =
            VolumeRef { volume: volume.id.to_bytes(), pool: pool.to_bytes(), replica: kept.replica, unused: false };
        self.node_of(pool)?.rpc.delete_replica(replica).await.map_err(VolumeError::from)?;
        tracing::warn!(volume = %name, pool = from, "a replica was discarded on request");
        self.repairs.notify_one();
        Ok(())
    }
}
