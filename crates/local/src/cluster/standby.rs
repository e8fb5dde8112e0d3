//! Standby volumes: restores that only a promotion finishes. The commands write them.
//!
//! ```text
//! begin:   for each volume: write the record -> set the marker -> create it; then record Following in all
//! promote: record Promoted in all -> clear the markers -> update the target
//! ```

use std::io;

use ballast_api::{BLOCK_SIZE, Frontend, SnapshotId, VolumeId};

use super::Cluster;
use super::error::VolumeError;
use super::volumes::NewVolume;
use crate::backups::{RestoreMarker, STANDBY};
use crate::intents;
use crate::names::VolumeName;
use crate::standby::{NewStandby, Placement, Stage, StandbyRecord};

#[derive(Debug, thiserror::Error)]
pub(crate) enum StandbyError {
    #[error(transparent)]
    Volume(#[from] VolumeError),
    #[error("cannot use the record of a standby in the data directory: {0}; check free space and permissions")]
    Record(#[from] io::Error),
    #[error("volume {0} is not a standby, or has been promoted; it was left unchanged")]
    NotStandby(VolumeName),
    #[error("the record of standby volume {0} is lost or damaged, so it can only be promoted or deleted")]
    NoRecord(VolumeName),
    #[error(
        "a standby's group cannot change; name exactly these volumes: {}",
        names.iter().map(VolumeName::as_str).collect::<Vec<_>>().join(" ")
    )]
    OtherGroup { names: Vec<VolumeName> },
    #[error("a volume of the standby was deleted; the others can only be promoted or deleted")]
    Deleted,
}

impl Cluster {
    /// Those of the named volumes that exist, or all volumes, sorted by name.
    pub(crate) async fn placements(&self, names: Option<&[VolumeName]>) -> Result<Vec<Placement>, StandbyError> {
        let found = self.known_placements(names)?;
        if names.is_some_and(|names| names.len() == found.len()) {
            return Ok(found);
        }
        // While a lost registry is rebuilt, a volume must not seem deleted.
        self.await_startup().await;
        Ok(self.known_placements(names)?)
    }

    fn known_placements(&self, names: Option<&[VolumeName]>) -> io::Result<Vec<Placement>> {
        let table = self.table.borrow();
        let mut found = Vec::new();
        for volume in table.live().filter(|volume| names.is_none_or(|names| names.contains(&volume.name))) {
            let mut pools: Vec<_> = volume.replicas().map(|one| (one.pool, table.pool_name(one.pool))).collect();
            pools.sort();
            found.push(Placement {
                name: volume.name.clone(),
                id: volume.id,
                pools,
                is_restoring: self.is_restoring(volume.id),
                standby: self.standby_record(volume.id)?,
            });
        }
        found.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(found)
    }

    /// A standby that has lost its record is a group of its own, so that it can still be promoted.
    fn standby_record(&self, id: VolumeId) -> io::Result<Option<StandbyRecord>> {
        let record = intents::standby(&self.dir, id).read()?.flatten();
        if record.is_some() || !RestoreMarker::of(&self.dir, id).is_standby()? {
            return Ok(record);
        }
        Ok(Some(recovered(id)))
    }

    pub(super) async fn record_standby(&self, id: VolumeId, record: Option<StandbyRecord>) -> io::Result<()> {
        intents::standby(&self.dir, id).write(record.map(Some)).await
    }

    /// Checks that `names` are one standby, and creates those of its volumes that are `new` and still missing.
    pub(crate) async fn begin_standby(
        &self,
        mut names: Vec<VolumeName>,
        mut new: Vec<NewStandby>,
        replicas: Option<usize>,
    ) -> Result<(), StandbyError> {
        names.sort();
        let _change = self.changes.lock().await;
        let existing = self.known_placements(Some(names.as_slice()))?;
        // The request of a killed command may have created them meanwhile.
        new.retain(|one| existing.iter().all(|volume| volume.name != one.name));
        let mut group = check_group(&names, &existing, new.len())?;
        let mut ids: Vec<VolumeId> = existing.iter().map(|volume| volume.id).collect();
        for NewStandby { name, bytes, source, source_id } in new {
            let volume = self.plan_volume(NewVolume { name, bytes, replicas }).await?;
            let group = *group.get_or_insert(volume.id);
            let record = StandbyRecord { group, names: names.clone(), source, source_id, stage: Stage::Creating };
            self.record_standby(volume.id, Some(record)).await?;
            self.change_marker(volume.id, |marker| marker.set(STANDBY)).await?;
            ids.push(volume.id);
            self.provision(volume, Frontend::default()).await?;
        }
        self.record_stage(&ids, Stage::Following).await
    }

