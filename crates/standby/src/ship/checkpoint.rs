//! Checkpoints: the ordinary backups from which a journal can be replayed.

use std::collections::BTreeMap;

use ballast_api::SnapshotId;
use ballast_backup::volume::Source as _;
use ballast_backup::{BackupInfo, CreateRequest, JOURNAL_LABEL, Repository};

use super::capture::Capture;
use crate::catalog::Catalog;
use crate::error::Result;
use crate::time::timestamp;
use crate::volume::Volume;

/// The label of a checkpoint that names its stream.
const STREAM_LABEL: &str = "ballast.stream";

/// One volume of a continuous backup.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Shipment {
    /// The volume.
    pub volume: Volume,
    /// Its checkpoints are named with this, their time as `YYYYMMDD-HHMMSS`, a dot and 13 more characters.
    pub prefix: String,
    /// At most 62 labels of its checkpoints.
    pub labels: BTreeMap<String, String>,
    /// The name to record, instead of that in the pools.
    pub volume_name: Option<String>,
}

impl Shipment {
    /// A shipment without labels.
    pub fn new(volume: Volume, prefix: String) -> Self {
        Self { volume, prefix, labels: BTreeMap::new(), volume_name: None }
    }
}

pub(super) struct Checkpoints<'a> {
    pub(super) repository: &'a Repository,
    pub(super) shipments: &'a [Shipment],
    pub(super) stream: &'a str,
}

impl Checkpoints<'_> {
    /// The snapshots of the volumes' complete backups, and those of their unfinished ones.
    pub(super) async fn known(&self) -> Result<(Vec<SnapshotId>, Vec<SnapshotId>)> {
        let (mut complete, mut unfinished) = (Vec::new(), Vec::new());
        for shipment in self.shipments {
            for backup in self.repository.known_backups(&shipment.volume.id.to_string()).await? {
                let list = if backup.is_complete { &mut complete } else { &mut unfinished };
                list.extend(backup.snapshot_id.and_then(|id| id.parse::<SnapshotId>().ok()));
            }
        }
        Ok((complete, unfinished))
    }

    /// Deletes this stream's unfinished checkpoints. Call it when none can be resumed.
    pub(super) async fn delete_abandoned(&self) -> Result<()> {
        for shipment in self.shipments {
            for backup in self.repository.known_backups(&shipment.volume.id.to_string()).await? {
                if !backup.is_complete
                    && backup.snapshot_id.is_some()
                    && self.repository.incomplete(&backup.name).await?.is_some_and(|it| self.is_own(&it.labels))
                {
                    Box::pin(self.repository.delete(&backup.name, &|_| {})).await?;
                }
            }
        }
        Ok(())
    }

    fn is_own(&self, labels: &BTreeMap<String, String>) -> bool {
        labels.get(STREAM_LABEL).is_some_and(|stream| stream == self.stream)
    }

    /// Creates or resumes the backups of a capture, and returns their instant.
    pub(super) async fn create(&self, capture: &Capture) -> Result<u64> {
        let mut instant_ms = 0;
        for (shipment, snapshot) in self.shipments.iter().zip(&capture.snapshots) {
            let mut source = shipment.volume.source(*snapshot).await?;
            if let Some(name) = &shipment.volume_name {
                source = source.with_volume_name(name.clone());
            }
            instant_ms = source.info().taken_ms;
            let time = timestamp(instant_ms).strftime("%Y%m%d-%H%M%S").to_string();
            let mut request =
                CreateRequest::new([&*shipment.prefix, &time, &capture.position.suffix()].concat().parse()?);
            request.labels.clone_from(&shipment.labels);
            request.labels.insert(JOURNAL_LABEL.to_owned(), capture.position.to_string());
            request.labels.insert(STREAM_LABEL.to_owned(), self.stream.to_owned());
            Box::pin(self.repository.create(&request, &source, &|_| {})).await?;
        }
        Ok(instant_ms)
    }

    /// Call it after creating the checkpoint of `newest_ms`. It keeps the last older one that precedes the history.
    pub(super) async fn expire(&self, newest_ms: u64, history_ms: u64) -> Result<()> {
        let prefixes: Vec<String> = self.shipments.iter().map(|shipment| shipment.prefix.clone()).collect();
        let mut catalog = Catalog::default();
        catalog.refresh(self.repository, &prefixes).await?;
        let is_own = |backup: &&BackupInfo| {
            self.is_own(&backup.labels)
                && self.shipments.iter().any(|shipment| shipment.volume.id.to_string() == backup.snapshot.volume_id)
        };
        let old = expired(catalog.backups().filter(is_own).collect(), newest_ms.saturating_sub(history_ms));
        for backup in old {
            Box::pin(self.repository.delete(&backup.name, &|_| {})).await?;
        }
        Ok(())
    }
}

/// The checkpoints before the last one that precedes `start_ms`. Within its journal, positions overrule dates.
fn expired(mut checkpoints: Vec<&BackupInfo>, start_ms: u64) -> Vec<&BackupInfo> {
    checkpoints.sort_by_key(|backup| backup.snapshot.taken_ms);
    let Some(kept) = checkpoints.iter().copied().rfind(|backup| backup.snapshot.taken_ms < start_ms) else {
        return Vec::new();
    };
    checkpoints.retain(|backup| match backup.journal().zip(kept.journal()) {
        Some((own, kept)) if own.includes(kept) => false,
        Some((own, kept)) if kept.includes(own) => true,
        _ => backup.snapshot.taken_ms < kept.snapshot.taken_ms,
    });
    checkpoints
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_date_neither_pins_a_journal_nor_expires_a_newer_checkpoint() {
        let checkpoint = |(number, taken_ms): (usize, u64)| -> BackupInfo {
            let snapshot = serde_json::json!({
                "volume_id": "v", "volume_name": "", "snapshot_id": "s", "snapshot_name": "", "taken_ms": taken_ms, "size": 0,
            });
            let backup = serde_json::json!({
                "name": format!("c{number}"), "snapshot": snapshot, "created_ms": 0, "data_bytes": 0, "uploaded_bytes": 0,
                "labels": {JOURNAL_LABEL: format!("{}/{number}", "07".repeat(16))},
            });
            serde_json::from_value(backup).unwrap()
        };
        let all: Vec<BackupInfo> = [10, 9000, 30, 40, 1].into_iter().enumerate().map(checkpoint).collect();
        assert_eq!(expired(all.iter().collect(), 35), [&all[0], &all[1]]);
    }
}
