//! What to ship, and under which names.

use std::collections::BTreeMap;

use ballast_api::SnapshotId;
use ballast_backup::BackupName;
use ballast_backup_volume::PoolSource;

use crate::error::Result;
use crate::time::timestamp;
use crate::volume::Volume;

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

    pub(super) async fn source(&self, snapshot: SnapshotId) -> Result<PoolSource> {
        let source = self.volume.source(snapshot).await?;
        Ok(match &self.volume_name {
            Some(name) => source.with_volume_name(name.clone()),
            None => source,
        })
    }

    pub(super) fn name(&self, instant_ms: u64, suffix: &str) -> Result<BackupName> {
        Ok(format!("{}{}{suffix}", self.prefix, timestamp(instant_ms).strftime("%Y%m%d-%H%M%S")).parse()?)
    }
}