    /// [`Stage::Promoted`] also serves the volumes, and [`Stage::Following`] recreates lost records and markers. Idempotent.
    pub(crate) async fn set_stage(&self, ids: &[VolumeId], stage: Stage) -> Result<(), StandbyError> {
        let _change = self.changes.lock().await;
        if stage == Stage::Following {
            self.recover_standby(ids).await?;
        }
        self.record_stage(ids, stage).await?;
        if matches!(stage, Stage::Promoted { .. }) {
            for id in ids {
                self.change_marker(*id, RestoreMarker::clear).await?;
            }
            self.push_volumes_or_retry().await;
        }
        Ok(())
    }

    async fn recover_standby(&self, ids: &[VolumeId]) -> Result<(), StandbyError> {
        let volumes = self.known_placements(None)?;
        for volume in volumes.into_iter().filter(|volume| ids.contains(&volume.id) && !volume.is_restoring) {
            match volume.standby {
                Some(StandbyRecord { stage: Stage::Promoted { .. }, .. }) => continue,
                Some(_) => {}
                None => self.record_standby(volume.id, Some(recovered(ids[0]))).await?,
            }
            self.change_marker(volume.id, |marker| marker.set(STANDBY)).await?;
            self.push_volumes_or_retry().await;
        }
        Ok(())
    }

    async fn record_stage(&self, ids: &[VolumeId], stage: Stage) -> Result<(), StandbyError> {
        for id in ids {
            let record = self.standby_record(*id)?.ok_or(StandbyError::Deleted)?;
            if record.stage != stage && !matches!(record.stage, Stage::Promoted { .. }) {
                self.record_standby(*id, Some(StandbyRecord { stage, ..record })).await?;
            }
        }
        Ok(())
    }

    /// Creates a clone for each volume, snapshot and new name. If one fails, the others are deleted.
    pub(crate) async fn clone_standby(
        &self,
        clones: &[(VolumeName, SnapshotId, VolumeName)],
    ) -> Result<(), StandbyError> {
        let _change = self.changes.lock().await;
        for (_, _, name) in clones {
            if let Ok(known) = self.ready_volume(name) {
                let bytes = known.blocks.saturating_mul(BLOCK_SIZE as u64);
                return Err(VolumeError::Exists { name: known.name, bytes }.into());
            }
        }
        let Err(error) = self.create_clones(clones).await else { return Ok(()) };
        // The names were free and the lock is still held, so these volumes are this request's.
        for (_, _, name) in clones {
            let Ok(clone) = self.ready_volume(name) else { continue };
            if let Err(error) = self.delete(clone).await {
                tracing::warn!(volume = %name, %error, "cannot delete the clone of a failed drill");
            }
        }
        Err(error.into())
    }

    async fn create_clones(&self, clones: &[(VolumeName, SnapshotId, VolumeName)]) -> Result<(), VolumeError> {
        for (source, snapshot, name) in clones {
            let source = self.ready_volume(source)?;
            let frontend = self.frontend(source.id)?;
            self.create_clone(&source, *snapshot, VolumeId::random(), name.clone(), frontend, None).await?;
        }
        Ok(())
    }
}

/// It names no source, so the volume can be promoted but cannot follow.
fn recovered(group: VolumeId) -> StandbyRecord {
    StandbyRecord { group, names: Vec::new(), source: String::new(), source_id: String::new(), stage: Stage::Following }
}

/// Checks that `existing` and `added` new volumes form the group `names`. Returns its id, if it has one.
fn check_group(names: &[VolumeName], existing: &[Placement], added: usize) -> Result<Option<VolumeId>, StandbyError> {
    let mut group = None;
    for volume in existing {
        let record = match &volume.standby {
            Some(record) if volume.is_restoring && !record.stage.has_ended() => record,
            _ => return Err(StandbyError::NotStandby(volume.name.clone())),
        };
        if record.names.is_empty() {
            return Err(StandbyError::NoRecord(volume.name.clone()));
        }
        if record.names != names {
            return Err(StandbyError::OtherGroup { names: record.names.clone() });
        }
        group = Some(record.group);
    }
    // A blank volume shares no state with the others, so it would keep them from being promoted.
    let joins_late = added > 0 && Stage::of(existing) != Stage::Creating;
    if joins_late || existing.len() + added != names.len() {
        return Err(StandbyError::Deleted);
    }
    Ok(group)
}

#[cfg(test)]
mod tests;
